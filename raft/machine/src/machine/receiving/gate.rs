//! The settlement preconditions (the "gate") that a complete HTLC set must meet before the settle decision.
//!
//! Before the decision, the preimage is secret and all HTLCs can be failed safely. After it, every HTLC must be
//! settled. Each HTLC must therefore be held by LND, be reachable, and have enough blocks left, according to a recent
//! report from the current Raft term.
//!
//! These preconditions do not apply to accepted hold invoices: see `commitments`.

use super::SetView;
use crate::machine::cluster::NodeView;
use crate::machine::model::{FrontNode, Htlc, Invoice, InvoiceState};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, PaymentHash, SetId};

/// A report for operators on why an HTLC set cannot be settled yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateReport {
    /// The id of the accepted HTLC set.
    pub set_id: Option<SetId>,
    /// The unmet settlement preconditions. Empty if the set can be settled.
    pub obstacles: Vec<GateObstacle>,
}

/// An unmet settlement precondition of one HTLC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateObstacle {
    /// The HTLC.
    pub key: CircuitKey,
    /// The reason why the HTLC cannot be settled.
    pub cause: ObstacleCause,
}

/// The reason why an HTLC blocks the settlement of its set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObstacleCause {
    /// LND no longer holds the HTLC, or it went on chain, or it already has a settle or fail decision.
    #[error("the HTLC is no longer held")]
    NotHeld,
    /// The cluster was restored from a backup, and LND has not yet reported the outcome of some HTLCs. From feature
    /// level 4 on, only HTLCs of the same set count.
    #[error("waiting for LND to confirm HTLCs that are in doubt after a restore")]
    Reconciling,
    /// The front node's interceptor stream is down.
    #[error("the link is down")]
    LinkDown,
    /// LND has not replayed the HTLC on the current stream.
    #[error("LND has not replayed the HTLC on the current stream")]
    NotReoffered,
    /// The replica that holds the interceptor stream has not reported it as open since the Raft leader changed.
    #[error("the link is not confirmed in the current Raft term")]
    Unconfirmed,
    /// The last report from the replica that holds the interceptor stream is too old.
    #[error("no recent report from the link owner")]
    NoNews,
    /// The front node's height is stale, or the node is not synced. From feature level 4 on, this applies only if no
    /// other node has a usable height and this node is unsynced or has never reported one.
    #[error("the front node's block height is unknown")]
    HeightUnknown,
    /// The front node's height deviates from that of the other nodes. From feature level 4 on, their height is used
    /// instead.
    #[error("the front node's block height deviates from that of the other front nodes")]
    HeightImplausible,
    /// The HTLC has reached its block deadline.
    #[error("too few blocks left before the HTLC expires")]
    Deadline,
    /// The HTLC's channel is inactive. Only checked for sets with more than one HTLC.
    #[error("the channel is not active")]
    ChannelInactive,
}

impl SetView<'_> {
    /// Returns the unmet settlement preconditions of this invoice's accepted set, or `None` if it has no accepted set.
    #[must_use]
    pub fn gate_report(&self, hash: &PaymentHash) -> Option<GateReport> {
        let invoice = self.receiving.invoice(hash).filter(|invoice| is_accepted(invoice))?;
        let set_id = invoice.set.as_ref().and_then(|set| set.id);
        Some(GateReport { set_id, obstacles: self.obstacles(invoice).collect() })
    }

    /// Returns whether this invoice's accepted set meets all settlement preconditions.
    pub(crate) fn is_gate_open(&self, invoice: &Invoice) -> bool {
        let complete = invoice.set.as_ref().is_some_and(|set| {
            let known = set.parts.iter().filter_map(|key| self.receiving.htlcs.get(key));
            let sum = known.map(|htlc| u128::from(htlc.outgoing_amount_msat.0)).sum::<u128>();
            !set.parts.is_empty() && sum >= u128::from(set.total_msat.0)
        });
        is_accepted(invoice) && complete && self.obstacles(invoice).next().is_none()
    }

    fn obstacles(&self, invoice: &Invoice) -> impl Iterator<Item = GateObstacle> {
        let parts = invoice.set.as_ref().map_or(0, |set| set.parts.len());
        let is_exempt = self.is_commitment(invoice) && !planted(Mutant::HoldWaitsForChannels);
        let keys = invoice.set.iter().filter(move |_| !is_exempt).flat_map(|set| &set.parts);
        keys.filter_map(move |key| {
            let cause = match self.receiving.htlcs.get(key) {
                Some(htlc) => self.obstacle(htlc, parts > 1)?,
                None => ObstacleCause::NotHeld,
            };
            Some(GateObstacle { key: *key, cause })
        })
    }

    /// Returns the first settlement precondition that this HTLC does not meet.
    fn obstacle(&self, htlc: &Htlc, multi_part: bool) -> Option<ObstacleCause> {
        let Some(front) = self.cluster.front_nodes.get(&htlc.key.node) else {
            return (!htlc.key.node.is_internal()).then_some(ObstacleCause::LinkDown);
        };
        if planted(Mutant::DeadLinkSettles) && htlc.verdict.is_none() && !self.nodes().is_session_live(front)
        {
            return None;
        }
        let Some(session) = &front.session else { return Some(ObstacleCause::LinkDown) };
        let deadline = self.htlc_deadline(htlc);
        if self.awaits_ends(&htlc.hash) {
            Some(ObstacleCause::Reconciling)
        } else if htlc.gone || htlc.on_chain || htlc.verdict.is_some() {
            Some(ObstacleCause::NotHeld)
        } else if htlc.session != session.id {
            Some(ObstacleCause::NotReoffered)
        } else if session.confirmed_term != self.now.applied.term {
            Some(ObstacleCause::Unconfirmed)
        } else if !self.nodes().is_session_live(front) {
            Some(ObstacleCause::NoNews)
        } else if let Some(cause) = self.nodes().height_obstacle(front, deadline) {
            Some(cause)
        } else if multi_part && session.inactive_channels.contains(&htlc.key.chan_id) {
            Some(ObstacleCause::ChannelInactive)
        } else {
            None
        }
    }
}

fn is_accepted(invoice: &Invoice) -> bool {
    invoice.state == InvoiceState::Accepted
}

impl NodeView<'_> {
    /// Returns the reason, if any, why the block height prevents settling an HTLC at this node. The HTLC must be
    /// decided below the height `deadline`.
    pub(super) fn height_obstacle(&self, front: &FrontNode, deadline: BlockHeight) -> Option<ObstacleCause> {
        let height = if self.rules.waits_for_heights {
            self.possible_height(front)
        } else if !self.has_fresh_height(front) {
            None
        } else if front.height_flagged {
            return Some(ObstacleCause::HeightImplausible);
        } else {
            self.height_for(&front.node)
        };
        match height {
            None => Some(ObstacleCause::HeightUnknown),
            Some(height) => (height >= deadline).then_some(ObstacleCause::Deadline),
        }
    }
}
