//! Queries on the state for links, APIs, metrics and operators. Simple record lookups are in `state`.

use super::level;
use super::model::{FrontNode, FrontNodeMode, Htlc, INTERRUPTION_MS, Invoice, InvoiceState};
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
        self.index.held.get(&(*node, chan_id)).copied().unwrap_or(0)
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
        self.index.sets.iter().filter_map(|hash| self.invoice(hash))
    }

    /// Returns the invoices whose set is accepted and undecided.
    pub fn accepted_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.undecided_sets().filter(|invoice| invoice.state == InvoiceState::Accepted)
    }

    /// Returns the number of invoices in each state, including archived invoices. Zero counts are omitted.
    #[must_use]
    pub fn invoice_counts(&self) -> BTreeMap<InvoiceState, u64> {
        let mut counts = self.index.counts.clone();
        for (state, archived) in &self.extended.archived_counts {
            let count = counts.entry(*state).or_default();
            *count = count.saturating_add(*archived);
        }
        let resting = self.resting_count();
        if resting > 0 {
            let count = counts.entry(InvoiceState::Open).or_default();
            *count = count.saturating_add(resting);
        }
        counts
    }

    /// Returns the front nodes that are neither disabled nor removed.
    pub fn active_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.front_nodes().filter(|front| self.front_node_mode(&front.node) == FrontNodeMode::Active)
    }

    /// Returns the front nodes to announce in new invoices: those that are active and have a live session and a
    /// plausible height that allows settling. Below feature level 4, the height must be fresh.
    pub fn healthy_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        let has_height = |front: &FrontNode| {
            self.has_fresh_height(front)
                || (self.feature_level() >= level::HEIGHTS && self.possible_height(front).is_some())
        };
        self.active_front_nodes()
            .filter(move |front| self.is_session_live(front) && has_height(front) && !front.height_flagged)
    }

    /// Returns the active front nodes that were healthy until their link went down moments ago. Another replica almost
    /// always takes over the link before a new invoice is paid.
    pub fn interrupted_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        let was_well = |front: &FrontNode| {
            front.tip.is_some_and(|tip| {
                tip.synced && self.core.time_ms.saturating_sub(tip.confirmed_at_ms) <= INTERRUPTION_MS
            })
        };
        self.active_front_nodes()
            .filter(move |front| !self.is_session_live(front) && was_well(front) && !front.height_flagged)
    }

    /// Returns whether a block height is available to validate a new HTLC at this front node. If not, the link must
    /// hold the HTLC. A proposal would return `Stale` or, below feature level 4, fail the HTLC.
    ///
    /// After a restore, returns true even without a height while LND may still replay HTLCs that are newer than the
    /// backup.
    #[must_use]
    pub fn can_judge(&self, node: &NodePubkey) -> bool {
        self.may_parts_follow()
            || self.front_node(node).is_some_and(|front| self.accept_height(front).is_some())
    }

    /// Returns whether the link owner confirmed the front node's session recently and in the current term.
    #[must_use]
    pub fn is_link_live(&self, node: &NodePubkey) -> bool {
        self.front_node(node).is_some_and(|front| self.is_session_live(front))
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
}
