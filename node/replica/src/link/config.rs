use crate::config::Security;
use crate::definition::LocalDefinition;
use mux_raft::backup::BackupLabel;
use mux_raft::machine::State;
use mux_raft::types::{BlockHeight, CircuitKey, ReplicaId};
use muxd_front_node::FrontNodeConfig;
use muxd_front_node::deltas::{RESCUE_MARGIN_MIN, RESCUE_MARGIN_WIDE};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The configuration of the links and of their assignment to replicas.
#[derive(Clone, Debug, Default)]
pub struct LinksConfig {
    /// The front nodes in this replica's configuration. The replica also connects to those whose endpoints are in the
    /// Raft log.
    pub front_nodes: Vec<FrontNodeConfig>,
    /// Base directory for relative macaroon paths in the Raft log.
    pub dir: PathBuf,
    /// LND's name of the cluster's network (`mainnet`, `testnet`, `testnet4`, `signet`, `simnet`, `regtest`).
    pub network: String,
    /// The cluster's id and label, for the bases in the proxies' copies of the Raft log.
    pub identity: ([u8; 32], BackupLabel),
    /// Timeouts and intervals, all local to this replica.
    pub timing: LinkTiming,
    /// Settings for the protective force-close.
    pub rescue: RescueConfig,
    /// Settings for the leader's link assignment.
    pub assign: AssignConfig,
}

impl LinksConfig {
    /// Returns the front nodes and the zones as the configuration defines them.
    pub fn definition(&self, security: &Security) -> LocalDefinition {
        LocalDefinition::new(self.dir.clone(), self.front_nodes.clone(), self.assign.zones.clone(), security)
    }
}

/// The timeouts and intervals of a link. Safety does not depend on them.
#[derive(Clone, Copy, Debug)]
pub struct LinkTiming {
    /// Time without a quorum after which the stream is closed, so that a replica in the majority can take it.
    pub quorum_timeout: Duration,
    /// Time after closing the stream for lack of a quorum until it is reopened in degraded mode, if LND's interceptor
    /// slot is still free.
    pub degraded_after: Duration,
    /// Time for which a degraded stream stays open before it releases the interceptor slot.
    pub degraded_hold: Duration,
    /// Time for which the interceptor slot stays released between two degraded streams.
    pub degraded_pause: Duration,
    /// Interval between link reports to the Raft log.
    pub report_interval: Duration,
    /// Time without a response after which a node counts as unreachable and its stream as dead.
    pub answer_timeout: Duration,
    /// Delay, before jitter, between attempts to take an occupied interceptor slot. The first attempts are faster.
    pub slot_retry: Duration,
    /// Initial backoff after a connection or stream ends. The backoff doubles up to `backoff_soon`, `backoff_later` or
    /// `backoff_max`, and jitter adds up to 100%.
    pub backoff_min: Duration,
    /// Maximum backoff at the start of an outage.
    pub backoff_soon: Duration,
    /// Time for which `backoff_soon` applies. It should cover an LND restart.
    pub backoff_soon_for: Duration,
    /// Maximum backoff after `backoff_soon_for` has elapsed.
    pub backoff_later: Duration,
    /// Maximum backoff for errors that need an operator: the node rejects this replica or fails the preflight checks.
    pub backoff_max: Duration,
    /// Interval between lookups of all unresolved HTLCs.
    pub lookup_interval: Duration,
}

impl Default for LinkTiming {
    fn default() -> Self {
        Self {
            quorum_timeout: Duration::from_secs(3),
            degraded_after: Duration::from_secs(10),
            degraded_hold: Duration::from_secs(28),
            degraded_pause: Duration::from_secs(2),
            report_interval: Duration::from_secs(1),
            answer_timeout: Duration::from_secs(5),
            slot_retry: Duration::from_millis(100),
            backoff_min: Duration::from_millis(50),
            backoff_soon: Duration::from_millis(125),
            backoff_soon_for: Duration::from_secs(300),
            backoff_later: Duration::from_millis(500),
            backoff_max: Duration::from_secs(5),
            lookup_interval: Duration::from_secs(30),
        }
    }
}

/// Settings for the protective force-close. It is needed because a SETTLE alone does not make LND claim an HTLC on
/// chain.
#[derive(Clone, Copy, Debug)]
pub struct RescueConfig {
    /// Number of blocks before `incoming_expiry - 16` at which the alarm is raised (16 is LND's own broadcast delta).
    /// `None` follows the cluster's `margin_blocks`.
    pub margin_blocks: Option<BlockHeight>,
    /// Whether to force-close the channel in addition to raising the alarm, if the macaroon permits it.
    pub force_close: bool,
}

impl RescueConfig {
    /// Returns the margin for one HTLC. A value that is too low to protect it counts as none.
    pub(super) fn margin(configured: Option<BlockHeight>, state: &State, key: &CircuitKey) -> BlockHeight {
        let automatic =
            || if state.sets().has_wide_margin(key) { RESCUE_MARGIN_WIDE } else { RESCUE_MARGIN_MIN };
        configured.filter(|blocks| *blocks > RESCUE_MARGIN_MIN).unwrap_or_else(automatic)
    }
}

impl Default for RescueConfig {
    fn default() -> Self {
        Self { margin_blocks: None, force_close: true }
    }
}

/// Settings for how the leader assigns links to replicas.
#[derive(Clone, Debug)]
pub struct AssignConfig {
    /// The zone of each replica. A replica that is not listed is in no zone.
    pub zones: BTreeMap<ReplicaId, String>,
    /// Interval at which the leader checks the assignments. It is doubled while all streams are held.
    pub interval: Duration,
    /// Time without an expected acknowledgement after which a replica counts as down.
    pub gone_after: Duration,
    /// The value that replaces `gone_after` for a replica that has never acknowledged this leader.
    pub never_heard_after: Duration,
    /// Time for which a link may be down before it moves to another replica.
    pub down_after: Duration,
    /// Time without a link report after which the link moves to another replica.
    pub silent_after: Duration,
    /// Minimum time between two non-urgent moves of one link. The first move is immediate.
    pub move_interval: Duration,
    /// Time for which link counts must differ by more than one before a link is moved to balance them.
    pub balance_after: Duration,
}

impl Default for AssignConfig {
    fn default() -> Self {
        Self {
            zones: BTreeMap::new(),
            interval: Duration::from_millis(50),
            gone_after: Duration::from_millis(600),
            never_heard_after: Duration::from_millis(300),
            down_after: Duration::from_secs(2),
            silent_after: Duration::from_secs(3),
            move_interval: Duration::from_secs(10),
            balance_after: Duration::from_secs(120),
        }
    }
}
