//! Queries on the invoices, HTLCs and events in memory.

use super::timers::{highest_key, lowest_key};
use super::{Receiving, SetView};
use crate::machine::applications::ownership::Numbering;
use crate::machine::model::parts::Part;
use crate::machine::model::{Event, FinalState, FrontNodeMode, Htlc, Invoice, InvoiceState, Verdict};
use crate::machine::restore::InvoiceNumbers;
use crate::types::{CircuitKey, LogTimeMs, NodePubkey, PaymentHash, Scope};
use std::ops::{Deref, RangeInclusive};

impl Receiving {
    /// Returns an invoice if it is in memory. Unfinished invoices with an HTLC always are. Finished invoices are in the
    /// archive instead, and from feature level 5 on so are open invoices without a payment attempt.
    #[must_use]
    pub fn invoice(&self, hash: &PaymentHash) -> Option<&Invoice> {
        self.invoices.get(hash).map(Deref::deref)
    }

    /// Returns the in-memory invoices with a greater `add_index`, in index order. Tombstones have no `add_index` and
    /// are not included.
    pub fn invoices_after(&self, add_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_added(add_index.saturating_add(1)..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `add_index` is in the range, in index order.
    pub fn invoices_added(&self, numbers: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.numbered(Scope::Cluster, Numbering::Added, numbers)
    }

    /// Returns the in-memory invoices with this or a greater `decision_index`, in index order.
    pub fn decided_from(&self, decision_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_decided(decision_index..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `decision_index` is in the range, in index order.
    pub fn invoices_decided(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.numbered(Scope::Cluster, Numbering::Decided, numbers)
    }

    /// Returns the in-memory invoices with a greater `settle_index`, in index order.
    pub fn settled_after(&self, settle_index: u64) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.invoices_settled(settle_index.saturating_add(1)..=u64::MAX)
    }

    /// Returns the in-memory invoices whose `settle_index` is in the range, in index order.
    pub fn invoices_settled(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &Invoice> {
        self.numbered(Scope::Cluster, Numbering::Settled, numbers)
    }

    /// Returns an HTLC if it is in memory.
    #[must_use]
    pub fn htlc(&self, key: &CircuitKey) -> Option<&Htlc> {
        self.htlcs.get(key)
    }

    /// Returns the settle or fail decision of an in-memory HTLC.
    #[must_use]
    pub fn verdict(&self, key: &CircuitKey) -> Option<Verdict> {
        self.htlcs.get(key).and_then(|htlc| htlc.verdict)
    }

    /// Returns all in-memory HTLCs of a front node.
    pub fn htlcs_of(&self, node: &NodePubkey) -> impl Iterator<Item = &Htlc> {
        self.htlcs.range(lowest_key(*node)..=highest_key(*node)).map(|(_, htlc)| htlc)
    }

    /// Returns the sequence number of the oldest event in memory, or the next number if there is none. Older events are
    /// in the archive.
    #[must_use]
    pub fn first_event_in_memory(&self) -> u64 {
        self.events.front().map_or_else(|| self.last_event.saturating_add(1), |event| event.sequence)
    }

    /// Returns the in-memory events after a sequence number, oldest first.
    pub fn events_after(&self, sequence: u64) -> impl Iterator<Item = &Event> {
        let skipped = self.events.partition_point(|event| event.sequence <= sequence);
        self.events.range(skipped..)
    }

    /// Returns the last event's sequence number, or 0 if there has been no event.
    #[must_use]
    pub fn event_sequence(&self) -> u64 {
        self.last_event
    }

    /// Returns whether an application deleted this invoice. A deleted invoice is hidden from clients, and its hash
    /// cannot be reused.
    #[must_use]
    pub fn is_deleted(&self, hash: &PaymentHash) -> bool {
        self.deleted.contains(hash)
    }

    /// Returns the parts of an in-memory invoice, oldest first.
    #[must_use]
    pub fn parts_of(&self, hash: &PaymentHash) -> &[Part] {
        self.parts.get(hash).map_or(&[], Vec::as_slice)
    }

    /// Returns the parts of this very invoice, if it is in memory. A displaced one shares its hash with another.
    #[must_use]
    pub fn parts_of_invoice(&self, invoice: &Invoice) -> &[Part] {
        let is_current = self.invoice(&invoice.hash).is_some_and(|current| current.secret == invoice.secret);
        if is_current { self.parts_of(&invoice.hash) } else { &[] }
    }

    /// Iterates lazily over a range of an index. The cost depends on the items consumed, not on the size of the range.
    pub(crate) fn numbered(
        &self,
        scope: Scope,
        numbering: Numbering,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &Invoice> {
        let index = match (scope, numbering) {
            (Scope::Cluster, Numbering::Added) => Some(&self.index.by_add_index),
            (Scope::Cluster, Numbering::Decided) => Some(&self.index.by_decision_index),
            (Scope::Cluster, Numbering::Settled) => Some(&self.index.by_settle_index),
            (Scope::Application(owner), _) => self.index.owned.by_number.get(&(owner, numbering)),
        };
        // `BTreeMap::range` panics if the start is greater than the end.
        let found = index.filter(|_| !numbers.is_empty()).map(|index| index.range(numbers));
        found.into_iter().flatten().filter_map(move |(_, hash)| self.invoice(hash))
    }

    /// Returns an application's invoice whose hash now belongs to another owner.
    #[must_use]
    pub fn displaced_invoice(&self, scope: Scope, hash: &PaymentHash) -> Option<&Invoice> {
        let owner = scope.application()?;
        self.displaced.iter().find(|invoice| invoice.hash == *hash && invoice.owner() == Some(owner))
    }

    pub fn last_numbers(&self) -> InvoiceNumbers {
        [self.last_add_index, self.last_decision_index, self.last_settle_index]
    }

    /// Returns the number of undecided HTLCs that a front node holds on one incoming channel.
    #[must_use]
    pub fn held_on_channel(&self, node: &NodePubkey, chan_id: u64) -> u32 {
        self.index.held.get(&(*node, chan_id)).copied().unwrap_or(0)
    }

    /// Returns the invoices with an undecided set, whether incomplete or accepted.
    pub fn undecided_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.index.sets.iter().filter_map(|hash| self.invoice(hash))
    }

    /// Returns the invoices whose set is accepted and undecided.
    pub fn accepted_sets(&self) -> impl Iterator<Item = &Invoice> {
        self.undecided_sets().filter(|invoice| invoice.state == InvoiceState::Accepted)
    }

    /// Returns the number of undecided HTLCs that a front node holds.
    #[must_use]
    pub fn held_count(&self, node: &NodePubkey) -> u64 {
        let channels = self.index.held.range((*node, 0)..=(*node, u64::MAX));
        channels.fold(0, |sum, (_, held)| sum.saturating_add(u64::from(*held)))
    }

    /// Returns a front node's HTLCs that have no final resolution yet, decided or not. The link must look them up in
    /// LND.
    pub fn unresolved_htlcs(&self, node: &NodePubkey) -> impl Iterator<Item = &Htlc> {
        let keys = self.index.unresolved.range(lowest_key(*node)..=highest_key(*node));
        keys.filter_map(|key| self.htlcs.get(key))
    }

    /// Returns the HTLCs that LND settled without a settle decision. Each one is an incident.
    pub fn unexpected_settles(&self) -> impl Iterator<Item = &Htlc> {
        self.index.unexpected.iter().filter_map(|key| self.htlcs.get(key))
    }

    /// Returns the highest `add_index` and `settle_index` assigned so far.
    #[must_use]
    pub fn last_indexes(&self) -> (u64, u64) {
        (self.last_add_index, self.last_settle_index)
    }

    /// Returns the log time until which accept and MPP timeouts are suspended after a gap in log time.
    #[must_use]
    pub fn grace_until_ms(&self) -> LogTimeMs {
        self.grace_until_ms
    }
}

impl SetView<'_> {
    /// Returns whether a front node may be down without an alarm: it is disabled, another node is enabled, and it has
    /// none of the HTLCs for which `muxcli front-node disable --wait` waits.
    #[must_use]
    pub fn is_in_maintenance(&self, node: &NodePubkey) -> bool {
        let is_unaffected = |htlc: &Htlc| {
            htlc.final_state == FinalState::Unconfirmed
                || (htlc.on_chain && matches!(htlc.verdict, Some(Verdict::Settle)))
        };
        self.cluster.front_node_mode(node) == FrontNodeMode::Disabled
            && self.cluster.active_front_nodes().next().is_some()
            && self.receiving.unresolved_htlcs(node).all(is_unaffected)
    }

    /// Returns whether a block height is available to validate a new HTLC at this front node. If not, the link must
    /// hold the HTLC. A proposal would return `Stale` or, below feature level 4, fail the HTLC.
    ///
    /// After a restore, returns true even without a height while LND may still replay HTLCs that are newer than the
    /// backup.
    #[must_use]
    pub fn can_judge(&self, node: &NodePubkey) -> bool {
        self.restore.may_parts_follow()
            || self.cluster.front_node(node).is_some_and(|front| self.nodes().accept_height(front).is_some())
    }
}
