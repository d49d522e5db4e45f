//! The event trace of a run: a hash of all events, and the most recent events as text with one column per host.

use super::time::SimTime;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::Arc;

/// A column of the trace. Column 0 is for global events, followed by the hosts in order.
pub type TraceColumn = usize;

/// The column for global events such as faults and checks.
pub const WORLD: TraceColumn = 0;

const TIME_WIDTH: usize = 9;
const COLUMN_WIDTH: usize = 38;

/// The event trace of a run. Clones share the same trace.
#[derive(Clone, Debug)]
pub struct Trace {
    inner: Arc<Mutex<TraceState>>,
}

#[derive(derive_more::Debug)]
#[debug("Trace {{ events: {:?}, .. }}", self.events)]
struct TraceState {
    hasher: Sha256,
    events: u64,
    columns: Vec<String>,
    lines: VecDeque<TraceLine>,
    /// The maximum number of lines kept.
    keep: usize,
}

#[derive(Debug)]
struct TraceLine {
    at: SimTime,
    column: TraceColumn,
    text: String,
}

struct HashWriter<'a>(&'a mut Sha256);

impl fmt::Write for HashWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.update(text.as_bytes());
        Ok(())
    }
}

impl TraceState {
    fn begin(&mut self, at: SimTime, column: TraceColumn) {
        self.events += 1;
        self.hasher.update(at.as_ms().to_be_bytes());
        self.hasher.update([u8::try_from(column).unwrap_or(u8::MAX)]);
    }
}

impl Trace {
    /// Creates a trace with one column per host, which keeps the last `keep` lines. With zero, only the hash is kept.
    #[must_use]
    pub fn new(hosts: impl IntoIterator<Item = String>, keep: usize) -> Self {
        let columns = std::iter::once("world".to_owned()).chain(hosts).collect();
        let inner = TraceState { hasher: Sha256::new(), events: 0, columns, lines: VecDeque::new(), keep };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Records an event in the hash and as a line of text.
    pub fn event(&self, at: SimTime, column: TraceColumn, text: fmt::Arguments<'_>) {
        let mut inner = self.inner.lock();
        inner.begin(at, column);
        // Writing to the hash cannot fail.
        let _ = HashWriter(&mut inner.hasher).write_fmt(text);
        inner.hasher.update([0]);
        if inner.keep > 0 {
            if inner.lines.len() >= inner.keep {
                inner.lines.pop_front();
            }
            inner.lines.push_back(TraceLine { at, column, text: text.to_string() });
        }
    }

    /// Records an event in the hash only.
    pub fn digest(&self, at: SimTime, column: TraceColumn, parts: &[&[u8]]) {
        let mut inner = self.inner.lock();
        inner.begin(at, column);
        for part in parts {
            inner.hasher.update(u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
            inner.hasher.update(part);
        }
    }

    /// Returns the hash of all events so far.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        self.inner.lock().hasher.clone().finalize().into()
    }

    /// Returns the number of events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.inner.lock().events
    }

    /// Formats the kept lines as a table, with columns for the time, global events and each host.
    #[must_use]
    pub fn table(&self) -> String {
        let inner = self.inner.lock();
        let mut table = String::new();
        let mut row = |time: &str, column: TraceColumn, text: &str| {
            let _ = write!(table, "{time:>TIME_WIDTH$} ");
            for number in 0..inner.columns.len() {
                if number == column {
                    // Long text overflows into the following columns, which are empty in this row.
                    let _ = write!(table, "| {text}");
                    break;
                }
                let _ = write!(table, "| {:COLUMN_WIDTH$}", "");
            }
            table.push('\n');
        };
        for (number, name) in inner.columns.iter().enumerate() {
            row(if number == 0 { "time" } else { "" }, number, name);
        }
        for line in &inner.lines {
            row(&line.at.to_string(), line.column, &line.text);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace(keep: usize) -> Trace {
        Trace::new(["a".to_owned(), "b".to_owned()], keep)
    }

    #[test]
    fn the_hash_covers_event_time_and_host_but_not_retention() {
        let run = |keep: usize, at: u64, column: TraceColumn, text: &str| {
            let trace = trace(keep);
            trace.event(SimTime::from_ms(at), column, format_args!("{text}"));
            trace.digest(SimTime::from_ms(9), 1, &[b"bytes"]);
            trace.hash()
        };
        let first = run(0, 5, 1, "x");
        assert_eq!(first, run(10, 5, 1, "x"));
        for other in [run(0, 6, 1, "x"), run(0, 5, 2, "x"), run(0, 5, 1, "y")] {
            assert_ne!(first, other);
        }
    }

    #[test]
    fn the_hash_depends_on_part_boundaries() {
        let hash = |parts: &[&[u8]]| {
            let trace = trace(0);
            trace.digest(SimTime::ZERO, 0, parts);
            trace.hash()
        };
        assert_ne!(hash(&[b"ab", b"c"]), hash(&[b"a", b"bc"]));
    }

    #[test]
    fn the_table_has_a_column_for_each_host_and_the_last_lines() {
        let trace = trace(2);
        for (number, text) in ["gone", "at b", "at a"].into_iter().enumerate() {
            trace.event(SimTime::from_ms(1500 + number as u64), 2 - number % 2, format_args!("{text}"));
        }
        let table = trace.table();
        assert!(!table.contains("gone"), "{table}");
        let place = |text: &str| {
            let line = table.lines().find(|line| line.ends_with(text)).unwrap();
            line.find(text).unwrap()
        };
        assert_eq!(place("at b"), place("| a") + 2, "the second event belongs in the first host's column");
        assert!(place("at a") > place("at b"));
        assert!(table.contains("1.501"), "{table}");
    }
}
