//! Replaces a leader that has died or is unresponsive, without waiting for its lease to expire.
//!
//! No election can succeed during a leader's lease, so that a leader stays in office when a single follower loses
//! contact. A dead process, however, shows immediately through its closed connections (see `failure_detector`), and a
//! stalled one by an unanswered probe (see `unresponsive`). A
//! replica that loses the leader therefore queries the other voters. Only if a majority of all voters has lost the
//! leader too, the replica with the longest log starts an election that ignores the lease. The others wait, and step in
//! if that replica does not win soon. A single broken connection changes nothing.
//!
//! This only makes elections earlier and does not affect safety: votes are counted as usual, and no read relies on a
//! lease.

use crate::mutant::{Mutant, planted};
use crate::network::ParticipationLevel;
use crate::raft_types::{LogId, StoredMembership, TypeConfig, log_id, vote};
use crate::replica::core::LocalReplica;
use crate::replica::failure_detector::FailureDetector;
use crate::types::ReplicaId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mux_proto::mux::raft::v1 as pb;
use openraft::raft::TransferLeaderRequest;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// Time that a replica waits to detect the leader's failure itself before it answers another voter's failover query.
/// Replicas detect the failure at slightly different times.
const LEARNS: Duration = Duration::from_millis(50);
/// Maximum time to wait for the other voters' responses.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// Additional time to wait for the remaining voters once a majority has responded. One of them may have the longest
/// log.
const STRAGGLERS: Duration = Duration::from_millis(10);
/// Delay between the elections of successive candidates, which is about the duration of one election.
const TURN: Duration = Duration::from_millis(60);
/// If a failover election produces no leader within this time, the replica tries again, starting with a pre-vote.
const ANOTHER: Duration = Duration::from_millis(200);

/// The voters that have lost contact with the leader, with the last log id of each.
type LeaderLossReports = BTreeMap<ReplicaId, Option<LogId>>;

/// Watches the current leader and starts a failover when it dies.
pub(crate) async fn replace_dead_leader(failover: Arc<Failover>) {
    let mut unreached = failover.detector.unreached();
    loop {
        let leader = failover.local.leader().filter(|leader| unreached.borrow_and_update().contains(leader));
        if let Some(leader) = leader {
            failover.replace_leader(leader).await;
        }
        if unreached.changed().await.is_err() {
            return;
        }
    }
}

/// Agrees with the other voters that the leader is lost, and starts an early election.
pub(crate) struct Failover {
    pub(super) local: Arc<LocalReplica>,
    detector: Arc<FailureDetector>,
    /// The unresponsive members on the leader, and the unresponsive leader on a follower; see `leadership::unresponsive`.
    pub(crate) silent: watch::Sender<BTreeSet<ReplicaId>>,
}

impl Failover {
    pub(crate) fn new(local: Arc<LocalReplica>, detector: Arc<FailureDetector>) -> Self {
        Self { local, detector, silent: watch::Sender::default() }
    }

    /// Handles another voter's failover query. Returns this replica's last log id if it is a voter and has also lost
    /// the leader of this term.
    pub(crate) async fn lost_leader(
        &self,
        source: ReplicaId,
        leader: ReplicaId,
        term: u64,
    ) -> Option<Option<LogId>> {
        let (mut unreached, mut silent) = (self.detector.unreached(), self.silent.subscribe());
        let is_lost = tokio::select! {
            biased;
            found = unreached.wait_for(|unreached| unreached.contains(&leader)) => found.is_ok(),
            found = silent.wait_for(|silent| silent.contains(&leader)) => {
                found.is_ok() && !self.local.heard.within(leader, self.local.timing.suspect_after())
            }
            () = sleep(LEARNS) => false,
        };
        if self.local.is_voter(source) && is_lost { self.follows(leader, term).await } else { None }
    }

    /// Returns this replica's last log id if it may vote and follows `leader` in `term`.
    async fn follows(&self, leader: ReplicaId, term: u64) -> Option<Option<LogId>> {
        if !self.local.is_voter(self.local.id) || !self.may_vote() {
            return None;
        }
        let known =
            self.local.raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
        let (known, last) = known.await.ok()?;
        (known == vote(term, leader, true)).then_some(last)
    }

    fn may_vote(&self) -> bool {
        self.local.participation.get() == ParticipationLevel::Vote && self.local.removed.get().is_none()
    }

    /// Runs the failover for a leader that appears to be dead.
    pub(super) async fn replace_leader(&self, leader: ReplicaId) {
        let (term, membership) =
            self.local.with_metrics(|metrics| (metrics.current_term, Arc::clone(&metrics.membership_config)));
        let Some(last) = self.follows(leader, term).await else { return };
        let mut witnesses = LeaderLossReports::from([(self.local.id, last)]);
        self.find_witnesses(&mut witnesses, &membership, leader, term).await;
        if !are_majority(&witnesses, &membership) && !planted(Mutant::ElectsAlone) {
            tracing::debug!(
                leader,
                term,
                ?witnesses,
                "the leader is unreachable, but too few voters confirm it for an early election"
            );
            return;
        }
        let order = order(&witnesses);
        let Some(first) = order.first().copied() else { return };
        tracing::info!(
            leader,
            term,
            next = first,
            "a majority has lost the leader: starting an early election"
        );
        let turn = order.iter().position(|id| *id == self.local.id).and_then(|turn| u32::try_from(turn).ok());
        let turn = turn.unwrap_or(0);
        if turn > 0 {
            // Keep the lease meanwhile; the candidate's vote request overrides it. Without the lease, openraft's own
            // election timeout may have passed already, and this replica would split the vote.
            sleep(TURN.saturating_mul(turn)).await;
        }
        if let Some(last) = self.follows(leader, term).await {
            self.campaign(leader, term, last).await;
        }
        sleep(ANOTHER).await;
        if self.local.leader().is_none() && self.may_vote() {
            let called = self.local.raft.trigger().elect(true).await.is_ok();
            tracing::info!(term, called, "still no leader: starting another election");
        }
    }

