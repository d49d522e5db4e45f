//! The configuration of one replica: TOML file, overridden by the environment, overridden by flags.
//!
//! * Environment: `MUX__SECTION__KEY`, e.g. `MUX__API__LISTEN=0.0.0.0:10009`.
//! * Flags: `--set section.key=value`.
//!
//! Unknown keys are errors, and every mistake is reported at once with its key, where it was read and what
//! to do about it: a replica that starts with half a configuration is worse than one that does not start.
//! Relative paths are relative to the file's directory. [`EXAMPLE`] documents every key.

mod check;
mod load;
mod machine;
mod names;
mod outside;
mod print;
mod read;
mod sections;

pub use check::{FEW_OR_EVEN_REMEDY, few_or_even};
pub use load::Examined;
pub(crate) use machine::Owner;
pub(crate) use muxd_common::config::{ALIAS_LEN_MAX, wrong_alias};
pub use muxd_common::config::{ConfigError, Problem};
pub use muxd_common::logs::{Log, LogFormat};
pub use names::{cluster_name, first_id, id_of_key};
pub use sections::{
    Api, ApiAuth, Cluster, Config, Endpoint, FrontNode, Invoices, Links, Lnmux, Lnurl, LnurlName, Metrics,
    Otlp, Raft, Shutdown, Telemetry, Webhooks,
};

/// A commented configuration with every key. `muxd init` writes it filled in; a test parses it.
pub const EXAMPLE: &str = include_str!("config/example.toml");

/// The example with its commented-out blocks switched on: a sound value of every key there is.
#[cfg(test)]
fn full_example() -> String {
    muxd_common::config::in_full(EXAMPLE)
}

#[cfg(test)]
mod tests;
