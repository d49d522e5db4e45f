//! Cluster membership and the rules for changing it.
//!
//! A replica joins as a learner, catches up and is promoted to a voter. Removal is permanent. The leader validates and
//! makes one change at a time ([`crate::consensus::Consensus::change_members`] forwards to it). The rules ([`judge`],
//! [`judge_drain`]) are pure functions of the leader's current view of the members.

mod desired;
mod rules;

use crate::propose_error::ProposeError;
use crate::types::{LogIndex, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use rules::not_there;
pub use rules::{judge, judge_drain};

/// Maximum lag, in entries, at which a learner can be promoted.
pub(crate) const PROMOTE_LAG_MAX: LogIndex = 100;

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner, which replicates the log but does not vote. For an existing member, changes its address.
    AddLearner {
        /// The replica's id. A new member needs an id that was never used.
        id: ReplicaId,
        /// The `host:port` at which the other replicas reach its Raft listener.
        address: String,
    },
    /// Promotes a learner that has caught up to a voter.
    Promote {
        /// The learner's id.
        id: ReplicaId,
    },
    /// Removes a replica permanently. Its id can never be reused.
    Remove {
        /// The id of the replica to remove.
        id: ReplicaId,
        /// Whether to proceed even if one more failure would then stop the cluster.
        force: bool,
    },
    /// Records the desired members in the Raft log, provided that all other members can be removed safely. The removals
    /// themselves follow as separate [`Self::Remove`] changes.
    Want {
        /// The names of all desired members, keyed by member slot (the id of the first replica with that name).
        names: BTreeMap<ReplicaId, String>,
        /// Whether to proceed even if one more failure would then stop the cluster.
        force: bool,
    },
}

impl std::fmt::Display for MemberChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AddLearner { id, address } => write!(f, "add replica {id} at {address}"),
            Self::Promote { id } => write!(f, "promote replica {id}"),
            Self::Remove { id, force } => write!(f, "remove replica {id}, force {force}"),
            Self::Want { names, force } => {
                write!(f, "set the desired members to {}, force {force}", mux_raft_io::list(names.values()))
            }
        }
    }
}

/// The result of a membership change that succeeded or was already in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberChanged {
    /// Warnings for the operator about the resulting cluster.
    pub warnings: Vec<String>,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberView {
    /// The member's id.
    pub id: ReplicaId,
    /// The `host:port` of the member's Raft listener.
    pub address: String,
    /// Whether the member is a voter (`false`: a learner).
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Index of the last entry that the member acknowledged, if any.
    pub matched: Option<LogIndex>,
    /// Number of entries by which the member is behind the leader. `None` if it has not acknowledged any.
    pub lag: Option<u64>,
    /// Milliseconds since the member's last acknowledgement. `None` if there was none in this term.
    pub heard_ms: Option<u64>,
    /// Whether the member has responded recently and so counts towards a quorum.
    pub reachable: bool,
    /// Whether the member is draining and about to shut down.
    pub leaving: bool,
}

/// The current and removed members, against which a membership change is validated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    /// All members, ordered by id.
    pub members: Vec<MemberView>,
    /// The ids of removed members.
    pub retired: BTreeSet<ReplicaId>,
    /// The member slot of each replica that replaces or has replaced another one. A slot is identified by the id of the
    /// first replica that held it.
    pub seats: BTreeMap<ReplicaId, ReplicaId>,
}

/// The reason why a membership change failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// A membership rule forbids the change. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The change could not be proposed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The rejection of a membership change, with advice on what to do instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The category of the rejection.
    pub kind: RefusalKind,
    /// The message for the operator.
    pub text: String,
}

/// Categories of rejected membership changes, by what the operator can do about them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// The request is invalid.
    Invalid,
    /// The member does not exist.
    NotFound,
    /// The id or address is in use, or the id was used before.
    Exists,
    /// The change is not possible yet. Retry later.
    NotYet,
    /// The change is not possible in the cluster's current state.
    Impossible,
    /// The change is risky and requires `force`.
    NeedsForce,
}

impl Refusal {
    pub(crate) fn new(kind: RefusalKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }
}
