//! The definitions of a healthy cluster, in which the checks of timing apply.

use super::replica_host::ReplicaHost;
use super::{environment::Environment, invariants::InvariantChecker, member_replacement::ReplacementQueue};
use crate::sim::{host::HostId, lnd::LndHost};
use mux_proto::lndsim::v1::{ChannelEntry, GetStateResponse, Power, Stage};
use std::time::Duration;

/// The message delay above which a replica may be considered down and lose its links: `AssignConfig::gone_after` minus
/// the normal delay.
const SEEMS_GONE_AFTER: Duration = Duration::from_millis(450);

/// A read-only view of the hosts and of the cluster's membership.
pub(super) struct ClusterHealth<'a> {
    pub(super) env: &'a Environment,
    pub(super) checker: &'a InvariantChecker,
    pub(super) replacing: &'a ReplacementQueue,
}

impl ClusterHealth<'_> {
    /// Returns a majority of healthy replicas that can reach each other, or no replicas if there is none.
    pub(super) fn working_majority(&self) -> Vec<HostId> {
        let well = |(at, host): &(usize, &ReplicaHost)| {
            host.is_running() && host.disk().is_well(&self.env.swarm.disk) && self.checker.may_vote(*at)
        };
        let well: Vec<HostId> =
            self.env.hosts.iter().enumerate().filter(well).map(|(_, host)| host.host_id()).collect();
        let changes = self.replacing.finished().is_err();
        let around = |first: &HostId| {
            let mut group = vec![*first];
            for host in &well {
                if host != first && group.iter().all(|other| self.are_connected(*host, *other)) {
                    group.push(*host);
                }
            }
            group
        };
        let majority = |group: &Vec<HostId>| !changes && group.len() * 2 > self.env.hosts.len();
        well.iter().map(around).find(majority).unwrap_or_default()
    }

    fn are_connected(&self, one: HostId, other: HostId) -> bool {
        self.env.network.is_usual(one, other) && self.env.network.is_usual(other, one)
    }

    /// Returns whether the cluster is healthy and no random delay can make a replica appear down.
    pub(super) fn all_seem_up(&self) -> bool {
        // A replica counts as silent if a heartbeat and a probe are each delayed in both directions.
        let seems_gone_after = SEEMS_GONE_AFTER.min(self.env.swarm.timing().election_min / 2);
        !self.env.network.can_take(seems_gone_after) && self.is_healthy(None)
    }

    /// Returns whether all LND nodes work, and all replicas except `dead` are healthy and can reach each other and the
    /// nodes.
    pub(super) fn is_healthy(&self, dead: Option<HostId>) -> bool {
        let others: Vec<&ReplicaHost> =
            self.env.hosts.iter().filter(|host| Some(host.host_id()) != dead).collect();
        let runs = |host: &&ReplicaHost| host.is_running() && host.disk().is_well(&self.env.swarm.disk);
        let hosts = || others.iter().map(|host| host.host_id());
        let hear = |one, other| self.env.network.passes(one, other) && self.env.network.passes(other, one);
        others.iter().all(runs)
            && self.replacing.finished().is_ok()
            && self.checker.all_may_vote()
            && hosts().all(|one| hosts().all(|other| one == other || self.are_connected(one, other)))
            && self.env.lnds.iter().all(|lnd| works(lnd) && hosts().all(|host| hear(host, lnd.host_id())))
    }
}

/// Returns whether a node and its proxy are running, and the node passes responses on to its peers.
pub(super) fn works(lnd: &LndHost) -> bool {
    let passes_on =
        |channel: &ChannelEntry| matches!(channel.stage_limit(), Stage::Final | Stage::Unspecified);
    let fine = |state: GetStateResponse| {
        state.power() == Power::ServerActive && state.channels.iter().all(passes_on)
    };
    !lnd.is_paused() && !lnd.has_stopped_proxy() && lnd.running().is_some_and(|node| fine(node.state()))
}
