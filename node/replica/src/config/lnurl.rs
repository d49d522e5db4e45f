//! The `[lnurl]` section.

use muxd_common::input::address::listener_of;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The `[lnurl]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Lnurl {
    /// The domain after the @. If empty, no Lightning addresses are served.
    pub domain: String,
    /// HTTP listen address for the reverse proxy that terminates TLS for the domain.
    #[serde(deserialize_with = "listener_of")]
    pub listen: SocketAddr,
    /// The names that can receive payments.
    pub names: Vec<LnurlName>,
}

impl Default for Lnurl {
    fn default() -> Self {
        Self { domain: String::new(), listen: SocketAddr::from(([127, 0, 0, 1], 9_180)), names: Vec::new() }
    }
}

/// A `[[lnurl.names]]` block: one Lightning address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LnurlName {
    /// The user name before the @.
    pub name: String,
    /// The description that payers see. If empty, the Lightning address is used.
    #[serde(default)]
    pub description: String,
    /// Minimum payment amount, in satoshis.
    #[serde(default = "default_min_sat")]
    pub min_sat: u64,
    /// Maximum payment amount, in satoshis.
    #[serde(default = "default_max_sat")]
    pub max_sat: u64,
    /// Maximum length of a payer's comment, in characters. 0 disables comments.
    #[serde(default)]
    pub comment_max: usize,
    /// The message that the payer's wallet shows after the payment.
    #[serde(default)]
    pub success_message: String,
    /// The URL that the payer's wallet offers to open after the payment.
    #[serde(default)]
    pub success_url: String,
}

pub fn default_min_sat() -> u64 {
    1
}

pub fn default_max_sat() -> u64 {
    1_000_000
}
