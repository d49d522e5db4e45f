//! When a replica tries to get a stream that another one has: because that one is gone, or because it is about to let go.
//!
//! While nobody holds its stream, LND fails every new HTLC, and payers remember that for minutes: each millisecond counts. But
//! LND answers a try that comes too early with an error line in its log, so tries become rarer soon. Pure; time is since any
//! moment.

use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{NodePubkey, ReplicaId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Tries after the sign that an owner has died. LND notices it 2 to 7 ms after the process has ended.
const TRIES_MS: [u64; 7] = [0, 2, 5, 10, 20, 40, 80];

/// After those.
const LATER: Duration = Duration::from_millis(250);

/// Each further standby begins so much later: as a rule the one before it has the stream by then.
const NEXT_STANDBY: Duration = Duration::from_millis(20);

/// A successor of an owner that lives tries this often at first.
const KNOCK: Duration = Duration::from_millis(2);

/// For so long: as a rule the owner has let go by then.
const KNOCK_FOR: Duration = Duration::from_millis(60);

/// And this often for as long as he may keep it: he lets go as soon as he hears that the link is not his any more, and until the
/// next try nobody has the stream.
const KNOCK_ON: Duration = Duration::from_millis(25);

/// An owner lets go of its stream as soon as it hears that its successor knocks, and at the latest after this time: a successor
/// that does not reach LND has lost the link to another by then.
pub(super) const KEEP_FOR: Duration = Duration::from_secs(4);

/// If the successor is of a version that does not say so: by then it knocks, as a rule.
pub(super) const LET_GO_AFTER: Duration = Duration::from_millis(6);

/// How often a successor that is refused says that it knocks.
pub(super) const AWAIT_AGAIN: Duration = Duration::from_millis(50);

/// For how long that counts: the owner may hear later than its successor that it has one.
pub(super) const AWAITED_FOR: Duration = Duration::from_millis(500);

/// A try to follow one owner.
#[derive(Debug)]
pub(super) struct TakeOver {
    /// Who is gone.
    pub(super) owner: ReplicaId,
    began: Duration,
    tries: usize,
}

impl TakeOver {
    /// The sign came now. `place`: how many standbys begin before this one.
    pub(super) fn new(owner: ReplicaId, place: usize, now: Duration) -> Self {
        let wait = NEXT_STANDBY.saturating_mul(u32::try_from(place).unwrap_or(u32::MAX));
        Self { owner, began: now.saturating_add(wait), tries: 0 }
    }

    /// When to try next.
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

    /// It was tried.
    pub(super) fn tried(&mut self) {
        self.tries = self.tries.saturating_add(1);
    }
}

/// How long after a refusal a successor that is assigned tries again. `since`: its first try. `retry`: later on.
pub(super) fn knock(since: Duration, retry: Duration) -> Duration {
    if since < KNOCK_FOR {
        KNOCK
    } else if since < KEEP_FOR {
        KNOCK_ON.min(retry)
    } else {
        retry
    }
}

/// Who holds a front node's stream, by the log.
pub(super) fn owner_of(front: &FrontNode) -> Option<ReplicaId> {
    front.session.as_ref().map(|session| session.owner).or(front.assigned)
}

/// How many standbys begin before this one to take the stream of an owner that is gone; `None`: this one does not. Each of
/// the owner's front nodes has another first standby, the one with the fewest links the first of them: so the next loss does not
/// empty every seat.
pub(super) fn place(
    state: &State,
    raft: &RaftStatus,
    gone: &BTreeSet<ReplicaId>,
    (node, owner): (&NodePubkey, ReplicaId),
) -> Option<usize> {
    let voters = raft.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id);
    let lives = |id: &ReplicaId| *id != owner && !gone.contains(id) && !raft.leaving.contains(id);
    let links = |id: ReplicaId| state.front_nodes().filter(|front| owner_of(front) == Some(id)).count();
    let mut standbys: Vec<ReplicaId> = voters.filter(lives).collect();
    standbys.sort_by_key(|id| (links(*id), *id));
    let at = standbys.iter().position(|id| *id == raft.id)?;
    let mut orphans = state.front_nodes().filter(|front| owner_of(front) == Some(owner));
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
    fn tries_begin_at_once_and_become_rare() {
        let mut first = TakeOver::new(1, 0, ms(100));
        let mut second = TakeOver::new(1, 1, ms(100));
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
    fn a_successor_tries_often_while_the_owner_may_let_go_at_any_moment() {
        let pause = |since| knock(ms(since), ms(150)).as_millis();
        assert_eq!([0, 59, 60, 3_999, 4_000].map(pause), [2, 2, 25, 25, 150]);
    }

    #[test]
    fn each_front_node_of_an_owner_has_another_first_standby() {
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
                log.state().read(|state| place(state, &raft, &gone, (&NodePubkey([number; 33]), 1)))
            };
            (1..=3).map(place).collect()
        };
        assert_eq!(places(2, &[1]), [None, Some(1), Some(0)], "the third has no link yet");
        assert_eq!(places(3, &[1]), [None, Some(0), Some(1)]);
        assert_eq!(places(2, &[1, 3]), [None, Some(0), None]);
        assert_eq!(places(4, &[1]), [None, None, None], "not a node of his");
    }
}
