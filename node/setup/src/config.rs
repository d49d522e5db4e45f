//! The configuration of one replica. Environment variables override the TOML file, and flags override both.
//!
//! * Environment: `MUX__SECTION__KEY`, e.g. `MUX__API__LISTEN=0.0.0.0:10009`.
//! * Flags: `--set section.key=value`.
//!
//! Unknown keys are errors, because starting with a partial configuration is worse than not starting. All errors are
//! reported together, each with its key, its source and a suggested fix. Relative paths are resolved against the file's
//! directory. [`EXAMPLE`] documents every key.

mod check;
mod external;
mod host;
mod join_files;
mod load;
mod monitoring;
mod names;
mod paying;
mod print;
mod read;
mod renewed;
mod sections;
mod security;
mod seed_command;

pub use check::{FEW_OR_EVEN_REMEDY, few_or_even};
pub use host::DataDirOwner;
pub use load::CheckedConfig;
pub use muxd_common::config::{ALIAS_LEN_MAX, wrong_alias};
pub use muxd_common::config::{ConfigError, Problem};
pub use muxd_common::logs::{Log, LogFormat};
pub use names::{InvalidName, cluster_name, first_id, id_of_key};
pub use sections::{
    Api, ApiAuth, Cluster, Config, Endpoint, FrontNode, Invoices, Links, Lnmux, Metrics, Otlp, Raft,
    Shutdown, Telemetry, Webhooks,
};

/// A commented example configuration with every key. `muxd init` uses it as a template, and a test parses it.
pub const EXAMPLE: &str = include_str!("config/example.toml");

/// Returns the example with its commented-out blocks enabled, so that every key has a valid value. Sending stays
/// off, because [`Config::load`] refuses `[[paying_nodes]]`.
#[cfg(test)]
fn full_example() -> String {
    let text = muxd_common::config::in_full(EXAMPLE);
    let (before, block) = text.split_once("[[paying_nodes]]").expect("the example should have the block");
    format!("{before}{}", block.split_once("\n\n").map_or("", |(_, after)| after))
}

#[cfg(test)]
mod tests;
