//! openraft's generic types, instantiated for this crate.
//!
//! Leader ids follow standard Raft (`leader_id_std`, one leader per term). The state machine detects a new leader by a
//! new term, which would not work with openraft's default of several leaders per term.

mod command;

pub(crate) use command::LoggedCommand;

use crate::machine::{LogPosition, Reply};
use openraft::BasicNode;
use openraft::impls::leader_id_std;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub(crate) TypeConfig:
        D = LoggedCommand,
        R = Option<Reply>,
        NodeId = u64,
        Node = BasicNode,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
);

pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(openraft::vote::leader_id_std::CommittedLeaderId::new(term), index)
}

pub(crate) fn position(id: LogId) -> LogPosition {
    LogPosition { term: id.leader_id.term, index: id.index }
}

/// Formats a log id for a log field, which is omitted if there is none.
pub(crate) fn log_field(id: Option<LogId>) -> Option<String> {
    id.map(|id| position(id).to_string())
}

/// Builds a vote for a replica. `committed` means that a quorum granted it.
pub(crate) fn vote(term: u64, replica: u64, committed: bool) -> Vote {
    Vote { leader_id: leader_id_std::LeaderId { term, voted_for: replica }, committed }
}
