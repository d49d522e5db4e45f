//! Escapes untrusted text so that it is safe to print to a terminal.
//!
//! An invoice description can contain line breaks that forge output lines, control sequences that colour or clear the
//! screen, and bidirectional marks that reorder the displayed text.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns `text` on one line, with control characters and invisible characters escaped, such as `\x1b` and `\u{202e}`.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        // Writing to a string cannot fail.
        let _ = match c {
            '\n' => write!(shown, "\\n"),
            '\r' => write!(shown, "\\r"),
            '\t' => write!(shown, "\\t"),
            c if !needs_escape(c) => write!(shown, "{c}"),
            c if c.is_ascii() => write!(shown, "\\x{:02x}", u32::from(c)),
            c => write!(shown, "\\u{{{:x}}}", u32::from(c)),
        };
    }
    Cow::Owned(shown)
}

/// Escapes multi-line output that contains untrusted text, and keeps its line breaks.
#[must_use]
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// Escapes the characters in JSON text that a terminal would interpret but that JSON allows unescaped. The JSON value
/// is unchanged.
#[must_use]
pub fn json(text: &str) -> Cow<'_, str> {
    let needs_json_escape = |c: char| needs_escape(c) && !c.is_ascii_control() || c == '\u{7f}';
    if !text.contains(needs_json_escape) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if needs_json_escape(c) {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(shown, "\\u{unit:04x}");
            }
        } else {
            shown.push(c);
        }
    }
    Cow::Owned(shown)
}

fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{ad}') || is_invisible(c)
}

/// Returns whether `c` is an invisible formatting character. Zero-width joiners and non-joiners are excluded, because
/// some scripts and emoji need them.
#[must_use]
pub fn is_invisible(c: char) -> bool {
    matches!(c,
        '\u{61c}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
        | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::seeded;
    use proptest::prelude::*;

    #[test]
    fn control_characters_are_escaped_and_printable_text_is_unchanged() {
        for (text, shown) in [
            ("tea\nState        settled", "tea\\nState        settled"),
            ("\x1b[2J\x07\u{9b}31mred", "\\x1b[2J\\x07\\u{9b}31mred"),
            ("100 \u{202e}tas", "100 \\u{202e}tas"),
            ("a\u{2028}b\u{200b}\u{e0041}", "a\\u{2028}b\\u{200b}\\u{e0041}"),
        ] {
            assert_eq!(line(text), shown);
        }
        for text in ["Grüße, 茶 und 👩‍👩‍👧", "می‌خواهم", "C:\\new", ""] {
            assert_eq!(line(text), text, "printable text must not be escaped");
        }
        assert_eq!(lines("a\nb\x1b"), "a\nb\\x1b");
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn shown_text_is_one_line_without_controls(text in any::<String>()) {
            prop_assert!(!line(&text).contains(|c: char| c.is_control() || is_invisible(c)));
        }

        #[test]
        fn escaped_json_has_no_control_characters_and_decodes_to_the_same_text(text in any::<String>()) {
            let written = serde_json::Value::from(text.clone()).to_string();
            let shown = json(&written);
            prop_assert!(!shown.contains(needs_escape));
            prop_assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
        }
    }
}
