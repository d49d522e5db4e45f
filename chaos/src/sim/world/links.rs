//! Tracks the owners and phases of links.

use super::environment::Environment;
use crate::sim::coverage::Condition;
use mux_raft::types::{NodePubkey, ReplicaId};
use muxd_replica::link::LinkPhase;
use std::collections::BTreeMap;

/// The last observed owner of each node's link.
#[derive(Debug, Default)]
pub(super) struct LinkOwners(BTreeMap<NodePubkey, ReplicaId>);

impl LinkOwners {
    /// Returns the index of the last observed owner of this node's link.
    pub(super) fn owner_of(&self, env: &Environment, node: NodePubkey) -> Option<usize> {
        let owner = self.0.get(&node)?;
        env.hosts.iter().position(|host| host.id() == *owner)
    }

    /// Updates the link owners, and records coverage for moved and degraded links.
    pub(super) fn update(&mut self, env: &Environment) {
        for host in &env.hosts {
            let Some(seen) = host.replica() else { continue };
            let degraded = seen.links.status().iter().any(|link| link.phase == LinkPhase::Degraded);
            env.coverage.met_if(Condition::LinkDegraded, degraded);
        }
        let Some(ahead) = env.ahead() else { return };
        let owners = &self.0;
        let moved: Vec<(NodePubkey, ReplicaId, bool)> = ahead.read(|state| {
            let assigned =
                state.cluster.front_nodes().filter_map(|front| Some((front.node, front.assigned?)));
            let new = assigned.filter(|(node, owner)| owners.get(node) != Some(owner));
            new.map(|(node, owner)| (node, owner, state.receiving.htlcs_of(&node).next().is_some())).collect()
        });
        for (node, owner, in_flight) in moved {
            let before = self.0.insert(node, owner);
            env.log(format_args!("the link of {} is now owned by replica {owner}", node.short()));
            if before.is_some() && in_flight {
                env.coverage.met(Condition::LinkMoved);
            }
        }
    }
}
