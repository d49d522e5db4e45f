//! Writes CSV in which text from payers stays text in a spreadsheet.

use muxd_common::time::format_ms;

/// The byte order mark makes Excel read the file as UTF-8.
const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A spreadsheet that does not split at commas ignores the quotes, and can start a cell after each of these.
const SEPARATORS: [char; 4] = [';', '\t', '\r', '\n'];

/// Returns one page of a file. Only the first page has a header.
pub(super) fn csv_page<'a>(
    header: Option<impl IntoIterator<Item = &'a str>>,
    rows: impl Iterator<Item = impl IntoIterator<Item = String>>,
) -> Result<String, csv::Error> {
    let start = if header.is_some() { BYTE_ORDER_MARK } else { "" };
    let mut builder = csv::WriterBuilder::new();
    builder.quote_style(csv::QuoteStyle::NonNumeric).terminator(csv::Terminator::CRLF);
    let mut out = builder.from_writer(Vec::from(start));
    if let Some(header) = header {
        out.write_record(header)?;
    }
    for row in rows {
        out.write_record(row)?;
    }
    out.flush()?;
    Ok(String::from_utf8_lossy(out.get_ref()).into_owned())
}

/// Formats a UTC time without its zone, which spreadsheets cannot read.
pub(super) fn as_time(ms: u64) -> String {
    format_ms(ms).trim_end_matches('Z').to_owned()
}

/// Puts an apostrophe before each possible cell that a spreadsheet could take for a formula, number, date or truth
/// value. Removing one apostrophe at the start and after each separator restores any text.
pub(super) fn as_text(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for piece in text.split_inclusive(SEPARATORS) {
        let cell = piece.trim_end_matches(SEPARATORS);
        let is_safe = if escaped.is_empty() {
            is_plain(cell)
        } else {
            cell.is_empty() || is_plain(cell.trim_start_matches(' '))
        };
        if !is_safe {
            escaped.push('\'');
        }
        escaped.push_str(piece);
    }
    escaped
}

fn is_plain(cell: &str) -> bool {
    const MONTHS: [&str; 12] =
        ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
    let lower = cell.to_lowercase();
    let first_word = lower.split(|sign: char| !sign.is_alphabetic()).next().unwrap_or_default();
    let is_date = MONTHS.iter().any(|month| first_word.starts_with(month)) && cell.contains(char::is_numeric);
    !first_word.is_empty() && !is_date && !matches!(lower.trim(), "true" | "false")
}

#[cfg(test)]
mod tests {
    use super::{SEPARATORS, as_text};

    #[test]
    fn only_text_that_a_spreadsheet_would_interpret_gets_an_apostrophe() {
        for text in ["", "Tea", "Order 17", "茶", "a=1", "Market", "Tea; milk;", "Tea\r\nmilk"] {
            assert_eq!(as_text(text), text);
        }
        for text in ["=1+1", "+1", "-1", "@SUM(A1)", " =1", "＝1", "007", "1/2", "SEPT2", "True", "'a"] {
            assert_eq!(as_text(text), format!("'{text}"));
        }
    }

    #[test]
    fn a_formula_after_a_separator_is_escaped_reversibly() {
        for (text, expected) in [
            ("a;=1+1;b", "a;'=1+1;b"),
            ("a;; =1", "a;;' =1"),
            ("a;\"=1", "a;'\"=1"),
            ("a;'b", "a;''b"),
            ("a\r\n@b\t-1", "a\r\n'@b\t'-1"),
            ("\t=1", "'\t'=1"),
        ] {
            assert_eq!(as_text(text), expected);
            let pieces = expected.split_inclusive(SEPARATORS);
            let restored: String = pieces.map(|piece| piece.strip_prefix('\'').unwrap_or(piece)).collect();
            assert_eq!(restored, text);
        }
    }
}
