//! Adding, disabling and removing front nodes at run time. Requires feature level 2.
//!
//! A disabled node keeps its link, so its held HTLCs and payments to existing invoices still complete. A removed node
//! keeps its record, so that its virtual scids are never reused, its HTLCs expire by the other nodes' heights, and its
//! session numbers continue if it is added again. From feature level 3 on, removing a node fails the undecided sets
//! that have an HTLC there. Decided sets wait for an operator to resolve them.

use super::apply::ApplyEffects;
use super::channels::HoldCarriers;
use super::command::{ACCESS_BYTES_MAX, RequestId};
use super::links::unknown;
use super::model::{
    FrontNode, FrontNodeAccess, FrontNodeExtra, FrontNodeMode, FrontNodePolicy, SESSION_FRESH_MS,
};
use super::receiving::channel_share::ChannelSlots;
use super::reply::{Reply, invalid};
use super::state::StateSinceLevel1;
use crate::types::{LogTimeMs, NodePubkey};
use std::collections::{BTreeMap, VecDeque};

/// Changes front nodes, their links and their channels. It has no access to invoices or HTLCs.
pub(super) struct FrontNodeHandler<'a> {
    pub(super) level: u16,
    pub(super) time_ms: LogTimeMs,
    pub(super) term: u64,
    pub(super) all: &'a mut BTreeMap<NodePubkey, FrontNode>,
    pub(super) extra: &'a mut BTreeMap<NodePubkey, FrontNodeExtra>,
    pub(super) former_streams: &'a mut BTreeMap<NodePubkey, VecDeque<RequestId>>,
    pub(super) holds: &'a mut HoldCarriers,
    pub(super) slots: &'a mut ChannelSlots,
    pub(super) step: &'a mut ApplyEffects,
}

/// The front nodes at one log time and Raft term.
#[derive(Clone, Copy)]
pub(super) struct FrontNodeView<'a> {
    pub(super) all: &'a BTreeMap<NodePubkey, FrontNode>,
    pub(super) extra: &'a BTreeMap<NodePubkey, FrontNodeExtra>,
    pub(super) time_ms: LogTimeMs,
    pub(super) term: u64,
}

impl<'a> FrontNodeView<'a> {
    pub(super) fn of(core: &'a StateSinceLevel1, extra: &'a BTreeMap<NodePubkey, FrontNodeExtra>) -> Self {
        Self { all: &core.front_nodes, extra, time_ms: core.time_ms, term: core.applied.term }
    }

    pub(super) fn front_node_mode(&self, node: &NodePubkey) -> FrontNodeMode {
        self.extra.get(node).map_or(FrontNodeMode::Active, |extra| extra.mode)
    }

    /// Returns whether the link owner confirmed the node's interceptor stream recently and in the current Raft term.
    pub(super) fn is_session_live(&self, front: &FrontNode) -> bool {
        front.session.as_ref().is_some_and(|session| {
            let heard = self.time_ms.saturating_sub(session.heard_at_ms) <= SESSION_FRESH_MS;
            heard && session.confirmed_term == self.term
        })
    }

    pub(super) fn front_node(self, node: &NodePubkey) -> Option<&'a FrontNode> {
        self.all.get(node).filter(|_| self.front_node_mode(node) != FrontNodeMode::Removed)
    }

    pub(super) fn front_nodes(self) -> impl Iterator<Item = &'a FrontNode> {
        self.all.values().filter(move |front| self.front_node_mode(&front.node) != FrontNodeMode::Removed)
    }
}

impl FrontNodeHandler<'_> {
    pub(super) fn nodes(&self) -> FrontNodeView<'_> {
        FrontNodeView { all: self.all, extra: self.extra, time_ms: self.time_ms, term: self.term }
    }

    pub(super) fn put_front_node_access(
        &mut self,
        node: NodePubkey,
        (alias, policy): (&str, FrontNodePolicy),
        access: &FrontNodeAccess,
    ) -> Reply {
        if let Some(why) = unusable(access) {
            return invalid(why);
        }
        if self.nodes().front_nodes().any(|other| other.alias == alias && other.node != node) {
            return invalid(format!("another front node is called {alias:?}"));
        }
        let reply = self.register_front_node(node, alias, policy);
        if reply == Reply::Done {
            let extra = self.extra.entry(node).or_default();
            extra.access = Some(access.clone());
            if extra.mode == FrontNodeMode::Removed {
                extra.mode = FrontNodeMode::Active;
            }
        }
        reply
    }

    pub(super) fn set_front_node_disabled(&mut self, node: NodePubkey, disabled: bool) -> Reply {
        if self.nodes().front_node(&node).is_none() {
            return unknown(node);
        }
        let mode = if disabled { FrontNodeMode::Disabled } else { FrontNodeMode::Active };
        self.extra.entry(node).or_default().mode = mode;
        self.step.nodes.insert(node);
        Reply::Done
    }
}

fn unusable(access: &FrontNodeAccess) -> Option<&'static str> {
    let endpoints = access
        .endpoints
        .iter()
        .map(|endpoint| endpoint.address.len().saturating_add(endpoint.tls_cert.len()));
    let bytes =
        endpoints.fold(access.macaroon.len().saturating_add(access.zone.len()), usize::saturating_add);
    if access.endpoints.is_empty() {
        return Some("a front node needs an endpoint");
    }
    if access.endpoints.iter().any(|endpoint| endpoint.address.is_empty() || endpoint.tls_cert.is_empty()) {
        return Some("an endpoint needs an address and a certificate");
    }
    if access.macaroon.is_empty() {
        return Some("a front node needs a macaroon's path");
    }
    (bytes > ACCESS_BYTES_MAX)
        .then_some("addresses and certificates together are too long for one entry (6000 bytes)")
}
