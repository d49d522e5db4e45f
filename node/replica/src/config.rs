//! The sections of the configuration that a replica's components read. `muxd_setup::config` has the others, and loads all.

mod lnurl;
pub(crate) mod payees;
mod security;

pub use lnurl::{Lnurl, LnurlName, default_max_sat, default_min_sat};
pub use security::{DefinitionSources, Monitoring, PayingNode, Security};
