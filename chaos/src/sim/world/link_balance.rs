//! Checks that links stay evenly spread over the replicas, so that losing one replica affects few links.

use super::{environment::LeaderAndTerm, health::ClusterHealth, replica_host::ReplicaHost};
use crate::sim::time::SimTime;
use mux_raft::machine::State;
use mux_raft::types::{NodePubkey, ReplicaId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The simulation's `AssignConfig::balance_after`. A run is hardly longer than the default of two minutes.
pub(super) const BALANCE_AFTER: Duration = Duration::from_secs(5);

/// The time limit for the next link move while the cluster is healthy and unbalanced. A link moves at most once in 10
/// s, and a newly started replica gets none until it has reported which LND nodes it can reach.
const EVENED_WITHIN: Duration = Duration::from_secs(18);

/// The owner of each link, or `None` if it is unassigned.
type LinkAssignment = BTreeMap<NodePubkey, Option<ReplicaId>>;

/// The current imbalance, if any: its start time, the leader and term, and the link assignment.
#[derive(Debug, Default)]
pub(super) struct LinkImbalance(Option<(SimTime, (ReplicaId, u64), LinkAssignment)>);

impl LinkImbalance {
    /// Updates the imbalance and returns its start time if it has lasted too long. `leader` is `None` unless the leader
    /// is able to rebalance.
    fn update(
        &mut self,
        now: SimTime,
        leader: LeaderAndTerm,
        replicas: &[ReplicaId],
        owners: LinkAssignment,
    ) -> Option<SimTime> {
        let before = self.0.take();
        let leader = leader.filter(|_| is_uneven(replicas, &owners))?;
        let same = before.filter(|(_, who, which)| *who == leader && *which == owners);
        let since = same.map_or(now, |(since, ..)| since);
        self.0 = Some((since, leader, owners));
        (now.since(since) > EVENED_WITHIN).then_some(since)
    }

    pub(super) fn check(&mut self, health: &ClusterHealth<'_>) {
        let leader = health.env.leader_and_term().filter(|_| health.all_seem_up());
        let owners =
            |state: &State| state.cluster.front_nodes().map(|front| (front.node, front.assigned)).collect();
        let owners = health.env.ahead().map(|ahead| ahead.read(owners)).unwrap_or_default();
        let replicas: Vec<ReplicaId> = health.env.hosts.iter().map(ReplicaHost::id).collect();
        if let Some(since) = self.update(health.env.now, leader, &replicas, owners) {
            let text =
                format!("links have been unbalanced by two or more since {since} in a healthy cluster");
            health.env.violated(text);
        }
    }
}

/// Returns whether one replica has at least two more links than another.
fn is_uneven(replicas: &[ReplicaId], owners: &LinkAssignment) -> bool {
    let links = |id: &ReplicaId| owners.values().filter(|owner| **owner == Some(*id)).count();
    let counts = || replicas.iter().map(links);
    counts().max().unwrap_or(0) > counts().min().unwrap_or(0) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners(of: [ReplicaId; 3]) -> LinkAssignment {
        (1..).zip(of).map(|(number, id)| (NodePubkey([number; 33]), Some(id))).collect()
    }

    #[test]
    fn a_lasting_imbalance_under_one_leader_is_reported() {
        let at = |seconds: u64| SimTime::from_ms(seconds * 1_000);
        let (one, other) = (Some((2, 7)), Some((3, 8)));
        let mut spread = LinkImbalance::default();
        let mut look = |seconds, leader, of| spread.update(at(seconds), leader, &[1, 2, 3], owners(of));
        assert_eq!(look(10, one, [1, 1, 2]), None);
        assert_eq!(look(28, one, [1, 1, 2]), None);
        assert_eq!(look(29, one, [1, 1, 2]), Some(at(10)));
        assert_eq!(look(30, other, [1, 1, 2]), None, "a new leader restarts the timer");
        assert_eq!(look(50, other, [1, 3, 3]), None, "a link move restarts the timer");
        assert_eq!(look(60, None, [1, 3, 3]), None);
        assert_eq!(look(70, other, [1, 3, 3]), None, "an unhealthy period restarts the timer");
        assert_eq!(look(71, other, [1, 2, 3]), None);
        assert_eq!(look(99, other, [1, 2, 3]), None, "the links are balanced");
    }
}
