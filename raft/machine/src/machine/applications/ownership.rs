//! The indexes and totals of the records that applications own. They do not depend on whether the owner is registered.

use super::Applications;
use crate::machine::model::archive::ArchiveRecord;
use crate::machine::model::payment::SendingTotals;
use crate::machine::model::{Event, Invoice, InvoiceKind, InvoiceState};
use crate::types::{ApplicationId, Msat, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of invoices by owner, state, and whether they are stateless. Zero counts are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnedCounts(BTreeMap<(ApplicationId, InvoiceState, bool), u64>);

impl OwnedCounts {
    pub(crate) fn count(&mut self, invoice: &Invoice) {
        self.change(invoice, 1);
    }

    pub(crate) fn uncount(&mut self, invoice: &Invoice) {
        self.change(invoice, -1);
    }

    fn change(&mut self, invoice: &Invoice, by: i64) {
        let Some(owner) = invoice.owner() else { return };
        let key = (owner, invoice.state, invoice.terms.kind == InvoiceKind::Stateless);
        let count = self.0.entry(key).or_default();
        *count = count.saturating_add_signed(by);
        if *count == 0 {
            self.0.remove(&key);
        }
    }

    fn of(&self, owner: ApplicationId) -> impl Iterator<Item = (InvoiceState, u64)> {
        let from_owner = self.0.range((owner, InvoiceState::Open, false)..);
        from_owner.take_while(move |(key, _)| key.0 == owner).map(|(key, count)| (key.1, *count))
    }

    fn open_stored(&self, owner: ApplicationId) -> u64 {
        self.0.get(&(owner, InvoiceState::Open, false)).copied().unwrap_or(0)
    }
}

/// One of the three numbers of an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Numbering {
    Added,
    Decided,
    Settled,
}

/// The index of the owned invoices in memory. Not stored in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnedInvoices {
    counts: OwnedCounts,
    /// Empty maps are omitted.
    pub(crate) by_number: BTreeMap<(ApplicationId, Numbering), BTreeMap<u64, PaymentHash>>,
}

impl OwnedInvoices {
    /// Other canceled invoices leave memory at once, so they do not distort the count.
    pub(crate) fn tombstones(&self, owner: ApplicationId) -> u64 {
        self.counts.0.get(&(owner, InvoiceState::Canceled, true)).copied().unwrap_or(0)
    }

    pub(crate) fn insert(&mut self, invoice: &Invoice) {
        let Some(owner) = invoice.owner() else { return };
        self.counts.count(invoice);
        for (numbering, number) in numbers_of(invoice) {
            self.by_number.entry((owner, numbering)).or_default().insert(number, invoice.hash);
        }
    }

    pub(crate) fn remove(&mut self, invoice: &Invoice) {
        let Some(owner) = invoice.owner() else { return };
        self.counts.uncount(invoice);
        for (numbering, number) in numbers_of(invoice) {
            let numbers = self.by_number.entry((owner, numbering)).or_default();
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_number.remove(&(owner, numbering));
            }
        }
    }
}

fn numbers_of(invoice: &Invoice) -> impl Iterator<Item = (Numbering, u64)> {
    let numbers = [
        (Numbering::Added, invoice.add_index),
        (Numbering::Decided, invoice.decision_index),
        (Numbering::Settled, invoice.settle_index),
    ];
    numbers.into_iter().filter(|(_, number)| *number != 0)
}

/// What the state remembers about one owner's archived and pruned records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerHistory {
    pub(crate) received_msat: u64,
    pub(crate) sending: SendingTotals,
    pub(crate) last_archived_event: u64,
    pub(crate) last_pruned_event: u64,
}

/// The snapshot section of owned records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ownership {
    /// The owners of the events in memory, by sequence number.
    pub(crate) events: BTreeMap<u64, ApplicationId>,
    /// The invoices whose current version is in the archive.
    pub(crate) archived: OwnedCounts,
    histories: BTreeMap<ApplicationId, OwnerHistory>,
}

impl Ownership {
    pub(crate) fn history(&self, owner: ApplicationId) -> OwnerHistory {
        self.histories.get(&owner).copied().unwrap_or_default()
    }

    pub(crate) fn history_mut(&mut self, owner: ApplicationId) -> &mut OwnerHistory {
        self.histories.entry(owner).or_default()
    }

    pub(crate) fn owners_of_pruned_events(&self) -> impl Iterator<Item = ApplicationId> {
        self.histories.iter().filter(|(_, history)| history.last_pruned_event > 0).map(|(owner, _)| *owner)
    }

    pub(crate) fn invoice_counts(
        &self,
        in_memory: &OwnedInvoices,
        owner: ApplicationId,
    ) -> BTreeMap<InvoiceState, u64> {
        let mut counts = BTreeMap::<InvoiceState, u64>::new();
        for (state, more) in self.archived.of(owner).chain(in_memory.counts.of(owner)) {
            let count = counts.entry(state).or_default();
            *count = count.saturating_add(more);
        }
        counts
    }

    pub(crate) fn open_stored(&self, in_memory: &OwnedInvoices, owner: ApplicationId) -> u64 {
        self.archived.open_stored(owner).saturating_add(in_memory.counts.open_stored(owner))
    }

    pub(crate) fn note_event(&mut self, sequence: u64, owner: Option<ApplicationId>) {
        self.events.extend(owner.map(|owner| (sequence, owner)));
    }

    /// Counts a finished invoice that moves to the archive.
    pub(crate) fn note_finished(&mut self, invoice: &Invoice) {
        let Some(owner) = invoice.owner() else { return };
        self.archived.count(invoice);
        let history = self.history_mut(owner);
        history.received_msat = history.received_msat.saturating_add(invoice.received_msat.0);
    }

    /// Returns one record for each owner of the events that leave memory.
    pub(crate) fn archive_events(&mut self, events: &[Event]) -> Vec<ArchiveRecord> {
        let mut by_owner = BTreeMap::<ApplicationId, Vec<Event>>::new();
        for event in events {
            let Some(owner) = self.events.remove(&event.sequence) else { continue };
            self.history_mut(owner).last_archived_event = event.sequence;
            by_owner.entry(owner).or_default().push(event.clone());
        }
        by_owner.into_iter().map(|(owner, events)| ArchiveRecord::OwnedEvents { owner, events }).collect()
    }

    pub(crate) fn note_pruned(&mut self, record: &ArchiveRecord) {
        match record {
            ArchiveRecord::Invoice(archived) if archived.invoice.state != InvoiceState::Open => {
                self.archived.uncount(&archived.invoice);
            }
            ArchiveRecord::OwnedEvents { owner, events } => {
                self.history_mut(*owner).last_pruned_event = events.last().map_or(0, |last| last.sequence);
            }
            _ => {}
        }
    }
}

impl Applications {
    /// Returns the owner of an event that is in memory.
    #[must_use]
    pub fn event_owner(&self, sequence: u64) -> Option<ApplicationId> {
        self.ownership.events.get(&sequence).copied()
    }

    /// Returns what an application's finished invoices have received, including pruned ones.
    #[must_use]
    pub fn received_by(&self, owner: ApplicationId) -> Msat {
        Msat(self.ownership.history(owner).received_msat)
    }
}
