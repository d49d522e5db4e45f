//! The operator's hold on the feature level, which keeps a rollback possible.

use mux_raft::machine::level::{FLOOR, HOLD_VARIABLE, version_of};

/// Reads the hold from the environment.
///
/// # Errors
/// The value is not a level that can be held.
pub fn level_hold() -> Result<Option<u16>, String> {
    parse(&std::env::var_os(HOLD_VARIABLE).unwrap_or_default().to_string_lossy())
}

fn parse(text: &str) -> Result<Option<u16>, String> {
    match text.trim().parse() {
        Ok(level) if level >= FLOOR => Ok(Some(level)),
        _ if text.trim().is_empty() => Ok(None),
        _ => Err(format!(
            "{HOLD_VARIABLE} must be a feature level of at least {FLOOR}, which is that of version {}: with that version, \
             remove the variable or set it to {FLOOR}, and wait until `muxcli status` shows level {FLOOR}",
            version_of(FLOOR)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_is_a_level_from_the_floor_on_or_empty() {
        assert_eq!(["14", " 15\n", ""].map(parse), [Ok(Some(14)), Ok(Some(15)), Ok(None)]);
        for wrong in ["13", "0", "0.10.0", "true", "-14"] {
            assert!(parse(wrong).unwrap_err().contains("at least 14"), "{wrong}");
        }
    }
}
