use super::keys::{OwnedKeys, page_key};
use super::{InvoiceOrder, RecordKeys};
use crate::machine::books::ledger::LedgerPage;
use crate::machine::model::Event;
use crate::machine::model::archive::{ArchiveRecord, ArchiveTip, ArchivedInvoice, NewRecord};
use crate::machine::model::parts::Part;
use crate::machine::sending::OutgoingPayment;
use crate::types::{CircuitKey, PaymentHash, Scope};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

/// A tip that contains every record.
pub(super) const ALL_RECORDS: ArchiveTip =
    ArchiveTip { first: 0, first_hash: [0; 32], next: u64::MAX, hash: [0; 32] };

/// An in-memory map of archive records with all their indexes.
#[derive(Debug, Default)]
pub(super) struct RecordMap {
    records: BTreeMap<u64, Arc<NewRecord>>,
    by_hash: BTreeSet<(PaymentHash, u64)>,
    by_htlc: BTreeSet<(CircuitKey, u64)>,
    by_number: BTreeMap<(Scope, InvoiceOrder, u64), u64>,
    by_event: BTreeMap<u64, u64>,
}

impl RecordMap {
    pub(super) fn get(&self, number: u64) -> Option<&Arc<NewRecord>> {
        self.records.get(&number)
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.records.first_key_value().map(|(number, _)| *number)
    }

    pub(super) fn range(&self, from: u64, until: u64) -> impl Iterator<Item = (u64, &Arc<NewRecord>)> {
        let range = if from < until { from..until } else { from..from };
        self.records.range(range).map(|(number, record)| (*number, record))
    }

    pub(super) fn insert(&mut self, record: Arc<NewRecord>) {
        let number = record.number;
        let keys = RecordKeys::of(&record.record);
        let owned = OwnedKeys::of(&record.record);
        self.by_hash
            .extend(keys.hash.into_iter().chain(owned.hashes.iter().copied()).map(|hash| (hash, number)));
        self.by_htlc.extend(keys.htlcs.iter().map(|key| (*key, number)));
        self.by_number.extend(number_keys(&keys, &owned).map(|key| (key, number)));
        self.by_event.extend(keys.first_event.map(|sequence| (sequence, number)));
        self.records.insert(number, record);
    }

    /// Removes a record. Index entries that point to a later record with the same keys are kept.
    pub(super) fn remove(&mut self, number: u64) {
        let Some(record) = self.records.remove(&number) else { return };
        let keys = RecordKeys::of(&record.record);
        let owned = OwnedKeys::of(&record.record);
        for hash in keys.hash.into_iter().chain(owned.hashes.iter().copied()) {
            self.by_hash.remove(&(hash, number));
        }
        for key in &keys.htlcs {
            self.by_htlc.remove(&(*key, number));
        }
        for key in number_keys(&keys, &owned) {
            remove_if(&mut self.by_number, &key, number);
        }
        if let Some(sequence) = &keys.first_event {
            remove_if(&mut self.by_event, sequence, number);
        }
    }

    pub(super) fn remove_before(&mut self, first: u64) {
        let numbers: Vec<u64> = self.records.range(..first).map(|(number, _)| *number).collect();
        for number in numbers {
            self.remove(number);
        }
    }

    /// Returns the latest record of the invoice with this hash among the records `tip.first..tip.next`.
    pub(super) fn of_hash(&self, tip: &ArchiveTip, hash: &PaymentHash) -> Option<&Arc<NewRecord>> {
        self.with_key(tip, *hash)
            .find(|new| matches!(&new.record, ArchiveRecord::Invoice(one) if one.invoice.hash == *hash))
    }

    /// Returns the latest record of an outgoing payment with this key among the records `tip.first..tip.next`.
    pub(super) fn of_payment(&self, tip: &ArchiveTip, key: PaymentHash) -> Option<&Arc<NewRecord>> {
        self.with_key(tip, key)
            .find(|new| matches!(new.record, ArchiveRecord::Payment(_) | ArchiveRecord::RefusedPayment(_)))
    }

