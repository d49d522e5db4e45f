//! Graceful shutdown of replicas, as in a rolling restart. A replica first transfers its links and its leadership. The
//! links must move one at a time, because a payer that is rejected by a node whose stream is moving immediately tries
//! the next node.

use super::environment::{Environment, LeaderAndTerm};
use super::{health::ClusterHealth, member_replacement::ReplacementQueue, supervisor::Supervisor};
use crate::sim::{coverage::Condition, host::CrashKind, swarm::FaultTarget, time::SimTime};
use mux_raft::types::{NodePubkey, ReplicaId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The shortest interval that the check accepts between two link transfers under one leader. Replicas apply a transfer
/// at slightly different times, so the observed interval can differ from the pause that the leader makes.
const PAUSE: Duration = Duration::from_millis(220);

/// For this long after a leader change, the pause between link transfers is not checked, because the new leader may
/// commit several of its predecessor's transfers at once.
const LEADER_CHANGE_GRACE: Duration = Duration::from_secs(1);

/// The replicas that are shutting down.
#[derive(Debug, Default)]
pub(super) struct GracefulShutdown(Vec<StoppingReplica>);

#[derive(Debug)]
struct StoppingReplica {
    at: usize,
    id: ReplicaId,
    /// The front nodes whose links the replica still owns.
    links: BTreeSet<NodePubkey>,
    /// The time of the last link transfer, and the leader at that time.
    given: Option<(SimTime, LeaderAndTerm)>,
    /// The current leader, and the time at which it was first seen.
    under: (LeaderAndTerm, SimTime),
}

impl StoppingReplica {
    /// Records the links that the replica still owns. Returns true on a violation: the same leader moved several links
    /// without a pause.
    fn moved_too_fast(&mut self, now: SimTime, links: BTreeSet<NodePubkey>, leader: LeaderAndTerm) -> bool {
        let given = self.links.difference(&links).count();
        self.links = links;
        if self.under.0 != leader {
            self.under = (leader, now);
        }
        let leader = leader.filter(|_| now.since(self.under.1) >= LEADER_CHANGE_GRACE);
        if given == 0 {
            return false;
        }
        let before = self.given.replace((now, leader));
        let soon = before.is_some_and(|(at, who)| who == leader && now.since(at) < PAUSE);
        leader.is_some() && (given > 1 || soon)
    }
}

impl GracefulShutdown {
    /// Starts the graceful shutdown of the replica with the most links, or of all replicas.
    pub(super) fn begin(
        &mut self,
        env: &Environment,
        replacing: &ReplacementQueue,
        target: FaultTarget,
    ) -> bool {
        if !self.0.is_empty() || env.leader().is_none() || replacing.finished().is_err() {
            return false;
        }
        let runs = |at: &usize| env.hosts[*at].replica().is_some() && !env.hosts[*at].is_paused();
        let links = |at: usize| links_of(env, env.hosts[at].id());
        let running = (0..env.hosts.len()).filter(runs);
        let leaving: Vec<usize> = match target {
            FaultTarget::One => running.max_by_key(|at| links(*at).len()).into_iter().collect(),
            _ => running.collect(),
        };
        for at in leaving {
            let (id, links) = (env.hosts[at].id(), links(at));
            env.log_replica(at, format_args!("begins graceful shutdown with {} links", links.len()));
            env.coverage.met_if(Condition::LeftWithLinks, links.len() > 1);
            env.hosts[at].leave();
            self.0.push(StoppingReplica { at, id, links, given: None, under: (None, env.now) });
        }
        !self.0.is_empty()
    }

    /// Checks the link transfers of the replicas that are shutting down, and ends each process when they are done.
    pub(super) fn advance(&mut self, supervisor: &mut Supervisor<'_>, replacing: &ReplacementQueue) {
        for leaver in std::mem::take(&mut self.0) {
            self.advance_one(leaver, supervisor, replacing);
        }
    }

    fn advance_one(
        &mut self,
        mut leaver: StoppingReplica,
        supervisor: &mut Supervisor<'_>,
        replacing: &ReplacementQueue,
    ) {
        // The shutdown may also transfer leadership.
        supervisor.stability.record_disturbance(supervisor.env.now);
        let host = &supervisor.env.hosts[leaver.at];
        if !host.is_up() || host.id() != leaver.id {
            return;
        }
        let (links, leader) = (links_of(supervisor.env, leaver.id), supervisor.env.leader_and_term());
        let health = ClusterHealth { env: supervisor.env, checker: supervisor.checker, replacing };
        // A replica that appears unreachable legitimately loses all its links at once.
        if leaver.moved_too_fast(supervisor.env.now, links, leader) && health.all_seem_up() {
            let text = format!("replica {} lost several links at once during graceful shutdown", leaver.id);
            supervisor.env.violated(text);
        }
        if supervisor.env.hosts[leaver.at].has_left() {
            supervisor.env.coverage.met(Condition::Left);
            supervisor.end_process(leaver.at, CrashKind::Killed);
            return supervisor.faults.restart_later(supervisor.env.now, leaver.at);
        }
        self.0.push(leaver);
    }

    /// Kills the replicas that are shutting down, without waiting for their transfers.
    pub(super) fn abort(&mut self, supervisor: &mut Supervisor<'_>) {
        for leaver in std::mem::take(&mut self.0) {
            if supervisor.env.hosts[leaver.at].is_up() {
                supervisor.end_process(leaver.at, CrashKind::Killed);
            }
        }
    }
}

/// Returns the front nodes whose links this replica owns.
fn links_of(env: &Environment, id: ReplicaId) -> BTreeSet<NodePubkey> {
    let Some(ahead) = env.ahead() else { return BTreeSet::new() };
    ahead.read(|state| {
        let own = state.cluster.front_nodes().filter(|front| front.assigned == Some(id));
        own.map(|front| front.node).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_transfers_without_a_pause_are_reported() {
        let links = |numbers: &[u8]| numbers.iter().map(|number| NodePubkey([*number; 33])).collect();
        let leaver = |under| StoppingReplica { at: 0, id: 1, links: links(&[1, 2, 3]), given: None, under };
        let (one, other) = (Some((2, 7)), Some((2, 8)));
        let pause = u64::try_from(PAUSE.as_millis()).unwrap();
        for (left, next, wrong) in [
            ((100, &[2, 3][..], one), (100 + pause, &[3][..], one), false),
            ((100, &[2, 3][..], one), (99 + pause, &[3][..], one), true),
            ((100, &[2, 3][..], one), (99 + pause, &[2, 3][..], one), false),
            ((100, &[1, 2, 3][..], one), (200, &[3][..], one), true),
            // A new leader does not know about the previous transfer, and transfers without a leader are not checked.
            ((100, &[2, 3][..], one), (110, &[3][..], other), false),
            ((100, &[2, 3][..], None), (110, &[3][..], None), false),
        ] {
            for (since, wrong) in [(0, wrong), (1_000, false)] {
                let mut leaver = leaver((one, SimTime::from_ms(since)));
                let mut keeps = |(ms, numbers, leader)| {
                    leaver.moved_too_fast(SimTime::from_ms(1_000 + ms), links(numbers), leader)
                };
                assert!(!keeps(left), "{left:?}");
                assert_eq!(keeps(next), wrong, "{left:?} {next:?}, leader since {since}");
            }
        }
    }
}
