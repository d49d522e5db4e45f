//! Replicas that lose their disks and rejoin automatically, identified by their configured names. Such a replica asks
//! to rejoin, receives an unused ID, restarts with that ID, copies the Raft log, and replaces its former ID as a voter.
//!
//! It must never use its former ID again: see [`Network::silence`](crate::sim::net::Network::silence).

use super::World;
use super::member_replacement::MemberReplacement;
use crate::sim::coverage::Condition;
use crate::sim::host::CrashKind;
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::machine::level::SEATS;
use rand::Rng as _;

/// Part of the stop reason of a replica that exits to restart under a new ID.
const BEGINS_ANEW: &str = "this replica comes back as replica ";

/// The delay before a second disk loss, in milliseconds. It hits the replica while it catches up or is about to become
/// a voter.
const AGAIN_MS: std::ops::RangeInclusive<u64> = 0..=2_000;

impl World {
    /// Returns whether this replica could rejoin after a disk loss: the Raft log has recorded its store ID and the
    /// feature level supports automatic rejoining. Both must hold before the loss; the level cannot rise afterwards,
    /// because that needs a response from every member.
    pub(super) fn may_return(&self, at: usize) -> bool {
        let id = self.hosts[at].id();
        let leader = self.leader().and_then(|leader| self.hosts[leader].replica());
        let may = |state: &State| state.store_of(id).is_some() && state.feature_level() >= SEATS;
        leader.is_some_and(|seen| seen.read(may))
    }

    /// Returns whether a replica stopped in order to rejoin under a new ID, and if so restarts it immediately.
    pub(super) fn begins_anew(&mut self, at: usize, reason: &str) -> bool {
        let is_calm = self.replacing.is_calm;
        let Some(now) = self.replacing.returns(at).filter(|_| reason.contains(BEGINS_ANEW)) else {
            return false;
        };
        if self.faults.rng.random_bool(0.3) && !is_calm {
            now.again_at = Some(self.now + self.faults.time(AGAIN_MS));
        }
        self.log_replica(at, format_args!("stops: {reason}"));
        self.end_process(at, CrashKind::Killed);
        self.start(at);
        true
    }

    /// Returns whether the replica has replaced its former ID as a voter. Until then, it may lose its disk again.
    pub(super) fn has_come_back(&mut self, now: &mut MemberReplacement) -> bool {
        let votes = self.votes_again(now);
        self.coverage.met_if(Condition::CameBack, votes);
        if !votes && self.hosts[now.at].is_up() && now.again_at.is_some_and(|at| self.now >= at) {
            now.again_at = None;
            self.coverage.met(Condition::LostAgain);
            self.lose_disk(now.at);
        }
        votes
    }

    fn votes_again(&self, now: &MemberReplacement) -> bool {
        let id = self.hosts[now.at].id();
        let Some(seen) = self.leader().and_then(|leader| self.hosts[leader].replica()) else { return false };
        let status = seen.status.borrow();
        let is_voter = |status: &RaftStatus| status.members.get(&id).is_some_and(|member| member.voter);
        // The replica may have lost its disk again without the leader knowing yet.
        let own = self.hosts[now.at].replica();
        let votes = is_voter(&status) && own.is_some_and(|own| is_voter(&own.status.borrow()));
        id != now.old && votes && !status.members.contains_key(&now.old)
    }
}
