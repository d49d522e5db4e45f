//! Reads a TOML configuration with overrides from the environment and flags, and reports all of its errors at once.

mod alias;
mod edit;
mod example;
mod files;
mod layers;
mod problem;
mod reader;

pub use alias::{ALIAS_LEN_MAX, wrong_alias};
pub use edit::set_key;
pub use example::{example_of, in_full};
pub use figment::value::Dict;
pub use files::{CertificateChain, FileChecker, TILDE_REMEDY, is_in_tilde, wrong_issuer};
pub use layers::{ConfigSources, ValueSource, misnamed};
pub use problem::{ConfigError, Problem, is_below, placed};
pub use reader::ConfigReader;
