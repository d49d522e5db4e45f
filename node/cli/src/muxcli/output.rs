//! Writing results. What others wrote, customers for example, stays text on the terminal.

use super::failure::Failure;
use comfy_table::{ContentArrangement, Table, presets};
use muxd_common::input::shown;
use serde_json::Value;
use std::io::Write as _;

/// Writes a result to standard output. A reader that went away (`| head`) is no failure.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    is_read(text).map(drop)
}

/// The same for a text that is all this program's own, controls and all: nothing that anybody else wrote may be in it.
pub(super) fn print_own(text: &str) -> Result<(), Failure> {
    write(text).map(drop)
}

/// Writes a part of a result, and says whether there is still a reader for the next.
pub(super) fn is_read(text: &str) -> Result<bool, Failure> {
    write(&shown::lines(text))
}

fn write(text: &str) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::Refused(format!("cannot write the result: {error}"))),
    }
}

/// For people at the terminal: progress and warnings, beside the result.
pub(super) fn note(text: &str) {
    // Nobody may be listening.
    let _ = writeln!(std::io::stderr(), "{}", shown::lines(text));
}

/// As [`note`], for what [`print_own`] may print.
pub(super) fn note_own(text: &str) {
    let _ = write!(std::io::stderr(), "{text}");
}

/// Columns without lines: easy on the eye and on `awk`.
pub(super) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| shown::line(cell)));
    }
    lines(&table.to_string())
}

/// Names and values, one pair a line.
pub(super) fn pairs(rows: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    for (name, value) in rows {
        table.add_row([name, &*shown::line(&value)]);
    }
    lines(&table.to_string())
}

/// Without the padding that presets leave at both ends.
fn lines(table: &str) -> String {
    let mut text = String::new();
    for line in table.lines() {
        text.push_str(line.strip_prefix(' ').unwrap_or(line).trim_end());
        text.push('\n');
    }
    text
}

/// Pretty, for one result.
pub(super) fn json(value: &Value) -> String {
    format!("{}\n", shown::json(&format!("{value:#}")))
}

/// The first digits of a hash, enough to tell apart.
pub(super) fn short(bytes: &[u8]) -> String {
    let mut text = hex::encode(bytes);
    text.truncate(16);
    text
}

/// Yes or no.
pub(super) fn yes(on: bool) -> String {
    if on { "yes" } else { "no" }.to_owned()
}

/// Whether new invoices name a front node.
pub(super) fn health(healthy: bool, disabled: bool) -> String {
    match (healthy, disabled) {
        (_, true) => "disabled",
        (true, false) => "yes",
        (false, false) => "no",
    }
    .to_owned()
}
