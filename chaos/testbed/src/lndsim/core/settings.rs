use super::version::VersionRules;
use serde::{Deserialize, Serialize};

/// The node's identity, flags and injected faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The alias that `GetInfo` reports.
    pub alias: String,
    /// The 33-byte public key that `GetInfo` reports, in hex.
    pub identity_pubkey: String,
    /// `mainnet`, `testnet`, `signet`, `regtest` or `simnet`.
    pub network: String,
    /// The version in LND's format, such as `0.21.2-beta commit=v0.21.2-beta`.
    pub version: String,
    /// Whether LND's `--requireinterceptor` flag is set.
    pub require_interceptor: bool,
    /// Whether LND's `--store-final-htlc-resolutions` flag is set.
    pub store_final_htlc_resolutions: bool,
    /// Replay held HTLCs by key instead of in random order.
    pub ordered_replay: bool,
    /// Whether to reproduce LND's bug of renumbering a forwarding package's remaining HTLCs from 0.
    pub miscounts: bool,
    /// HTLCs that a peer adds within this time are locked in by one commitment (config.go,
    /// `defaultChannelCommitInterval`).
    pub commitment_ms: u32,
    /// Whether interceptor responses are left unread, which creates back-pressure on the client.
    pub reads_frozen: bool,
    /// Whether `ListChannels` blocks.
    pub lists_wait: bool,
    /// Whether final HTLC events are recorded but not sent to subscribers.
    pub final_events_dropped: bool,
}

impl Settings {
    pub(super) fn rules(&self) -> VersionRules {
        VersionRules::of(&self.version)
    }

    /// Creates settings with the flags that the multiplexer requires.
    #[must_use]
    pub fn new(alias: &str, identity_pubkey: &str, network: &str) -> Self {
        Self {
            alias: alias.to_owned(),
            identity_pubkey: identity_pubkey.to_owned(),
            network: network.to_owned(),
            version: "0.21.2-beta commit=v0.21.2-beta".to_owned(),
            require_interceptor: true,
            store_final_htlc_resolutions: true,

            miscounts: true,
            commitment_ms: 50,
            ..Self::default()
        }
    }
}
