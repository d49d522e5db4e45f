//! Yes or no.

use super::typed::plain;

/// For `value_parser`: `true`, `yes`, `on` or `1`, in any case, and their opposites.
///
/// # Errors
/// A text for the person who typed it.
pub fn switch(text: &str) -> Result<bool, String> {
    match plain(text).to_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{text:?} is neither: write true or false")),
    }
}

#[cfg(test)]
mod tests {
    use super::switch;

    #[test]
    fn a_switch_is_on_or_off_in_any_words() {
        assert!(["true", "True", "YES", " on", "1"].into_iter().all(|text| switch(text) == Ok(true)));
        assert!(["false", "False", "no", "Off", "0"].into_iter().all(|text| switch(text) == Ok(false)));
        assert!(["", "maybe", "2", "y"].into_iter().all(|text| switch(text).is_err()));
    }
}
