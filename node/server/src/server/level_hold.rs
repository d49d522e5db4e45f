//! The operator's hold on the feature level, which keeps a rollback possible.

use mux_raft::machine::level::{HOLD_VARIABLE, version_of};

/// The lowest hold. A restored cluster starts at this level.
const LOWEST: u16 = 13;

/// Reads the hold from the environment.
///
/// # Errors
/// The value is not a level that can be held.
pub fn level_hold() -> Result<Option<u16>, String> {
    parse(&std::env::var_os(HOLD_VARIABLE).unwrap_or_default().to_string_lossy())
}

fn parse(text: &str) -> Result<Option<u16>, String> {
    match text.trim().parse() {
        Ok(level) if level >= LOWEST => Ok(Some(level)),
        _ if text.trim().is_empty() => Ok(None),
        _ => Err(format!(
            "{HOLD_VARIABLE} must be a feature level of at least {LOWEST}, which is that of version {}: use the level that \
             `muxcli status` shows, or remove the variable",
            version_of(LOWEST)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_is_a_level_from_13_on_or_empty() {
        assert_eq!(["13", " 14\n", ""].map(parse), [Ok(Some(13)), Ok(Some(14)), Ok(None)]);
        for wrong in ["12", "0", "0.9.0", "true", "-13"] {
            assert!(parse(wrong).unwrap_err().contains("at least 13"), "{wrong}");
        }
    }
}
