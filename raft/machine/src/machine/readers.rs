//! Queries on the state for links, APIs, metrics and operators. Simple record lookups are in `state`.

use super::gate::GateReport;
use super::level;
use super::model::{
    FinalState, FrontNode, FrontNodeMode, Htlc, HtlcSet, INTERRUPTION_MS, Invoice, InvoiceState, Verdict,
};
use super::receiving::settle_index::{settle_mode_of, settled_at_decision};
use super::receiving::timers::{highest_key, lowest_key};
use super::state::State;
use crate::types::{BlockHeight, LogTimeMs, NodePubkey, PaymentHash};
use std::collections::BTreeMap;

/// The average block interval in milliseconds.
const BLOCK_MS: LogTimeMs = 600_000;

impl State {
    /// Returns the number of undecided HTLCs that a front node holds.
    #[must_use]
    pub fn held_count(&self, node: &NodePubkey) -> u64 {
        let channels = self.index.held.range((*node, 0)..=(*node, u64::MAX));
        channels.fold(0, |sum, (_, held)| sum.saturating_add(u64::from(*held)))
    }

    /// Returns the number of undecided HTLCs that a front node holds on one incoming channel.
    #[must_use]
    pub fn held_on_channel(&self, node: &NodePubkey, chan_id: u64) -> u32 {
        self.sets().held_on_channel(node, chan_id)
    }

    /// Returns a front node's HTLCs that have no final resolution yet, decided or not. The link must look them up in
    /// LND.
    pub fn unresolved_htlcs(&self, node: &NodePubkey) -> impl Iterator<Item = &Htlc> {
        let keys = self.index.unresolved.range(lowest_key(*node)..=highest_key(*node));
        keys.filter_map(|key| self.core.htlcs.get(key))
    }

    /// Returns the HTLCs that LND settled without a settle decision. Each one is an incident.
    pub fn unexpected_settles(&self) -> impl Iterator<Item = &Htlc> {
        self.index.unexpected.iter().filter_map(|key| self.core.htlcs.get(key))
    }