    /// Queries the other voters until all have responded, or until shortly after a majority has confirmed the failure.
    async fn find_witnesses(
        &self,
        witnesses: &mut LeaderLossReports,
        membership: &StoredMembership,
        leader: ReplicaId,
        term: u64,
    ) {
        let others = membership.voter_ids().filter(|id| *id != self.local.id && *id != leader);
        let mut answers: FuturesUnordered<_> =
            others.map(|id| async move { (id, self.ask_for_leader(id, leader, term).await) }).collect();
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
        while let Ok(Some((id, answer))) = timeout_at(deadline, answers.next()).await {
            if let Some(last) = answer {
                witnesses.insert(id, last);
            }
            if are_majority(witnesses, membership) {
                deadline = deadline.min(Instant::now() + STRAGGLERS);
            }
        }
    }

    /// Queries whether a voter has also lost the leader, and returns its last log id if so. A version that does not
    /// implement the request counts as not having lost the leader.
    async fn ask_for_leader(&self, id: ReplicaId, leader: ReplicaId, term: u64) -> Option<Option<LogId>> {
        let mut client = self.local.gateway_of(id).ok()?;
        let message = pb::LostLeaderRequest { header: Some(self.local.peers.header(id)), leader, term };
        let answer = client.lost_leader(message).await.ok()?.into_inner();
        answer.lost.then(|| answer.last_log_id.map(|last| log_id(last.term, last.index)))
    }

    /// Ends the dead leader's lease on this replica, and starts an election that ignores the lease on the others.
    async fn campaign(&self, leader: ReplicaId, term: u64, last: Option<LogId>) {
        let next = self.local.id;
        let request = TransferLeaderRequest::<TypeConfig>::new(vote(term, leader, true), next, last);
        let taken = self.local.raft.handle_transfer_leader(request).await;
        tracing::debug!(leader, term, next, ?taken, "ending the leader's lease early");
    }
}

/// Returns whether a majority of all voters has lost contact with the leader. The leader counts towards the total, but
/// is never in `witnesses`.
fn are_majority(witnesses: &LeaderLossReports, membership: &StoredMembership) -> bool {
    let configs = membership.get_joint_config();
    configs
        .iter()
        .all(|voters| voters.iter().filter(|id| witnesses.contains_key(id)).count() > voters.len() / 2)
}

/// Returns the candidates in order of preference: longest log first, then lowest id.
fn order(witnesses: &LeaderLossReports) -> Vec<ReplicaId> {
    let mut order: Vec<_> = witnesses.iter().map(|(id, last)| (Reverse(*last), *id)).collect();
    order.sort_unstable();
    order.into_iter().map(|(_, id)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::{BasicNode, Membership};

    fn membership(configs: &[&[ReplicaId]], learners: &[ReplicaId]) -> StoredMembership {
        let configs: Vec<BTreeSet<_>> = configs.iter().map(|ids| ids.iter().copied().collect()).collect();
        let all = configs.iter().flatten().chain(learners);
        let nodes: BTreeMap<_, _> = all.map(|id| (*id, BasicNode::new("host"))).collect();
        StoredMembership::new(None, Membership::new(configs, nodes).unwrap())
    }

    #[test]
    fn failover_needs_leader_loss_reports_from_a_majority_of_all_voters() {
        let saw = |ids: &[ReplicaId]| -> LeaderLossReports { ids.iter().map(|id| (*id, None)).collect() };
        for (configs, ids, enough) in [
            (&[&[1, 2, 3][..]][..], &[2][..], false),
            (&[&[1, 2, 3]], &[2, 3], true),
            (&[&[1, 2]], &[2], false),
            (&[&[1, 2, 3, 4]], &[2, 3], false),
            (&[&[1, 2, 3, 4, 5]], &[2, 3], false),
            (&[&[1, 2, 3, 4, 5]], &[2, 3, 5], true),
            // Learners do not count, and joint consensus needs a majority of both voter sets.
            (&[&[1, 2, 3]], &[2, 9], false),
            (&[&[1, 2, 3], &[3, 4, 5]], &[2, 3], false),
            (&[&[1, 2, 3], &[3, 4, 5]], &[2, 3, 4], true),
        ] {
            assert_eq!(are_majority(&saw(ids), &membership(configs, &[9])), enough, "{configs:?}: {ids:?}");
        }
    }

    #[test]
    fn failover_candidates_are_ordered_by_longest_log_then_lowest_id() {
        let ends = |ends: &[(ReplicaId, Option<(u64, u64)>)]| -> LeaderLossReports {
            ends.iter().map(|(id, end)| (*id, end.map(|(term, index)| log_id(term, index)))).collect()
        };
        assert_eq!(order(&ends(&[(2, Some((4, 9))), (3, Some((4, 9)))])), [2, 3]);
        assert_eq!(order(&ends(&[(2, Some((4, 9))), (3, Some((4, 10)))])), [3, 2]);
        // A log that ends in a later term counts as longer.
        assert_eq!(order(&ends(&[(2, Some((4, 99))), (3, Some((5, 10))), (4, None)])), [3, 2, 4]);
    }
}
