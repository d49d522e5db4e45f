//! A TOML provider for figment that uses this crate's `toml` version. figment's own provider would add a second
//! parser.

use figment::providers::Format;
use serde::de::DeserializeOwned;

/// The TOML configuration format.
pub struct Toml;

impl Format for Toml {
    type Error = toml::de::Error;

    const NAME: &'static str = "TOML";

    fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Self::Error> {
        toml::from_str(text)
    }
}
