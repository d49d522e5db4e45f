//! Schedules the attempts to take over a stream from an owner that has crashed or is about to release it.
//!
//! While the interceptor slot is empty, LND fails every new HTLC and payers avoid the node for minutes, so every
//! millisecond counts. However, LND logs an error for each attempt that comes too early, so the attempts slow down
//! quickly. Pure; times are relative to an arbitrary start.

use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{NodePubkey, ReplicaId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Times of the first attempts after an owner's crash is detected. LND frees the slot 2 to 7 ms after the process
/// exits.
const TRIES_MS: [u64; 7] = [0, 2, 5, 10, 20, 40, 80];

/// Interval between attempts to open the stream after those in [`TRIES_MS`] have failed.
const LATER: Duration = Duration::from_millis(250);

/// Standbys start their takeover attempts this far apart. The earlier standby usually has the stream by then.
const NEXT_STANDBY: Duration = Duration::from_millis(20);

/// Initial interval between a new owner's attempts to open the stream while the previous owner is still running.
const FAST_RETRY: Duration = Duration::from_millis(2);

/// Time for which a new owner retries every [`FAST_RETRY`]. The previous owner has usually released the stream by then.
const FAST_RETRY_FOR: Duration = Duration::from_millis(60);

/// Interval between the successor's further attempts, until `KEEP_FOR` elapses. The owner may release the stream at any
/// moment, and LND's interceptor slot then stays empty until the next attempt.
const SLOW_RETRY: Duration = Duration::from_millis(25);

/// Maximum time that a former owner keeps its stream while it waits for the successor's first attempt. By then, the
/// leader has replaced a successor that cannot reach LND.
pub(super) const KEEP_FOR: Duration = Duration::from_secs(4);

/// Time that a former owner keeps its stream if the successor cannot announce its attempts. The
/// successor has usually started trying by then.
pub(super) const LET_GO_AFTER: Duration = Duration::from_millis(6);

/// Interval at which a refused successor notifies the former owner that it is waiting.
pub(super) const AWAIT_AGAIN: Duration = Duration::from_millis(50);

/// Time for which a successor's notification stays valid. The owner may learn of the new assignment later than the
/// successor.
pub(super) const AWAITED_FOR: Duration = Duration::from_millis(500);

/// The schedule of attempts to take over from one crashed owner.
#[derive(Debug)]
pub(super) struct TakeoverSchedule {
    pub(super) owner: ReplicaId,
    began: Duration,
    tries: usize,
}

impl TakeoverSchedule {
    /// Starts the schedule for a crash detected at `now`. `place` is the number of standbys that start before this one.
    pub(super) fn new(owner: ReplicaId, place: usize, now: Duration) -> Self {
        let wait = NEXT_STANDBY.saturating_mul(u32::try_from(place).unwrap_or(u32::MAX));
        Self { owner, began: now.saturating_add(wait), tries: 0 }
    }

    /// Returns the time of the next attempt.
    pub(super) fn due(&self) -> Duration {
        let last = TRIES_MS.last().copied().unwrap_or(0);
        let later =
            u32::try_from(self.tries.saturating_sub(TRIES_MS.len().saturating_sub(1))).unwrap_or(u32::MAX);
        let after = match TRIES_MS.get(self.tries) {
            Some(ms) => Duration::from_millis(*ms),
            None => Duration::from_millis(last).saturating_add(LATER.saturating_mul(later)),
        };
        self.began.saturating_add(after)
    }

    pub(super) fn tried(&mut self) {
        self.tries = self.tries.saturating_add(1);
    }
}

/// Returns the delay before an assigned successor retries LND's occupied interceptor slot. `since` is the time since
/// the assignment, and `retry` is the long-term interval.
pub(super) fn slot_retry_delay(since: Duration, retry: Duration) -> Duration {
    if since < FAST_RETRY_FOR {
        FAST_RETRY
    } else if since < KEEP_FOR {
        SLOW_RETRY.min(retry)
    } else {
        retry
    }
}

/// Returns the link owner according to the Raft log: the holder of the session, or else the assigned replica.
pub(super) fn owner_of(front: &FrontNode) -> Option<ReplicaId> {
    front.session.as_ref().map(|session| session.owner).or(front.assigned)
}

/// Returns this replica's position (0 is first) among the standbys that try to take over a crashed owner's stream, or
/// `None` if this replica is not a standby.
///
/// Standbys are sorted by their number of links, and the order rotates for each front node of the crashed owner. This
/// spreads the links, so that the next crash does not leave every front node without an interceptor.
pub(super) fn place(
    state: &State,
    raft: &RaftStatus,
    gone: &BTreeSet<ReplicaId>,
    node: &NodePubkey,
    owner: ReplicaId,
) -> Option<usize> {
    let voters = raft.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id);
    let lives = |id: &ReplicaId| *id != owner && !gone.contains(id) && !raft.leaving.contains(id);
    let links =
        |id: ReplicaId| state.cluster.front_nodes().filter(|front| owner_of(front) == Some(id)).count();
    let mut standbys: Vec<ReplicaId> = voters.filter(lives).collect();
    standbys.sort_by_key(|id| (links(*id), *id));
    let at = standbys.iter().position(|id| *id == raft.id)?;
    let mut orphans = state.cluster.front_nodes().filter(|front| owner_of(front) == Some(owner));
    let turn = orphans.position(|front| front.node == *node)?;
    let begins = turn.checked_rem(standbys.len())?;
    at.saturating_add(standbys.len()).saturating_sub(begins).checked_rem(standbys.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::{Consensus as _, Member};
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::Command;
    use mux_raft::machine::model::FrontNodePolicy;
    use std::collections::BTreeMap;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn takeover_attempts_start_immediately_and_then_back_off() {
        let mut first = TakeoverSchedule::new(1, 0, ms(100));
        let mut second = TakeoverSchedule::new(1, 1, ms(100));
        let mut tries = Vec::new();
        for _ in 0..10 {
            tries.push(first.due().as_millis() - 100);
            assert_eq!(second.due(), first.due() + NEXT_STANDBY);
            first.tried();
            second.tried();
        }
        assert_eq!(tries, [0, 2, 5, 10, 20, 40, 80, 330, 580, 830]);
    }

    #[test]
    fn a_successor_retries_the_interceptor_slot_rapidly_at_first_and_then_backs_off() {
        let pause = |since| slot_retry_delay(ms(since), ms(150)).as_millis();
        assert_eq!([0, 59, 60, 3_999, 4_000].map(pause), [2, 2, 25, 25, 150]);
    }

    #[test]
    fn each_link_of_a_crashed_owner_has_a_different_first_standby() {
        let log = LocalConsensus::new(1, 1);
        for (number, owner) in [(2_u8, 1), (3, 1), (4, 2)] {
            let policy =
                FrontNodePolicy { scid: number.into(), fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
            let node = NodePubkey([number; 33]);
            log.commit(Command::PutFrontNode { node, alias: "n".into(), policy }, None);
            log.commit(Command::AssignLink { node, replica: Some(owner) }, None);
        }
        let member = || Member { voter: true, ..Member::default() };
        let places = |number: u8, gone: &[ReplicaId]| -> Vec<Option<usize>> {
            let place = |id: ReplicaId| {
                let members = BTreeMap::from([(1, member()), (2, member()), (3, member())]);
                let raft = RaftStatus { id, members, ..RaftStatus::default() };
                let gone = gone.iter().copied().collect();
                log.state().read(|state| place(state, &raft, &gone, &NodePubkey([number; 33]), 1))
            };
            (1..=3).map(place).collect()
        };
        assert_eq!(
            places(2, &[1]),
            [None, Some(1), Some(0)],
            "replica 3 has no link yet, so it starts first"
        );
        assert_eq!(places(3, &[1]), [None, Some(0), Some(1)]);
        assert_eq!(places(2, &[1, 3]), [None, Some(0), None]);
        assert_eq!(places(4, &[1]), [None, None, None], "the crashed replica does not own this link");
    }
}
