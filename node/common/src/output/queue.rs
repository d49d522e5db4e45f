//! A bounded queue of lines, and the thread that writes them.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between reports of dropped lines while the reader is too slow to empty the queue.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The pause before another write to a full pipe that the parent process made non-blocking.
const WRITE_RETRY: Duration = Duration::from_millis(10);

/// The order in which lines are dropped when the queue fills.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// An ordinary log line.
    Log,
    /// A line of the audit log.
    Audit,
    /// One of the few messages that a process writes, such as the reason for its exit.
    Essential,
}

impl Priority {
    /// Returns the number of queued bytes at which such lines are dropped.
    fn queued_bytes_max(self) -> usize {
        match self {
            Self::Log => 4 << 20,
            Self::Audit => 8 << 20,
            Self::Essential => 9 << 20,
        }
    }
}

/// Counts of lines that were not written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DroppedLines {
    /// All lines except those of the audit log.
    pub log: u64,
    /// Lines of the audit log.
    pub audit: u64,
}

#[derive(Default)]
struct State {
    lines: VecDeque<(Box<[u8]>, Priority)>,
    bytes: usize,
    /// When the thread took the line that it is writing.
    writing_since: Option<Instant>,
    dropped: DroppedLines,
    unreported: DroppedLines,
}

impl State {
    fn count_dropped(&mut self, priority: Priority) {
        for counts in [&mut self.dropped, &mut self.unreported] {
            let count = if priority == Priority::Audit { &mut counts.audit } else { &mut counts.log };
            *count = count.saturating_add(1);
        }
    }
}

#[derive(Default)]
pub(super) struct LineQueue {
    /// Never locked during a write.
    state: Mutex<State>,
    has_lines: Condvar,
    is_idle: Condvar,
}

impl LineQueue {
    /// Starts the thread, which runs until the process exits. It calls `report` when `out` accepts lines again.
    pub(super) fn start(
        out: impl Write + Send + 'static,
        report: impl Fn(DroppedLines) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let shared = Arc::clone(&queue);
        std::thread::Builder::new().name("log-output".into()).spawn(move || shared.run(out, report))?;
        Ok(queue)
    }

    pub(super) fn push(&self, line: &[u8], priority: Priority) {
        let mut state = self.state.lock();
        if state.bytes >= priority.queued_bytes_max() {
            return state.count_dropped(priority);
        }
        state.bytes += line.len();
        state.lines.push_back((line.into(), priority));
        drop(state);
        self.has_lines.notify_one();
    }

    pub(super) fn dropped(&self) -> DroppedLines {
        self.state.lock().dropped
    }

    /// Waits until all lines are written. The time for which a write has already stalled counts towards the timeout,
    /// so that a stalled reader does not delay the takeover from a process that exits.
    pub(super) fn flush(&self, timeout: Duration) {
        let mut state = self.state.lock();
        let deadline = state.writing_since.unwrap_or_else(Instant::now) + timeout;
        let is_busy = |state: &mut State| state.writing_since.is_some() || !state.lines.is_empty();
        self.is_idle.wait_while_until(&mut state, is_busy, deadline);
    }

    fn run(&self, mut out: impl Write, report: impl Fn(DroppedLines)) {
        let mut reported_at = Instant::now();
        loop {
            let (line, priority) = self.next_line();
            let is_written = write_line(&mut out, &line).is_ok();
            let mut state = self.state.lock();
            if !is_written {
                state.count_dropped(priority);
            } else if state.unreported != DroppedLines::default()
                && (state.lines.is_empty() || reported_at.elapsed() >= REPORT_INTERVAL)
            {
                let dropped = std::mem::take(&mut state.unreported);
                drop(state);
                report(dropped);
                reported_at = Instant::now();
            }
        }
    }

    fn next_line(&self) -> (Box<[u8]>, Priority) {
        let mut state = self.state.lock();
        loop {
            if let Some(next) = state.lines.pop_front() {
                state.bytes -= next.0.len();
                state.writing_since = Some(Instant::now());
                return next;
            }
            state.writing_since = None;
            self.is_idle.notify_all();
            self.has_lines.wait(&mut state);
        }
    }
}

/// Writes a line with one system call if possible, because a proxy and its standby share their standard error.
fn write_line(out: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match out.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => line = &line[written..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(WRITE_RETRY),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
