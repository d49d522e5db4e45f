//! Validates the names of front nodes and interceptors.

use crate::input::shown::line;

/// The longest alias, in bytes. It must fit into tables and metric labels.
pub const ALIAS_LEN_MAX: usize = 32;

/// What is wrong with a front node's alias, which stands in log lines and tables of people.
pub fn wrong_alias(alias: &str) -> Option<&'static str> {
    if alias.trim().is_empty() {
        Some("it is empty")
    } else if alias.len() > ALIAS_LEN_MAX {
        Some("it is too long")
    } else if line(alias) != alias {
        Some("it holds line ends or other characters that are not seen")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_can_be_read_and_moves_no_cursor() {
        for alias in ["alice", "Alice's node", "茶", "a.b:c"] {
            assert_eq!(wrong_alias(alias), None, "{alias}");
        }
        for alias in ["", "  ", "\u{a0}", "a\nb", "\x1b[2Ja", "a\u{202e}b", &"a".repeat(33)] {
            assert!(wrong_alias(alias).is_some(), "{alias:?}");
        }
    }
}
