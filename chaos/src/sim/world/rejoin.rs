//! Replicas that lose their disks and rejoin automatically, identified by their configured names. Such a replica asks
//! to rejoin, receives an unused ID, restarts with that ID, copies the Raft log, and replaces its former ID as a voter.
//!
//! It must never use its former ID again: see [`Network::silence`](crate::sim::net::Network::silence).

use super::member_replacement::{self, MemberReplacement, ReplacementQueue};
use super::{environment::Environment, supervisor::Supervisor};
use crate::sim::{coverage::Condition, host::CrashKind};
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::machine::level::SINCE;
use rand::RngExt as _;

/// Part of the stop reason of a replica that exits to restart under a new ID.
const BEGINS_ANEW: &str = "this replica comes back as replica ";

/// The delay before a second disk loss, in milliseconds. It hits the replica while it catches up or is about to become
/// a voter.
const AGAIN_MS: std::ops::RangeInclusive<u64> = 0..=2_000;

/// Returns whether this replica could rejoin after a disk loss: the Raft log has recorded its store ID and the
/// feature level supports automatic rejoining. Both must hold before the loss; the level cannot rise afterwards,
/// because that needs a response from every member.
pub(super) fn may_rejoin(env: &Environment, at: usize) -> bool {
    let id = env.hosts[at].id();
    let leader = env.leader().and_then(|leader| env.hosts[leader].replica());
    let may = |state: &State| {
        state.cluster.members.store_of(id).is_some() && state.feature_level() >= SINCE.member_slots
    };
    leader.is_some_and(|seen| seen.read(may))
}

/// Returns whether a replica stopped in order to rejoin under a new ID, and if so restarts it immediately.
pub(super) fn restart_if_rejoining(
    supervisor: &mut Supervisor<'_>,
    replacing: &mut ReplacementQueue,
    at: usize,
    reason: &str,
) -> bool {
    let is_calm = replacing.is_calm;
    let Some(now) = replacing.rejoin_of(at).filter(|_| reason.contains(BEGINS_ANEW)) else {
        return false;
    };
    if supervisor.faults.rng.random_bool(0.3) && !is_calm {
        now.again_at = Some(supervisor.env.now + supervisor.faults.time(AGAIN_MS));
    }
    supervisor.env.log_replica(at, format_args!("stops: {reason}"));
    supervisor.end_process(at, CrashKind::Killed);
    supervisor.start(at);
    true
}

/// Returns whether the replica has replaced its former ID as a voter. Until then, it may lose its disk again.
pub(super) fn has_rejoined(supervisor: &mut Supervisor<'_>, now: &mut MemberReplacement) -> bool {
    let votes = votes_again(supervisor.env, now);
    supervisor.env.coverage.met_if(Condition::CameBack, votes);
    if !votes
        && supervisor.env.hosts[now.at].is_up()
        && now.again_at.is_some_and(|at| supervisor.env.now >= at)
    {
        now.again_at = None;
        supervisor.env.coverage.met(Condition::LostAgain);
        member_replacement::lose_disk(supervisor, now.at);
    }
    votes
}

fn votes_again(env: &Environment, now: &MemberReplacement) -> bool {
    let id = env.hosts[now.at].id();
    let Some(seen) = env.leader().and_then(|leader| env.hosts[leader].replica()) else { return false };
    let status = seen.status.borrow();
    let is_voter = |status: &RaftStatus| status.members.get(&id).is_some_and(|member| member.voter);
    // The replica may have lost its disk again without the leader knowing yet.
    let own = env.hosts[now.at].replica();
    let votes = is_voter(&status) && own.is_some_and(|own| is_voter(&own.status.borrow()));
    id != now.old && votes && !status.members.contains_key(&now.old)
}
