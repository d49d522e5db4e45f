//! Tracks when each front node was available, and runs the check in [`crate::check::availability`].

use super::World;
use super::replica_host::ReplicaHost;
use crate::check::availability::{AvailabilityCounts, AvailabilityIntervals, judge};
use crate::ledger::{LndView, PaymentRecord};
use crate::sim::host::{HostClock, HostId};
use crate::sim::lnd::LndHost;
use crate::sim::time::SimTime;
use mux_proto::lndsim::v1::{ChannelEntry, GetStateResponse, Power, Stage};
use mux_raft::types::NodePubkey;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time limit for the cluster to acquire an available node's stream, with the default timers. It allows for an
/// election, and for the leader to first assign the link to replicas that cannot take it (at most one per second).
/// `takeovers` checks the stricter limit for a healthy cluster.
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
}

impl World {
    pub(super) fn sample_availability(&mut self) {
        let majority = self.working_majority();
        self.check_leader_stability(&majority);
        // If a replica dropped out of the working majority, count all nodes as unavailable for this sample. That
        // restarts the time limit for taking over their streams.
        let lost_one = self.ways.worked.iter().any(|host| !majority.contains(host));
        self.ways.worked.clone_from(&majority);
        let unix_ms = HostClock::wall_at(self.now);
        for lnd in &self.lnds {
            let node = lnd.node();
            let hears = |replica: &HostId| {
                let lnd = lnd.host_id();
                self.network.passes(*replica, lnd) && self.network.passes(lnd, *replica)
            };
            let deaf = self.ways.deaf_until.get(&node).is_some_and(|until| self.now < *until);
            let is_open = !deaf && !lost_one && majority.iter().any(hears) && works(lnd);
            self.ways.open.entry(node).or_default().look(unix_ms, is_open);
        }
    }

    /// Returns a majority of healthy replicas that can reach each other, or no replicas if there is none.
    fn working_majority(&self) -> Vec<HostId> {
        let well = |(at, host): &(usize, &ReplicaHost)| {
            let runs = host.is_up() && !host.is_paused() && host.disk().is_well(&self.swarm.disk);
            runs && self.checker.may_vote(*at)
        };
        let well: Vec<HostId> =
            self.hosts.iter().enumerate().filter(well).map(|(_, host)| host.host_id()).collect();
        let changes = self.replacing.finished().is_err();
        let hear = |one: HostId, other: HostId| {
            self.network.is_usual(one, other) && self.network.is_usual(other, one)
        };
        let around = |first: &HostId| {
            let mut group = vec![*first];
            for host in &well {
                if host != first && group.iter().all(|other| hear(*host, *other)) {
                    group.push(*host);
                }
            }
            group
        };
        let majority = |group: &Vec<HostId>| !changes && group.len() * 2 > self.hosts.len();
        well.iter().map(around).find(majority).unwrap_or_default()
    }

    /// Checks all payments after they have resolved. Each unexcused failure is a violation.
    pub(super) fn check_availability(&mut self, payments: &[PaymentRecord], lnds: &[LndView]) {
        let within_ms = u64::try_from((TAKEN_WITHIN * self.swarm.pace).as_millis()).unwrap_or(u64::MAX);
        let judged = judge(payments, lnds, &self.ways.open, within_ms);
        judged.unexcused.into_iter().for_each(|text| self.checker.violated(self.now, text));
        self.ways.counts = judged.counts;
    }
}

/// Returns whether a node is running and passes responses on to its peers.
pub(super) fn works(lnd: &LndHost) -> bool {
    let passes_on =
        |channel: &ChannelEntry| matches!(channel.stage_limit(), Stage::Final | Stage::Unspecified);
    let fine = |state: GetStateResponse| {
        state.power() == Power::ServerActive && state.channels.iter().all(passes_on)
    };
    !lnd.is_paused() && lnd.running().is_some_and(|node| fine(node.state()))
}
