//! Writes command output. Control characters in untrusted text, such as invoice descriptions, are escaped.

use super::failure::Failure;
use comfy_table::{ContentArrangement, Table, presets};
use muxd_common::input::shown;
use muxd_common::output::{self, Priority};
use serde_json::Value;

/// Writes a result to standard output. A closed pipe (`| head`) is not an error.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    print_page(text).map(drop)
}

/// Writes `text` to standard output without escaping control characters. `text` must not contain untrusted input.
pub(super) fn print_own(text: &str) -> Result<(), Failure> {
    write(text).map(drop)
}

/// Writes part of a result to standard output. Returns `false` if the reader has closed the pipe.
pub(super) fn print_page(text: &str) -> Result<bool, Failure> {
    write(&shown::lines(text))
}

/// Writes a result that contains a new secret. A closed pipe is an error, whose text ends with `remedy`.
pub(super) fn print_secret(text: &str, remedy: &str) -> Result<(), Failure> {
    output::print_secret(&shown::lines(text), remedy).map_err(Failure::refused)
}

fn write(text: &str) -> Result<bool, Failure> {
    output::print(text).map_err(Failure::refused)
}

/// Writes a progress message or a warning to standard error.
pub(super) fn note(text: &str) {
    output::note(shown::lines(text));
}

pub(super) fn warn(warnings: &[String]) {
    for warning in warnings {
        note(&format!("warning: {warning}"));
    }
}

/// Writes `text` to standard error without escaping. As with [`print_own`], `text` must not contain untrusted input.
pub(super) fn note_own(text: &str) {
    output::write_stderr(text.as_bytes(), Priority::Essential);
}

/// Formats a table without borders, which is easy to read and to process with `awk`.
pub(super) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| shown::line(cell)));
    }
    lines(&table.to_string())
}

/// Formats names and values, one pair per line.
pub(super) fn pairs(rows: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    for (name, value) in rows {
        table.add_row([name, &*shown::line(&value)]);
    }
    lines(&table.to_string())
}

/// Strips the padding that table presets add at both ends of each line.
fn lines(table: &str) -> String {
    let mut text = String::new();
    for line in table.lines() {
        text.push_str(line.strip_prefix(' ').unwrap_or(line).trim_end());
        text.push('\n');
    }
    text
}

pub(super) fn json(value: &Value) -> String {
    format!("{}\n", shown::json(&format!("{value:#}")))
}

/// Formats a result as JSON or as text for people.
pub(super) fn render(as_json: bool, value: &Value, text: &str) -> String {
    if as_json { json(value) } else { text.to_owned() }
}

/// Abbreviates a hash or key to its first 16 hexadecimal digits.
pub(super) fn short(bytes: &[u8]) -> String {
    let mut text = hex::encode(bytes);
    text.truncate(16);
    text
}

pub(super) fn yes(on: bool) -> String {
    if on { "yes" } else { "no" }.to_owned()
}

/// Formats a front node's alias for a table, and marks a Core Lightning node.
pub(super) fn node_name(alias: &str, kind: &str) -> String {
    if kind == "cln" { format!("{alias} (CLN)") } else { alias.to_owned() }
}

/// Formats the HEALTHY column, which shows whether new invoices have a route hint for a front node. `None` means that
/// the queried replica has no quorum, so that its state may be stale.
pub(super) fn health(healthy: Option<bool>, disabled: bool) -> String {
    match (healthy, disabled) {
        (_, true) => "disabled",
        (Some(true), false) => "yes",
        (Some(false), false) => "no",
        (None, false) => "unknown",
    }
    .to_owned()
}
