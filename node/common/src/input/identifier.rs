//! Parses hashes and public keys in the formats that other tools print.

use super::encoded::decode;
use super::plain;
use mux_machine::types::ParseHexError;
use serde::de::{Deserialize as _, Deserializer, Error as _};
use std::str::FromStr;

/// Parses hexadecimal, or Base64 as printed by gRPC tools. Ignores whitespace, a `0x` prefix, and the `@host:port`
/// suffix of a node URI from `lncli getinfo`.
///
/// # Errors
/// Returns an error that states the expected number of digits.
pub fn parse_identifier<T>(text: &str) -> Result<T, ParseHexError>
where
    T: FromStr<Err = ParseHexError>,
{
    let plain = plain(text);
    let digits = plain.split_once('@').map_or(plain.as_str(), |(key, _)| key);
    let bytes = decode(digits).unwrap_or_default();
    hex::encode(bytes).parse()
}

/// Deserializes an identifier with [`parse_identifier`], for `deserialize_with`.
pub fn identifier_of<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err = ParseHexError>,
{
    parse_identifier(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;
    use mux_machine::types::{NodePubkey, PaymentHash};

    #[test]
    fn pasted_identifiers_are_parsed_from_hex_base64_or_a_node_uri() {
        let hash = PaymentHash([0xab; 32]);
        let digits = hash.to_string();
        for text in [
            digits.clone(),
            format!(" {}\n", digits.to_uppercase()),
            format!("0x{digits}\u{200b}"),
            BASE64_STANDARD.encode(hash.0),
        ] {
            assert_eq!(parse_identifier(&text), Ok(hash), "{text:?}");
        }
        let node = NodePubkey([2; 33]);
        assert_eq!(parse_identifier(&format!("{node}@alice.example:9735")), Ok(node));
        for text in ["", "ab", &digits[1..], &format!("{digits}00"), "nothing of the kind"] {
            assert!(parse_identifier::<PaymentHash>(text).is_err(), "{text:?}");
        }
    }
}
