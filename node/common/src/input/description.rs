//! The characters that the description of a new invoice, offer or Lightning address may contain (BOLT 1).

use unicode_properties::{GeneralCategory, GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// A control, format, private-use or unassigned character, or a line or paragraph separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{}: remove it, because Lightning allows no line breaks, control characters or invisible formatting",
    self.lnd_text()
)]
pub struct DisallowedCharacter(pub char);

impl DisallowedCharacter {
    /// Returns LND's error text.
    #[must_use]
    pub fn lnd_text(self) -> String {
        format!("description contains a disallowed Unicode character U+{:04X}", u32::from(self.0))
    }
}

/// Validates a new description.
///
/// # Errors
/// The first character that is not allowed.
pub fn check(text: &str) -> Result<(), DisallowedCharacter> {
    text.chars().find(|c| is_disallowed(*c)).map(DisallowedCharacter).map_or(Ok(()), Err)
}

/// Replaces each disallowed character with a space, for a description that cannot be refused.
#[must_use]
pub fn with_spaces(text: &str) -> String {
    text.replace(is_disallowed, " ")
}

fn is_disallowed(c: char) -> bool {
    !matches!(c, ' '..='~')
        && (c.general_category_group() == GeneralCategoryGroup::Other
            || matches!(
                c.general_category(),
                GeneralCategory::LineSeparator | GeneralCategory::ParagraphSeparator
            ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_format_private_unassigned_and_separator_characters_are_refused_or_replaced() {
        for c in
            "\0\t\n\u{7f}\u{85}\u{ad}\u{200c}\u{200d}\u{202e}\u{2028}\u{2029}\u{e000}\u{378}\u{e0041}".chars()
        {
            let text = format!("Order 7{c}Tea");
            assert_eq!(
                (check(&text), with_spaces(&text)),
                (Err(DisallowedCharacter(c)), "Order 7 Tea".into())
            );
        }
        for text in
            ["", "Grüße, 茶 \"<&>\" ~", "e\u{301}\u{a0}\u{3000}", "\u{2764}\u{fe0f} \u{1f44d}\u{1f3fd}"]
        {
            assert_eq!((check(text), with_spaces(text)), (Ok(()), text.into()));
        }
    }
}
