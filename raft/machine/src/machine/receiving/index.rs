//! Indexes derived from the records. They make the cost of an entry depend on the work that is due, not on the size of
//! the state.
//!
//! Every change to a record goes through a method of [`RecordHandler`], such as `change_invoice`, which removes the
//! record's index entries, changes the record, and adds the entries again. A rebuild calls the same `add_*` functions
//! for all records, so maintained and rebuilt indexes are identical as long as no other code writes records.

use super::{Receiving, ReceivingHandler};
use crate::machine::applications::ownership::OwnedInvoices;
use crate::machine::model::{
    CopyOnWrite, FAIL_KEPT_BLOCKS, FinalState, Htlc, HtlcSet, Invoice, InvoiceState, Settings,
    UNCONFIRMED_AFTER_BLOCKS, Verdict,
};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, LogTimeMs, Msat, NodePubkey, PaymentHash, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// How long a tombstone (the record of a stateless invoice that was canceled before its first HTLC) is kept after the
/// invoice expires.
pub(crate) const TOMBSTONE_SLACK_MS: LogTimeMs = 3_600_000;

/// The indexes over invoices and HTLCs. Not stored in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateIndexes {
    pub(crate) by_add_index: BTreeMap<u64, PaymentHash>,
    pub(crate) by_decision_index: BTreeMap<u64, PaymentHash>,
    pub(crate) by_settle_index: BTreeMap<u64, PaymentHash>,
    pub(crate) owned: OwnedInvoices,
    /// Finished invoices (excluding tombstones) that are waiting to be archived.
    pub(crate) finished: BTreeSet<PaymentHash>,
    /// The number of invoices in each state. Zero counts are omitted.
    pub(crate) counts: BTreeMap<InvoiceState, u64>,
    /// OPEN invoices by expiry time.
    pub(crate) expiries: BTreeSet<(LogTimeMs, PaymentHash)>,
    /// Stateless invoices that were canceled before their first HTLC, by the time at which they are pruned.
    pub(crate) tombstones: BTreeSet<(LogTimeMs, PaymentHash)>,
    /// Invoices with an undecided set.
    pub(crate) sets: BTreeSet<PaymentHash>,
    /// Undecided sets by the time at which their MPP timeout or accept timeout fires.
    pub(crate) set_timers: BTreeSet<(LogTimeMs, PaymentHash)>,
    /// Competing sets by the arrival of their first HTLC.
    pub(crate) competing: BTreeSet<(LogTimeMs, (PaymentHash, Msat))>,
    /// Accepted sets that settle as soon as they meet the settlement preconditions, by the front nodes of their HTLCs.
    pub(crate) pending: BTreeSet<(NodePubkey, PaymentHash)>,
    /// HTLCs without a final resolution.
    pub(crate) unresolved: BTreeSet<CircuitKey>,
    /// The number of undecided HTLCs per (node, channel). Zero counts are omitted.
    pub(crate) held: BTreeMap<(NodePubkey, u64), u32>,
    /// Undecided HTLCs by the first height at which they must be failed.
    pub(crate) deadlines: BTreeSet<(NodePubkey, BlockHeight, CircuitKey)>,
    /// HTLCs with a settle decision but no final resolution, by the height above which they become UNCONFIRMED.
    pub(crate) unconfirmed_after: BTreeSet<(NodePubkey, BlockHeight, CircuitKey)>,
    /// HTLCs with a fail decision, by the height above which they may be pruned.
    pub(crate) failed_until: BTreeSet<(NodePubkey, BlockHeight, CircuitKey)>,
    /// HTLCs whose failure is final, by the session in which LND last delivered them. Used for pruning.
    pub(crate) ended: BTreeSet<(NodePubkey, SessionId, CircuitKey)>,
    /// HTLCs that LND settled without a settle decision.
    pub(crate) unexpected: BTreeSet<CircuitKey>,
}

