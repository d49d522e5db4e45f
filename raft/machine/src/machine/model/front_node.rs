//! The replicated records of front nodes: the LND nodes whose interceptor streams the replicas hold.
//!
//! A front node keeps every policy that it has announced, so that HTLCs are validated against the policy in their
//! invoice.

use super::FrontNodePolicy;
use super::position::RequestId;
use crate::types::{BlockHeight, LogTimeMs, NodePubkey, ReplicaId, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A front node and the state of its interceptor stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontNode {
    /// The LND node's identity key.
    pub node: NodePubkey,
    /// A name for display.
    pub alias: String,
    /// The policy that new invoices announce.
    pub policy: FrontNodePolicy,
    /// The policies that older invoices announced, which remain valid.
    pub former_policies: Vec<FrontNodePolicy>,
    /// The replica that is assigned to hold the interceptor stream.
    pub assigned: Option<ReplicaId>,
    /// Log time at which a replica was last assigned to hold the interceptor stream.
    pub assigned_at_ms: LogTimeMs,
    /// The most recently assigned session number.
    pub last_session: SessionId,
    /// The current session, or `None` if the stream is down.
    pub session: Option<Session>,
    /// The last reported chain tip.
    pub tip: Option<Tip>,
    /// Whether the node's height is further than [`super::HEIGHT_DEVIATION_MAX`] from the median.
    pub height_flagged: bool,
}

impl FrontNode {
    /// Returns the current or former policy that has this virtual scid.
    #[must_use]
    pub fn policy_of(&self, scid: u64) -> Option<&FrontNodePolicy> {
        std::iter::once(&self.policy).chain(&self.former_policies).find(|policy| policy.scid == scid)
    }
}

/// Whether a front node is active, disabled or removed. Used from feature level 2 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrontNodeMode {
    /// New invoices include a route hint for the node.
    #[default]
    Active,
    /// New invoices omit the node. Its link stays up, so held HTLCs and payments to existing invoices still complete.
    Disabled,
    /// The node has no link. Its record is kept so that its virtual scids are never reused and its session numbers
    /// continue if it is added again.
    Removed,
}

/// The connection settings of a front node that was added at run time. Used from feature level 2 on.
///
/// The settings contain no secrets: the Raft log stores only the path of the macaroon file, never the macaroon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontNodeAccess {
    /// The node's gRPC endpoints. There are several if the node uses LND's own leader election.
    pub endpoints: Vec<FrontNodeEndpoint>,
    /// The path of the macaroon file on every replica. A relative path is resolved against the directory of the
    /// replica's configuration file.
    pub macaroon: String,
    /// The zone in which the node runs, or empty if unspecified.
    pub zone: String,
}

/// One gRPC endpoint of a front node. Used from feature level 2 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontNodeEndpoint {
    /// The address as `host:port`.
    pub address: String,
    /// The endpoint's TLS certificate in PEM format. Only this exact certificate is trusted.
    pub tls_cert: String,
}

/// The front node fields added in feature level 2. They are separate because the layout of [`FrontNode`] is frozen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontNodeExtra {
    /// Whether the node is active, disabled or removed.
    pub mode: FrontNodeMode,
    /// The connection settings, or `None` if they exist only in the replicas' configuration files.
    pub access: Option<FrontNodeAccess>,
}

/// The replicated record of one uninterrupted interceptor stream to a front node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The session number.
    pub id: SessionId,
    /// The replica that holds the stream.
    pub owner: ReplicaId,
    /// The unique id of the stream: see [`crate::machine::Command::LinkUp`].
    pub stream: RequestId,
    /// The Raft term in which the owner last confirmed the session.
    pub confirmed_term: u64,
    /// Log time of the owner's last report.
    pub heard_at_ms: LogTimeMs,
    /// The channels that have held HTLCs and are inactive.
    pub inactive_channels: BTreeSet<u64>,
}

/// A reported chain tip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tip {
    /// The block height.
    pub height: BlockHeight,
    /// The block hash.
    pub hash: [u8; 32],
    /// LND's `synced_to_chain`.
    pub synced: bool,
    /// Log time at which this tip was last reported.
    pub confirmed_at_ms: LogTimeMs,
}
