use super::version::VersionRules;
use mux_proto::lndsim::v1::SetPayingRequest;
use serde::{Deserialize, Serialize};

const LND_VERSION: &str = "0.22.0-beta commit=v0.22.0-beta";

/// The node's identity, flags and injected faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The alias that `GetInfo` reports.
    pub alias: String,
    /// The 33-byte public key that `GetInfo` reports, in hex.
    pub identity_pubkey: String,
    /// `mainnet`, `testnet`, `signet`, `regtest` or `simnet`.
    pub network: String,
    /// The version in LND's format, such as `0.22.0-beta commit=v0.22.0-beta`.
    pub version: String,
    /// Whether the node simulates Core Lightning instead of LND.
    pub is_cln: bool,
    /// Whether LND's `--requireinterceptor` flag is set.
    pub require_interceptor: bool,
    /// Whether LND's `--store-final-htlc-resolutions` flag is set.
    pub store_final_htlc_resolutions: bool,
    /// Replay held HTLCs by key instead of in random order.
    pub ordered_replay: bool,
    /// Whether to renumber a forwarding package's remaining HTLCs from 0, as LND did before 0.21.7.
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
    /// The settings and faults of outgoing payments.
    pub paying: PayingSettings,
}

/// The settings and faults of outgoing payments. [`SetPayingRequest`] describes them in detail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayingSettings {
    /// The delay of a request before its macaroon is checked.
    pub delay_before_check_ms: u64,
    /// The delay between a request's macaroon check and the writing of its record.
    pub delay_before_record_ms: u64,
    /// The delay of a lookup. It ends with the process, because the journals of earlier versions lack it.
    #[serde(skip)]
    pub delay_lookup_ms: u64,
    /// The time to find a route.
    pub pathfinding_ms: u64,
    /// Whether outgoing HTLCs stay unresolved.
    pub hold_htlcs: bool,
    /// Whether the node finds no route.
    pub no_route: bool,
    /// Whether LND's `--routerrpc.usestatusinitiated` flag is set.
    pub use_status_initiated: bool,
    /// Whether the node behaves like LND with the SQL payment store.
    pub sql_store: bool,
}

impl PayingSettings {
    pub(super) fn update(&mut self, request: &SetPayingRequest) {
        *self = Self {
            delay_before_check_ms: request.delay_before_check_ms.unwrap_or(self.delay_before_check_ms),
            delay_before_record_ms: request.delay_before_record_ms.unwrap_or(self.delay_before_record_ms),
            delay_lookup_ms: request.delay_lookup_ms.unwrap_or(self.delay_lookup_ms),
            pathfinding_ms: request.pathfinding_ms.unwrap_or(self.pathfinding_ms),
            hold_htlcs: request.hold_htlcs.unwrap_or(self.hold_htlcs),
            no_route: request.no_route.unwrap_or(self.no_route),
            use_status_initiated: request.use_status_initiated.unwrap_or(self.use_status_initiated),
            sql_store: request.sql_store.unwrap_or(self.sql_store),
        };
    }
}

impl Settings {
    pub(super) fn rules(&self) -> VersionRules {
        VersionRules::of(if self.is_cln { LND_VERSION } else { &self.version })
    }

    /// Turns these settings into those of a Core Lightning node.
    #[must_use]
    pub fn into_cln(self) -> Self {
        Self { is_cln: true, version: "v26.12.1".to_owned(), miscounts: false, ..self }
    }

    /// Creates settings with the flags that the multiplexer requires.
    #[must_use]
    pub fn new(alias: &str, identity_pubkey: &str, network: &str) -> Self {
        Self {
            alias: alias.to_owned(),
            identity_pubkey: identity_pubkey.to_owned(),
            network: network.to_owned(),
            version: LND_VERSION.to_owned(),
            require_interceptor: true,
            store_final_htlc_resolutions: true,

            miscounts: true,
            commitment_ms: 50,
            paying: PayingSettings { use_status_initiated: true, ..PayingSettings::default() },
            ..Self::default()
        }
    }
}
