//! Parses the example configuration file, which lists every key.

use figment::providers::{Format as _, Toml};
use figment::value::Dict;
use figment::{Figment, Profile, Provider as _};

/// Parses a commented example file into a dictionary that has a value for every key.
pub fn example_of(example: &str) -> Dict {
    let data = Figment::from(Toml::string(&in_full(example))).data();
    let data = data.expect("the example file should be valid TOML");
    data.get(&Profile::Default).cloned().unwrap_or_default()
}

/// Uncomments the optional settings in `example`. They are the comment lines without a space after the `#`.
pub fn in_full(example: &str) -> String {
    // The generator point of secp256k1, used as a valid placeholder key.
    const PUBKEY: &str = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
    let on = |line: &str| match line.strip_prefix('#') {
        Some(rest) if rest.starts_with(|c: char| c == '[' || c.is_ascii_lowercase()) => rest.to_owned(),
        _ => line.to_owned(),
    };
    example.lines().map(on).collect::<Vec<_>>().join("\n").replace("02...", PUBKEY)
}