impl StateIndexes {
    /// Builds all indexes from the records.
    pub(crate) fn of(receiving: &Receiving, settings: &Settings) -> Self {
        let mut index = Self::default();
        for invoice in receiving.invoices.values() {
            index.add_invoice(invoice, settings);
        }
        for htlc in receiving.htlcs.values() {
            index.add_htlc(htlc, receiving.deadlines.of(htlc, settings));
        }
        index.competing = receiving.competing.sets.iter().map(|(id, set)| (set.started_at_ms, *id)).collect();
        index
    }

    fn add_invoice(&mut self, invoice: &Invoice, settings: &Settings) {
        let hash = invoice.hash;
        self.owned.insert(invoice);
        let count = self.counts.entry(invoice.state).or_default();
        *count = count.saturating_add(1);
        for (numbers, number) in [
            (&mut self.by_add_index, invoice.add_index),
            (&mut self.by_decision_index, invoice.decision_index),
            (&mut self.by_settle_index, invoice.settle_index),
        ] {
            if number != 0 {
                numbers.insert(number, hash);
            }
        }
        if is_finished(invoice) {
            self.finished.insert(hash);
        }
        if invoice.state == InvoiceState::Open {
            self.expiries.insert((invoice.terms.expires_at_ms, hash));
        }
        if invoice.add_index == 0 {
            self.tombstones.insert((tombstone_ends_ms(invoice), hash));
        }
        if has_undecided_set(invoice) {
            self.sets.insert(hash);
        }
        if let Some(due_ms) = set_timer_ms(invoice, settings) {
            self.set_timers.insert((due_ms, hash));
        }
        if wants_decision(invoice, settings) {
            self.pending.extend(part_nodes(invoice).map(|node| (node, hash)));
        }
    }

    /// Reverses `add_invoice`, but keeps the add, decision and settle index entries, because those numbers never
    /// change.
    fn remove_invoice(&mut self, invoice: &Invoice, settings: &Settings) {
        let hash = invoice.hash;
        self.owned.remove(invoice);
        if let Some(count) = self.counts.get_mut(&invoice.state) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.counts.remove(&invoice.state);
            }
        }
        self.finished.remove(&hash);
        self.expiries.remove(&(invoice.terms.expires_at_ms, hash));
        if invoice.add_index == 0 {
            self.tombstones.remove(&(tombstone_ends_ms(invoice), hash));
        }
        self.sets.remove(&hash);
        if let Some(due_ms) = set_timer_ms(invoice, settings) {
            self.set_timers.remove(&(due_ms, hash));
        }
        if wants_decision(invoice, settings) {
            for node in part_nodes(invoice) {
                self.pending.remove(&(node, hash));
            }
        }
    }

    fn add_htlc(&mut self, htlc: &Htlc, deadline: BlockHeight) {
        let key = htlc.key;
        if !htlc.final_state.is_final() {
            self.unresolved.insert(key);
        }
        match htlc.verdict {
            None => {
                let held = self.held.entry((key.node, key.chan_id)).or_default();
                *held = held.saturating_add(1);
                self.deadlines.insert((key.node, deadline, key));
            }
            Some(Verdict::Settle) => {
                if htlc.final_state == FinalState::Open {
                    self.unconfirmed_after.insert((key.node, unconfirmed_after(htlc), key));
                }
            }
            Some(Verdict::Fail(_)) if is_unexpected(htlc) => {
                self.unexpected.insert(key);
            }
            Some(Verdict::Fail(_)) => {
                self.failed_until.insert((key.node, failed_until(htlc), key));
                if htlc.final_state.is_final() {
                    self.ended.insert((key.node, htlc.session, key));
                }
            }
        }
    }

    fn remove_htlc(&mut self, htlc: &Htlc, deadline: BlockHeight) {
        let key = htlc.key;
        self.unresolved.remove(&key);
        match htlc.verdict {
            None => {
                let channel = (key.node, key.chan_id);
                if let Some(held) = self.held.get_mut(&channel) {
                    *held = held.saturating_sub(1);
                    if *held == 0 {
                        self.held.remove(&channel);
                    }
                }
                self.deadlines.remove(&(key.node, deadline, key));
            }
            Some(Verdict::Settle) => {
                self.unconfirmed_after.remove(&(key.node, unconfirmed_after(htlc), key));
            }
            Some(Verdict::Fail(_)) => {
                self.unexpected.remove(&key);
                self.failed_until.remove(&(key.node, failed_until(htlc), key));
                self.ended.remove(&(key.node, htlc.session, key));
            }
        }
    }
}

