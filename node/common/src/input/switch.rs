//! Parses boolean values.

use super::plain;

/// Parses `true`, `yes`, `on` or `1`, and `false`, `no`, `off` or `0`, ignoring case.
pub fn switch(text: &str) -> Result<bool, String> {
    match plain(text).to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{text:?} is not a boolean: write true or false")),
    }
}

#[cfg(test)]
mod tests {
    use super::switch;

    #[test]
    fn a_boolean_is_parsed_from_true_false_yes_no_on_off_1_and_0() {
        assert!(["true", "True", "YES", " on", "1"].into_iter().all(|text| switch(text) == Ok(true)));
        assert!(["false", "False", "no", "Off", "0"].into_iter().all(|text| switch(text) == Ok(false)));
        assert!(["", "maybe", "2", "y"].into_iter().all(|text| switch(text).is_err()));
    }
}
