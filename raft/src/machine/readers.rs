//! Readers for links, APIs, metrics and operators, beyond looking records up.

use super::level;
use super::model::{FrontNode, FrontNodeMode, Htlc, INTERRUPTION_MS, Invoice, InvoiceState};
use super::state::State;
use super::timers::{highest_key, lowest_key};
use crate::types::{BlockHeight, LogTimeMs, NodePubkey, PaymentHash};
use std::collections::BTreeMap;

/// From one block to the next, on average.
const BLOCK_MS: LogTimeMs = 600_000;

impl State {
    /// Undecided HTLCs that a front node holds.
    #[must_use]
    pub fn held_count(&self, node: &NodePubkey) -> u64 {
        let channels = self.index.held.range((*node, 0)..=(*node, u64::MAX));
        channels.fold(0, |sum, (_, held)| sum.saturating_add(u64::from(*held)))
    }

    /// Undecided HTLCs that a front node holds on one incoming channel.
    #[must_use]
    pub fn held_on_channel(&self, node: &NodePubkey, chan_id: u64) -> u32 {
        self.index.held.get(&(*node, chan_id)).copied().unwrap_or(0)
    }

    /// HTLCs of a front node whose end is not known yet, whatever their verdict: what must be looked up.
    pub fn unresolved_htlcs(&self, node: &NodePubkey) -> impl Iterator<Item = &Htlc> {
        let keys = self.index.unresolved.range(lowest_key(*node)..=highest_key(*node));
        keys.filter_map(|key| self.core.htlcs.get(key))
    }

    /// HTLCs that LND settled although the cluster never decided so. Each is an incident.
    pub fn unexpected_settles(&self) -> impl Iterator<Item = &Htlc> {
        self.index.unexpected.iter().filter_map(|key| self.core.htlcs.get(key))
    }

    /// Invoices with an undecided set, collecting or accepted.
    pub fn undecided_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.index.sets.iter().filter_map(|hash| self.invoice(hash))
    }

    /// Invoices whose set is accepted and not decided.
    pub fn accepted_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.undecided_sets().filter(|invoice| invoice.state == InvoiceState::Accepted)
    }

    /// How many invoices are in each state, archived and resting ones included; states without any are missing.
    #[must_use]
    pub fn invoice_counts(&self) -> BTreeMap<InvoiceState, u64> {
        let mut counts = self.index.counts.clone();
        for (state, archived) in &self.more.archived_counts {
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

    /// Front nodes that new invoices may name: neither disabled nor removed.
    pub fn active_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        self.front_nodes().filter(|front| self.front_node_mode(&front.node) == FrontNodeMode::Active)
    }

    /// Front nodes to announce in new invoices: active, live session, plausible height by which can be decided (before level
    /// 4 a fresh one).
    pub fn healthy_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        let has_height = |front: &FrontNode| {
            self.has_fresh_height(front)
                || (self.feature_level() >= level::HEIGHTS && self.possible_height(front).is_some())
        };
        self.active_front_nodes()
            .filter(move |front| self.is_session_live(front) && has_height(front) && !front.height_flagged)
    }

    /// Active front nodes whose link went down a moment ago, and that were well until then. Nearly always another replica
    /// takes them over before an invoice of this moment is paid.
    pub fn interrupted_front_nodes(&self) -> impl Iterator<Item = &FrontNode> {
        let was_well = |front: &FrontNode| {
            front.tip.is_some_and(|tip| {
                tip.synced && self.core.time_ms.saturating_sub(tip.confirmed_at_ms) <= INTERRUPTION_MS
            })
        };
        self.active_front_nodes()
            .filter(move |front| !self.is_session_live(front) && was_well(front) && !front.height_flagged)
    }

    /// Whether a height is known by which a new HTLC of this front node can be judged. If not it is to be held: an offer would
    /// be answered as stale, or refused before level 4.
    ///
    /// While parts that came after a backup may follow, they are taken without one.
    #[must_use]
    pub fn can_judge(&self, node: &NodePubkey) -> bool {
        self.may_parts_follow()
            || self.front_node(node).is_some_and(|front| self.accept_height(front).is_some())
    }

    /// Whether a front node's session is confirmed in this term and its owner was heard from lately.
    #[must_use]
    pub fn is_link_live(&self, node: &NodePubkey) -> bool {
        self.front_node(node).is_some_and(|front| self.is_session_live(front))
    }

    /// The height at which the undecided set of an invoice is failed, and from which it cannot be decided:
    /// the first of its parts' deadlines. `None`: it has no undecided set.
    #[must_use]
    pub fn settle_deadline_height(&self, hash: &PaymentHash) -> Option<BlockHeight> {
        let invoice = self.invoice(hash).filter(|invoice| !invoice.state.is_decided())?;
        let parts = invoice.set.iter().flat_map(|set| &set.parts);
        parts.filter_map(|key| self.core.htlcs.get(key)).map(|htlc| self.htlc_deadline(htlc)).min()
    }

    /// When the height of [`Self::settle_deadline_height`] is probably reached: log time, at ten minutes for each block that is
    /// still to be found. `None`: it has no undecided set, or no height is known.
    #[must_use]
    pub fn settle_deadline_ms(&self, hash: &PaymentHash) -> Option<LogTimeMs> {
        let deadline = self.settle_deadline_height(hash)?;
        let parts = self.invoice(hash)?.set.iter().flat_map(|set| &set.parts);
        let height = parts.filter_map(|key| self.height_for(&key.node)).max()?;
        let left_ms = LogTimeMs::from(deadline.saturating_sub(height)).saturating_mul(BLOCK_MS);
        Some(self.core.time_ms.saturating_add(left_ms))
    }

    /// The greatest `add_index` and `settle_index` given so far.
    #[must_use]
    pub fn last_indexes(&self) -> (u64, u64) {
        (self.core.last_add_index, self.core.last_settle_index)
    }

    /// Until when accept and mpp timers wait after a gap in log time.
    #[must_use]
    pub fn grace_until_ms(&self) -> LogTimeMs {
        self.core.grace_until_ms
    }
}
