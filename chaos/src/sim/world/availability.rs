//! Tracks when each front node was available, and runs the check in [`crate::check::availability`].

use super::{environment::Environment, health::works};
use crate::check::availability::{AvailabilityCounts, AvailabilityIntervals, judge};
use crate::ledger::{LndView, PaymentRecord};
use crate::sim::host::{HostClock, HostId};
use crate::sim::time::SimTime;
use mux_raft::types::NodePubkey;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time limit for the cluster to acquire an available node's stream, with the default timers. It allows for an
/// election, and for the leader to first assign the link to replicas that cannot take it (at most one per second).
/// A network that stalls gets its slowest round trip in addition. `takeovers` checks the stricter limit for a healthy cluster.
const TAKEN_WITHIN: Duration = Duration::from_secs(5);

/// The availability history of the front nodes.
#[derive(Debug, Default)]
pub(super) struct AvailabilityTracker {
    open: BTreeMap<NodePubkey, AvailabilityIntervals>,
    /// For each node, the time until which it may still consider a disconnected interceptor client to be connected.
    deaf_until: BTreeMap<NodePubkey, SimTime>,
    /// The healthy, mutually reachable majority of replicas at the previous check.
    worked: Vec<HostId>,
    counts: AvailabilityCounts,
}

impl AvailabilityTracker {
    /// Marks a node as unavailable until `until`, because it will not notice earlier that its clients are disconnected.
    pub(super) fn mark_unavailable_until(&mut self, node: NodePubkey, until: SimTime) {
        let known = self.deaf_until.entry(node).or_insert(until);
        *known = (*known).max(until);
    }

    /// Returns whether a node was available for the whole interval, in Unix milliseconds.
    pub(super) fn was_available(&self, node: &NodePubkey, from_ms: u64, to_ms: u64) -> bool {
        self.open.get(node).is_some_and(|intervals| intervals.cover(from_ms, to_ms))
    }

    pub(super) fn into_counts(self) -> AvailabilityCounts {
        self.counts
    }

    pub(super) fn sample(&mut self, env: &Environment, majority: &[HostId]) {
        // If a replica dropped out of the working majority, count all nodes as unavailable for this sample. That
        // restarts the time limit for taking over their streams.
        let lost_one = self.worked.iter().any(|host| !majority.contains(host));
        self.worked = majority.to_vec();
        let unix_ms = HostClock::wall_at(env.now);
        for lnd in &env.lnds {
            let node = lnd.node();
            let hears = |replica: &HostId| {
                let lnd = lnd.host_id();
                env.network.passes(*replica, lnd) && env.network.passes(lnd, *replica)
            };
            let deaf = self.deaf_until.get(&node).is_some_and(|until| env.now < *until);
            let is_open = !deaf && !lost_one && majority.iter().any(hears) && works(lnd);
            self.open.entry(node).or_default().look(unix_ms, is_open);
        }
    }

    /// Checks all payments after they have resolved. Each unexcused failure is a violation.
    pub(super) fn check(&mut self, env: &Environment, payments: &[PaymentRecord], lnds: &[LndView]) {
        let within_ms = u64::try_from((TAKEN_WITHIN * env.swarm.pace).as_millis()).unwrap_or(u64::MAX);
        // Random delays beyond the election timeout cost the leader its quorum without any fault.
        let network = &env.swarm.network;
        let stalls = env.network.can_take(env.swarm.timing().election_min);
        let within_ms = within_ms + if stalls { 2 * network.slow_ms.end() } else { 0 };
        let judged = judge(payments, lnds, &self.open, within_ms);
        env.report(judged.unexcused);
        self.counts = judged.counts;
    }
}
