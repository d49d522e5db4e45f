//! Adding, disabling and removing front nodes at run time. Requires feature level 2.
//!
//! A disabled node keeps its link, so its held HTLCs and payments to existing invoices still complete. A removed node
//! keeps its record, so that its virtual scids are never reused, its HTLCs expire by the other nodes' heights, and its
//! session numbers continue if it is added again. From feature level 3 on, removing a node fails the undecided sets
//! that have an HTLC there. Decided sets wait for an operator to resolve them.

use super::links::unknown;
use super::{Cluster, ClusterHandler};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{FrontNode, FrontNodeAccess, FrontNodeMode, FrontNodePolicy};
use crate::types::NodePubkey;

impl ClusterHandler<'_> {
    pub(super) fn put_front_node_access(
        &mut self,
        node: NodePubkey,
        alias: &str,
        policy: FrontNodePolicy,
        access: &FrontNodeAccess,
    ) -> Reply {
        if let Some(why) = unusable(access) {
            return invalid(why);
        }
        if self.cluster.front_nodes().any(|other| other.alias == alias && other.node != node) {
            return invalid(Reason::AliasTaken(alias.to_owned()));
        }
        let reply = self.register_front_node(node, alias, policy);
        if reply == Reply::Done {
            let extra = self.cluster.extra.entry(node).or_default();
            extra.access = Some(access.clone());
            if extra.mode == FrontNodeMode::Removed {
                extra.mode = FrontNodeMode::Active;
            }
        }
        reply
    }

    pub(crate) fn set_front_node_disabled(&mut self, node: NodePubkey, disabled: bool) -> Reply {
        if self.cluster.front_node(&node).is_none() {
            return unknown(node);
        }
        let mode = if disabled { FrontNodeMode::Disabled } else { FrontNodeMode::Active };
        self.cluster.extra.entry(node).or_default().mode = mode;
        self.step.nodes.insert(node);
        Reply::Done
    }
}

fn unusable(access: &FrontNodeAccess) -> Option<Reason> {
    let endpoints = access
        .endpoints
        .iter()
        .map(|endpoint| endpoint.address.len().saturating_add(endpoint.tls_cert.len()));
    let bytes =
        endpoints.fold(access.macaroon.len().saturating_add(access.zone.len()), usize::saturating_add);
    if access.endpoints.is_empty() {
        return Some(Reason::NoEndpoint);
    }
    if access.endpoints.iter().any(|endpoint| endpoint.address.is_empty() || endpoint.tls_cert.is_empty()) {
        return Some(Reason::EndpointIncomplete);
    }
    if access.macaroon.is_empty() {
        return Some(Reason::NoMacaroonPath);
    }
    (bytes > ACCESS_BYTES_MAX).then_some(Reason::AccessTooLong)
}

/// The maximum size of a [`FrontNodeAccess`] in bytes. Keeps an entry below the log store's 7 KB
/// limit.
pub const ACCESS_BYTES_MAX: usize = 6_000;

impl Cluster {
    /// Returns a front node, unless it was removed.
    #[must_use]
    pub fn front_node(&self, node: &NodePubkey) -> Option<&FrontNode> {
        self.front_nodes.get(node).filter(|_| self.front_node_mode(node) != FrontNodeMode::Removed)
    }

    /// Returns all front nodes that were not removed.
    pub fn front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.all_front_nodes().filter(|front| self.front_node_mode(&front.node) != FrontNodeMode::Removed)
    }

    /// Returns all front nodes, including removed ones, which may still have HTLCs.
    pub fn all_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.front_nodes.values()
    }

    /// Returns whether a front node is active, disabled or removed.
    #[must_use]
    pub fn front_node_mode(&self, node: &NodePubkey) -> FrontNodeMode {
        self.extra.get(node).map_or(FrontNodeMode::Active, |extra| extra.mode)
    }

    /// Returns a front node's connection settings, if they are in the replicated state and the node was not removed.
    #[must_use]
    pub fn front_node_access(&self, node: &NodePubkey) -> Option<&FrontNodeAccess> {
        self.extra.get(node).and_then(|extra| extra.access.as_ref())
    }

    /// Returns the front nodes that are neither disabled nor removed.
    pub fn active_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.front_nodes().filter(|front| self.front_node_mode(&front.node) == FrontNodeMode::Active)
    }
}