    /// Returns the latest record of a ledger page.
    pub(super) fn of_page(&self, number: u64) -> Option<&Arc<NewRecord>> {
        self.with_key(&ALL_RECORDS, page_key(number))
            .find(|new| matches!(new.record, ArchiveRecord::Ledger(_)))
    }

    /// Returns the records with this key in the hash index, newest first. They can be of any kind, because a client
    /// can choose any key as the hash of a hold invoice.
    pub(super) fn with_key(
        &self,
        tip: &ArchiveTip,
        key: PaymentHash,
    ) -> impl Iterator<Item = &Arc<NewRecord>> {
        let found = self.by_hash.range((key, tip.first)..(key, tip.next.max(tip.first)));
        found.rev().filter_map(|(_, number)| self.records.get(number))
    }

    /// Returns the records of the invoice that this HTLC paid, newest first. There are several if retention moved it.
    pub(super) fn with_htlc(&self, key: &CircuitKey) -> impl Iterator<Item = &Arc<NewRecord>> + use<'_> {
        let found = self.by_htlc.range((*key, 0)..=(*key, u64::MAX));
        found.rev().filter_map(|(_, number)| self.records.get(number))
    }

    /// Returns the invoice records whose index value is in the range, in ascending order.
    pub(super) fn numbered(
        &self,
        scope: Scope,
        order: InvoiceOrder,
        numbers: &RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, &Arc<NewRecord>)> {
        let end = if numbers.is_empty() {
            Bound::Excluded((scope, order, *numbers.start()))
        } else {
            Bound::Included((scope, order, *numbers.end()))
        };
        self.by_number
            .range((Bound::Included((scope, order, *numbers.start())), end))
            .filter_map(|((_, _, key), number)| self.records.get(number).map(|record| (*key, record)))
    }

    /// Returns event records, each with the sequence number of its first event. The first record is the one that would
    /// contain event `sequence + 1`, so it may contain earlier events too.
    pub(super) fn events_after(&self, sequence: u64) -> impl Iterator<Item = (u64, &Arc<NewRecord>)> {
        let first = self.by_event.range(..=sequence.saturating_add(1)).next_back();
        let first = first.map_or(0, |(first, _)| *first);
        self.by_event
            .range(first..)
            .filter_map(|(first, number)| self.records.get(number).map(|record| (*first, record)))
    }
}

fn number_keys(keys: &RecordKeys, owned: &OwnedKeys) -> impl Iterator<Item = (Scope, InvoiceOrder, u64)> {
    let owned = owned.numbers.iter().map(|&(owner, order, value)| (Scope::Application(owner), order, value));
    keys.numbers.iter().map(|&(order, value)| (Scope::Cluster, order, value)).chain(owned)
}

fn remove_if<K: Ord>(map: &mut BTreeMap<K, u64>, key: &K, number: u64) {
    if map.get(key) == Some(&number) {
        map.remove(key);
    }
}

pub(super) fn into_invoice(record: ArchiveRecord) -> Option<ArchivedInvoice> {
    match record {
        ArchiveRecord::Invoice(archived) => Some(*archived),
        _ => None,
    }
}

pub(super) fn invoice_in(record: &ArchiveRecord) -> Option<ArchivedInvoice> {
    match record {
        ArchiveRecord::Invoice(archived) => Some(ArchivedInvoice::clone(archived)),
        _ => None,
    }
}

pub(super) fn payment_in(record: &ArchiveRecord) -> Option<OutgoingPayment> {
    match record {
        ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment) => {
            Some(OutgoingPayment::clone(payment))
        }
        _ => None,
    }
}

pub(super) fn into_page(record: ArchiveRecord) -> Option<LedgerPage> {
    match record {
        ArchiveRecord::Ledger(page) => Some(*page),
        _ => None,
    }
}

pub(super) fn parts_in(record: &ArchiveRecord) -> &[Part] {
    match record {
        ArchiveRecord::Parts { parts, .. } => parts,
        _ => &[],
    }
}

pub(super) fn events_in(record: &ArchiveRecord, sequence: u64) -> impl Iterator<Item = Event> {
    let events = match record {
        ArchiveRecord::Events(events) => events.as_slice(),
        _ => &[],
    };
    events.iter().filter(move |event| event.sequence > sequence).cloned()
}