/// Changes invoices and HTLCs together with their index entries.
pub(crate) struct RecordHandler<'a> {
    receiving: &'a mut Receiving,
    settings: &'a Settings,
}

impl Receiving {
    pub(crate) fn edit<'a>(&'a mut self, settings: &'a Settings) -> RecordHandler<'a> {
        RecordHandler { receiving: self, settings }
    }
}

impl RecordHandler<'_> {
    /// Changes an invoice and updates its index entries. Returns `None` if the invoice is not in memory.
    pub(crate) fn change_invoice<T>(
        &mut self,
        hash: &PaymentHash,
        change: impl FnOnce(&mut Invoice) -> T,
    ) -> Option<T> {
        let invoice = self.receiving.invoices.get_mut(hash)?.make_mut();
        self.receiving.index.remove_invoice(invoice, self.settings);
        let result = change(invoice);
        self.receiving.index.add_invoice(invoice, self.settings);
        Some(result)
    }

    pub(crate) fn insert_invoice(&mut self, invoice: Invoice) {
        self.receiving.index.add_invoice(&invoice, self.settings);
        self.receiving.invoices.insert(invoice.hash, CopyOnWrite::new(invoice));
    }

    /// Removes an invoice and all its index entries from memory, and returns it.
    pub(crate) fn take_invoice(&mut self, hash: &PaymentHash) -> Option<Invoice> {
        let invoice = self.receiving.invoices.remove(hash)?.into_inner();
        self.receiving.index.remove_invoice(&invoice, self.settings);
        self.receiving.index.by_add_index.remove(&invoice.add_index);
        self.receiving.index.by_decision_index.remove(&invoice.decision_index);
        self.receiving.index.by_settle_index.remove(&invoice.settle_index);
        Some(invoice)
    }

    /// Removes an HTLC and its index entries from memory, and returns it.
    pub(crate) fn take_htlc(&mut self, key: &CircuitKey) -> Option<Htlc> {
        let htlc = self.receiving.htlcs.remove(key)?;
        self.receiving.index.remove_htlc(&htlc, self.receiving.deadlines.of(&htlc, self.settings));
        Some(htlc)
    }

    pub(super) fn remove_tombstone(&mut self, hash: &PaymentHash) {
        if let Some(invoice) = self.receiving.invoices.remove(hash) {
            self.receiving.index.remove_invoice(&invoice, self.settings);
        }
    }

    /// Changes an HTLC and updates its index entries. Returns `None` if the HTLC is not in memory.
    pub(crate) fn change_htlc<T>(
        &mut self,
        key: &CircuitKey,
        change: impl FnOnce(&mut Htlc) -> T,
    ) -> Option<T> {
        let htlc = self.receiving.htlcs.get_mut(key)?;
        self.receiving.index.remove_htlc(htlc, self.receiving.deadlines.of(htlc, self.settings));
        let result = change(htlc);
        if htlc.verdict.is_some() {
            self.receiving.deadlines.remove(key);
            self.receiving.competing.arrivals.remove(key);
        }
        self.receiving.index.add_htlc(htlc, self.receiving.deadlines.of(htlc, self.settings));
        Some(result)
    }

    pub(crate) fn insert_htlc(&mut self, htlc: Htlc) {
        self.receiving.index.add_htlc(&htlc, self.receiving.deadlines.of(&htlc, self.settings));
        self.receiving.htlcs.insert(htlc.key, htlc);
    }

    pub(crate) fn remove_htlc(&mut self, key: &CircuitKey) {
        if let Some(htlc) = self.receiving.htlcs.remove(key) {
            self.receiving.index.remove_htlc(&htlc, self.receiving.deadlines.of(&htlc, self.settings));
        }
    }
}