    /// Returns the invoices with an undecided set, whether incomplete or accepted.
    pub fn undecided_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.sets().undecided_sets()
    }

    /// Returns the invoices whose set is accepted and undecided.
    pub fn accepted_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.sets().accepted_sets()
    }

    /// Returns the number of invoices in each state, including archived invoices. Zero counts are omitted.
    #[must_use]
    pub fn invoice_counts(&self) -> BTreeMap<InvoiceState, u64> {
        let mut counts = self.index.counts.clone();
        for (state, archived) in &self.extended.archived_counts {
            let count = counts.entry(*state).or_default();
            *count = count.saturating_add(*archived);
        }
        let unpaid = self.resting_count();
        if unpaid > 0 {
            let count = counts.entry(InvoiceState::Open).or_default();
            *count = count.saturating_add(unpaid);
        }
        counts
    }

    /// Returns the front nodes that are neither disabled nor removed.
    pub fn active_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.front_nodes().filter(|front| self.front_node_mode(&front.node) == FrontNodeMode::Active)
    }

    /// Returns whether a front node may be down without an alarm: it is disabled, another node is enabled, and it has
    /// none of the HTLCs for which `muxcli front-node disable --wait` waits.
    #[must_use]
    pub fn is_in_maintenance(&self, node: &NodePubkey) -> bool {
        let is_unaffected = |htlc: &Htlc| {
            htlc.final_state == FinalState::Unconfirmed
                || (htlc.on_chain && matches!(htlc.verdict, Some(Verdict::Settle)))
        };
        self.front_node_mode(node) == FrontNodeMode::Disabled
            && self.active_front_nodes().next().is_some()
            && self.unresolved_htlcs(node).all(is_unaffected)
    }

    /// Returns the front nodes to announce in new invoices: those that are active and have a live session and a
    /// plausible height that allows settling. Below feature level 4, the height must be fresh.
    pub fn healthy_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        let has_height = |front: &FrontNode| {
            self.heights().has_fresh_height(front)
                || (self.feature_level() >= level::HEIGHTS && self.heights().possible_height(front).is_some())
        };
        self.active_front_nodes().filter(move |front| {
            self.nodes().is_session_live(front) && has_height(front) && !front.height_flagged
        })
    }

    /// Returns the active front nodes that were healthy until their link went down moments ago. Another replica almost
    /// always takes over the link before a new invoice is paid.
    pub fn interrupted_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        let was_well = |front: &FrontNode| {
            front.tip.is_some_and(|tip| {
                tip.synced && self.core.time_ms.saturating_sub(tip.confirmed_at_ms) <= INTERRUPTION_MS
            })
        };
        self.active_front_nodes().filter(move |front| {
            !self.nodes().is_session_live(front) && was_well(front) && !front.height_flagged
        })
    }

    /// Returns whether a block height is available to validate a new HTLC at this front node. If not, the link must
    /// hold the HTLC. A proposal would return `Stale` or, below feature level 4, fail the HTLC.
    ///
    /// After a restore, returns true even without a height while LND may still replay HTLCs that are newer than the
    /// backup.
    #[must_use]
    pub fn can_judge(&self, node: &NodePubkey) -> bool {
        self.extended.may_parts_follow()
            || self.front_node(node).is_some_and(|front| self.heights().accept_height(front).is_some())
    }

    /// Returns whether the link owner confirmed the front node's session recently and in the current term.
    #[must_use]
    pub fn is_link_live(&self, node: &NodePubkey) -> bool {
        self.front_node(node).is_some_and(|front| self.nodes().is_session_live(front))
    }

    /// Returns the height at which the invoice's undecided set fails and can no longer be settled: the earliest
    /// deadline of its HTLCs. Returns `None` if the invoice has no undecided set.
    #[must_use]
    pub fn settle_deadline_height(&self, hash: &PaymentHash) -> Option<BlockHeight> {
        let invoice = self.invoice(hash).filter(|invoice| !invoice.state.is_decided())?;
        let parts = invoice.set.iter().flat_map(|set| &set.parts);
        parts.filter_map(|key| self.core.htlcs.get(key)).map(|htlc| self.htlc_deadline(htlc)).min()
    }

    /// Estimates the log time at which [`Self::settle_deadline_height`] is reached, assuming ten minutes per block.
    /// Returns `None` if the invoice has no undecided set or no height is known.
    #[must_use]
    pub fn settle_deadline_ms(&self, hash: &PaymentHash) -> Option<LogTimeMs> {
        let deadline = self.settle_deadline_height(hash)?;
        let parts = self.invoice(hash)?.set.iter().flat_map(|set| &set.parts);
        let height = parts.filter_map(|key| self.height_for(&key.node)).max()?;
        let left_ms = LogTimeMs::from(deadline.saturating_sub(height)).saturating_mul(BLOCK_MS);
        Some(self.core.time_ms.saturating_add(left_ms))
    }

    /// Returns when the invoice's undecided set reaches its MPP timeout or its accept timeout, if one applies.
    #[must_use]
    pub fn set_timeout_at_ms(&self, invoice: &Invoice) -> Option<LogTimeMs> {
        super::index::set_timer_ms(invoice, self.settings())
    }

    /// Returns the highest `add_index` and `settle_index` assigned so far.
    #[must_use]
    pub fn last_indexes(&self) -> (u64, u64) {
        (self.core.last_add_index, self.core.last_settle_index)
    }

    /// Returns the log time until which accept and MPP timeouts are suspended after a gap in log time.
    #[must_use]
    pub fn grace_until_ms(&self) -> LogTimeMs {
        self.core.grace_until_ms
    }

    /// Returns the id and slot count of each of the node's channels with fewer than [`super::CHANNEL_SLOTS_MAX`] slots.
    pub fn channel_slots(&self, node: &NodePubkey) -> impl Iterator<Item = (u64, u16)> {
        self.slots.range((*node, 0)..=(*node, u64::MAX)).map(|((_, chan_id), slots)| (*chan_id, *slots))
    }

    /// Returns the number of the node's channels on which incomplete sets use their whole share.
    #[must_use]
    pub fn channels_under_pressure(&self, node: &NodePubkey) -> usize {
        let held = self.index.held.range((*node, 0)..=(*node, u64::MAX));
        held.filter(|((_, chan_id), _)| self.sets().is_share_full(*node, *chan_id)).count()
    }

    /// Returns whether a channel may carry the parts of a hold invoice.
    #[must_use]
    pub fn admits_holds(&self, node: &NodePubkey, chan_id: u64) -> bool {
        self.holds.admit(node, chan_id)
    }

    /// Returns whether a front node's release carries hold invoices, once a link owner has recorded that.
    #[must_use]
    pub fn carries_holds(&self, node: &NodePubkey) -> Option<bool> {
        self.holds.nodes.get(node).copied()
    }

    /// Returns whether this is an accepted hold invoice that only its application or its block deadline can resolve.
    /// Always false for an invoice whose preimage was given at creation.
    #[must_use]
    pub fn is_committed(&self, hash: &PaymentHash) -> bool {
        self.sets().is_committed(hash)
    }

    /// Returns the set of an in-memory invoice, followed by its competing incomplete sets.
    pub fn sets_of(&self, hash: &PaymentHash) -> impl Iterator<Item = &HtlcSet> {
        self.sets().sets_of(hash)
    }

    /// Returns the incomplete sets of all invoices that are not the [`set`](super::model::Invoice::set) of their invoice.
    pub fn competing_sets(&self) -> impl Iterator<Item = &HtlcSet> {
        self.competing.sets.values()
    }

    /// Returns the height at which this HTLC's set fails if it is still undecided.
    #[must_use]
    pub fn htlc_deadline(&self, htlc: &Htlc) -> BlockHeight {
        self.sets().htlc_deadline(htlc)
    }

    /// Returns the unmet settlement preconditions of this invoice's accepted set, or `None` if it has no accepted set.
    #[must_use]
    pub fn gate_report(&self, hash: &PaymentHash) -> Option<GateReport> {
        self.sets().gate_report(hash)
    }

    /// Returns the height that this node's HTLCs are checked against, or `None` if no height is known. This is the
    /// greater of the node's last height and the median of the fresh, plausible heights. From feature level 4 on, a
    /// flagged node's own height is ignored.
    #[must_use]
    pub fn height_for(&self, node: &NodePubkey) -> Option<BlockHeight> {
        self.heights().height_for(node)
    }

    /// Returns whether LND's API reports invoices as SETTLED from the settle decision on.
    #[must_use]
    pub fn settled_at_decision(&self) -> bool {
        settled_at_decision(&self.settle_modes)
    }

    /// Returns the log time at which the invoice got its `settle_index`, if that was before its final resolution.
    #[must_use]
    pub fn settled_early_at_ms(&self, invoice: &Invoice) -> Option<LogTimeMs> {
        let mode = settle_mode_of(&self.settle_modes, invoice)?;
        mode.at_decision.then_some(mode.time_ms.max(invoice.decided_at_ms))
    }

    /// Returns the number of open invoices that are kept in the archive.
    #[must_use]
    pub fn resting_count(&self) -> u64 {
        self.unpaid.resting_count()
    }

    /// Returns whether invoices are still waiting to be expired, archived, booked or pruned, so that the leader should
    /// propose another entry.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.unpaid.has_backlog(self.core.time_ms, self.recovery.last_undecidable_invoice())
            || self.is_pruning_due()
            || self.has_ledger_backlog()
    }
}
