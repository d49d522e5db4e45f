//! TOML for figment, by the parser that the rest of this crate uses. figment's own brings an older one along.

use figment::providers::Format;
use serde::de::DeserializeOwned;

/// A configuration in TOML.
pub struct Toml;

impl Format for Toml {
    type Error = toml::de::Error;

    const NAME: &'static str = "TOML";

    fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Self::Error> {
        toml::from_str(text)
    }
}
