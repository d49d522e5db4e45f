//! Tracks the owners and phases of links.

use super::World;
use super::replica_host::{ReplicaHost, RunningReplica};
use crate::sim::coverage::Condition;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd::link::LinkPhase;
use std::collections::BTreeMap;

/// The last observed owner of each node's link.
#[derive(Debug, Default)]
pub(super) struct LinkOwners(BTreeMap<NodePubkey, ReplicaId>);

impl World {
    /// Returns the index of the last observed owner of this node's link.
    pub(super) fn owner_of(&self, node: NodePubkey) -> Option<usize> {
        let owner = self.owners.0.get(&node)?;
        self.hosts.iter().position(|host| host.id() == *owner)
    }

    /// Returns the replica with the highest applied index.
    pub(super) fn ahead(&self) -> Option<&RunningReplica> {
        let running = self.hosts.iter().filter_map(ReplicaHost::replica);
        running.max_by_key(|seen| seen.read(|state| state.applied().index))
    }

    /// Updates the link owners, and records coverage for moved and degraded links.
    pub(super) fn look_at_links(&mut self) {
        for host in &self.hosts {
            let Some(seen) = host.replica() else { continue };
            let degraded = seen.links.status().iter().any(|link| link.phase == LinkPhase::Degraded);
            self.coverage.met_if(Condition::LinkDegraded, degraded);
        }
        let Some(ahead) = self.ahead() else { return };
        let owners = &self.owners.0;
        let moved: Vec<(NodePubkey, ReplicaId, bool)> = ahead.read(|state| {
            let assigned = state.front_nodes().filter_map(|front| Some((front.node, front.assigned?)));
            let new = assigned.filter(|(node, owner)| owners.get(node) != Some(owner));
            new.map(|(node, owner)| (node, owner, state.htlcs_of(&node).next().is_some())).collect()
        });
        for (node, owner, in_flight) in moved {
            let before = self.owners.0.insert(node, owner);
            self.log(format_args!("the link of {} is now owned by replica {owner}", node.short()));
            if before.is_some() && in_flight {
                self.coverage.met(Condition::LinkMoved);
            }
        }
    }
}