/// Returns whether the invoice is in a terminal state. Always false for a stateless invoice that never got an HTLC.
fn is_finished(invoice: &Invoice) -> bool {
    let ended = match invoice.state {
        InvoiceState::Settled | InvoiceState::Partial | InvoiceState::Canceled | InvoiceState::Expired => {
            true
        }
        InvoiceState::Open | InvoiceState::Accepted | InvoiceState::Settling => false,
    };
    ended && invoice.add_index != 0
}

/// Returns whether the HTLC was settled without a settle decision.
fn is_unexpected(htlc: &Htlc) -> bool {
    let settled = matches!(htlc.final_state, FinalState::Settled | FinalState::OperatorSettled);
    settled && htlc.verdict != Some(Verdict::Settle)
}

fn unconfirmed_after(htlc: &Htlc) -> BlockHeight {
    htlc.incoming_expiry.saturating_add(UNCONFIRMED_AFTER_BLOCKS)
}

fn failed_until(htlc: &Htlc) -> BlockHeight {
    htlc.incoming_expiry.saturating_add(FAIL_KEPT_BLOCKS)
}

fn tombstone_ends_ms(invoice: &Invoice) -> LogTimeMs {
    invoice.terms.expires_at_ms.saturating_add(TOMBSTONE_SLACK_MS)
}

fn has_undecided_set(invoice: &Invoice) -> bool {
    invoice.set.is_some() && !invoice.state.is_decided()
}

/// Returns when the invoice's undecided set times out: the MPP timeout if it is incomplete, or the accept timeout if it
/// is accepted. An accepted hold invoice has no timer and waits until its block deadline.
pub(super) fn set_timer_ms(invoice: &Invoice, settings: &Settings) -> Option<LogTimeMs> {
    let set = invoice.set.as_ref()?;
    match invoice.state {
        InvoiceState::Open if planted(Mutant::MppTimeoutEarly) => {
            Some(set.started_at_ms.saturating_add(settings.mpp_timeout_ms / 2))
        }
        InvoiceState::Open => Some(set.started_at_ms.saturating_add(settings.mpp_timeout_ms)),
        InvoiceState::Accepted if !invoice.needs_preimage() => {
            Some(set.accepted_at_ms.saturating_add(settings.accept_timeout_ms))
        }
        _ => None,
    }
}

/// Returns whether the invoice has an accepted set that should settle as soon as it meets the settlement preconditions.
pub(super) fn wants_decision(invoice: &Invoice, settings: &Settings) -> bool {
    let automatic = settings.auto_settle && !invoice.needs_preimage();
    let requested = |set: &HtlcSet| set.settle_intent || automatic;
    invoice.state == InvoiceState::Accepted && invoice.set.as_ref().is_some_and(requested)
}

/// Returns the front node of each HTLC in the set, sorted and with duplicates.
fn part_nodes(invoice: &Invoice) -> impl Iterator<Item = NodePubkey> {
    invoice.set.iter().flat_map(|set| &set.parts).map(|key| key.node)
}

impl ReceivingHandler<'_> {
    /// Rebuilds the indexes and the derived heights, as is needed when the settings change.
    pub(crate) fn rebuild_index(&mut self) {
        self.receiving.index = StateIndexes::of(self.receiving, &self.cluster.settings);
        self.cluster.refresh_heights(self.rules, self.now.time_ms);
    }
}
