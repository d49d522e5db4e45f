//! Adding, disabling and removing front nodes at run time. Requires feature level 2.
//!
//! A disabled node keeps its link, so its held HTLCs and payments to existing invoices still complete. A removed node
//! keeps its record, so that its virtual scids are never reused, its HTLCs expire by the other nodes' heights, and its
//! session numbers continue if it is added again. From feature level 3 on, removing a node fails the undecided sets
//! that have an HTLC there. Decided sets wait for an operator to resolve them.

use super::apply::ApplyEffects;
use super::command::ACCESS_BYTES_MAX;
use super::level;
use super::links::unknown;
use super::model::{FrontNodeAccess, FrontNodeExtra, FrontNodeMode, FrontNodePolicy, TemporaryCause};
use super::receiving::sets::SetFailure;
use super::reply::{Reply, invalid};
use super::state::State;
use crate::types::{CircuitKey, NodePubkey, PaymentHash};

impl State {
    /// Returns whether a front node is active, disabled or removed.
    #[must_use]
    pub fn front_node_mode(&self, node: &NodePubkey) -> FrontNodeMode {
        self.extended.front_nodes.get(node).map_or(FrontNodeMode::Active, |extra| extra.mode)
    }

    /// Returns a front node's connection settings, if they are in the replicated state and the node was not removed.
    #[must_use]
    pub fn front_node_access(&self, node: &NodePubkey) -> Option<&FrontNodeAccess> {
        self.extended.front_nodes.get(node).and_then(|extra| extra.access.as_ref())
    }

    pub(super) fn put_front_node_access(
        &mut self,
        step: &mut ApplyEffects,
        node: NodePubkey,
        (alias, policy): (&str, FrontNodePolicy),
        access: &FrontNodeAccess,
    ) -> Reply {
        if let Some(why) = unusable(access) {
            return invalid(why);
        }
        if self.front_nodes().any(|other| other.alias == alias && other.node != node) {
            return invalid(format!("another front node is called {alias:?}"));
        }
        let reply = self.register_front_node(step, node, alias, policy);
        if reply == Reply::Done {
            let extra = self.extended.front_nodes.entry(node).or_default();
            extra.access = Some(access.clone());
            if extra.mode == FrontNodeMode::Removed {
                extra.mode = FrontNodeMode::Active;
            }
        }
        reply
    }

    pub(super) fn set_front_node_disabled(
        &mut self,
        step: &mut ApplyEffects,
        node: NodePubkey,
        disabled: bool,
    ) -> Reply {
        if self.front_node(&node).is_none() {
            return unknown(node);
        }
        let mode = if disabled { FrontNodeMode::Disabled } else { FrontNodeMode::Active };
        self.extended.front_nodes.entry(node).or_default().mode = mode;
        step.nodes.insert(node);
        Reply::Done
    }

    pub(super) fn remove_front_node(
        &mut self,
        step: &mut ApplyEffects,
        node: NodePubkey,
        force: bool,
    ) -> Reply {
        if self.front_node(&node).is_none() {
            return unknown(node);
        }
        let paying = self.open_attempts_at(&node);
        if paying > 0 {
            return invalid(format!(
                "front node {node} has {paying} outgoing payments in flight: disable it and wait until they end, or \
                 resolve them"
            ));
        }
        let unresolved = self.unresolved_htlcs(&node).count();
        if unresolved > 0 && !force {
            return invalid(format!(
                "front node {node} has {unresolved} HTLCs whose end is not known: disable it and wait until there are \
                 none, or use force, which gives up what they carry"
            ));
        }
        let Some(front) = self.core.front_nodes.get_mut(&node) else { return unknown(node) };
        front.session = None;
        front.assigned = None;
        // A removed node's tip is no longer updated, so exclude it from the height calculations.
        if let Some(tip) = &mut front.tip {
            tip.synced = false;
        }
        self.extended.front_nodes.insert(node, FrontNodeExtra { mode: FrontNodeMode::Removed, access: None });
        self.exclusive_nodes.remove(&node);
        step.nodes.insert(node);
        if self.feature_level() >= level::REMOVAL_FAILS_SETS {
            self.fail_sets_at_removed(step);
        }
        Reply::Done
    }

    /// Fails the undecided sets that have an HTLC at a removed front node. That HTLC is never replayed, so these sets
    /// can never meet the settlement preconditions. Runs in the entry that removes the node, so that no other HTLC can
    /// join first. A set that is in doubt after a restore is kept until LND has reported the outcome of its other
    /// HTLCs. An accepted hold invoice keeps its set, and the unreachable HTLCs become UNCONFIRMED.
    pub(super) fn fail_sets_at_removed(&mut self, step: &mut ApplyEffects) {
        for hash in self.index.sets.clone() {
            for total_msat in self.totals_of(&hash) {
                if !self.select_set(&hash, total_msat) {
                    continue;
                }
                let unreachable = self.parts_at_removed(&hash);
                if self.is_committed(&hash) {
                    self.mark_unconfirmed(step, unreachable);
                } else if !unreachable.is_empty() && !self.is_set_in_doubt(&hash) {
                    self.fail_set(step, hash, SetFailure::Temporary(TemporaryCause::FrontNodeRemoved));
                }
            }
        }
    }

    fn parts_at_removed(&self, hash: &PaymentHash) -> Vec<CircuitKey> {
        let set = self.invoice(hash).and_then(|invoice| invoice.set.as_ref());
        let parts = set.into_iter().flat_map(|set| &set.parts).copied();
        parts.filter(|key| self.front_node_mode(&key.node) == FrontNodeMode::Removed).collect()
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
