//! The rules for moving records to the archive. `pruning` removes them.
//!
//! * A finished invoice and the HTLCs of its set are archived by the entry that finishes the invoice. If more than
//!   [`INVOICES_PER_ENTRY_MAX`] finish at once, later entries archive the rest.
//! * The oldest [`EVENTS_PER_RECORD`] events are archived whenever at least [`EVENTS_IN_MEMORY`] would remain in
//!   memory.

use super::apply::ApplyEffects;
use super::archive::{ArchiveRecord, ArchiveTip, ArchivedInvoice, NewRecord, roll};
use super::archive_reads::LoadedRecords;
use super::extension::RecordExtension;
use super::index::RecordHandler;
use super::ownership::Ownership;
use super::parts::Part;
use super::pruning::PruningProgress;
use super::recovery::Recovery;
use super::shares::Shares;
use super::state::StateSinceLevel2;
use super::unpaid::UnpaidIndex;
use crate::types::PaymentHash;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of invoices that one entry archives, which bounds the cost of an entry.
pub(super) const INVOICES_PER_ENTRY_MAX: usize = 128;

/// The number of events kept in memory for subscribers that are nearly up to date.
pub(super) const EVENTS_IN_MEMORY: usize = 4_096;

pub(super) const EVENTS_PER_RECORD: usize = 256;

/// Moves records between memory and the archive, and prunes the archive.
pub(super) struct ArchiveHandler<'a> {
    pub(super) records: RecordHandler<'a>,
    pub(super) recalled: &'a LoadedRecords,
    pub(super) extended: &'a mut StateSinceLevel2,
    pub(super) unpaid: &'a mut UnpaidIndex,
    pub(super) parts: &'a mut BTreeMap<PaymentHash, Vec<Part>>,
    pub(super) deleted: &'a mut BTreeSet<PaymentHash>,
    pub(super) recovery: &'a mut Recovery,
    pub(super) ownership: &'a mut Ownership,
    pub(super) shares: &'a mut Shares,
    pub(super) pruning: &'a mut PruningProgress,
    pub(super) step: &'a mut ApplyEffects,
}

impl ArchiveTip {
    pub(super) fn push_record(&mut self, step: &mut ApplyEffects, record: ArchiveRecord) {
        self.push_extended(step, record, &RecordExtension::default());
    }

    pub(super) fn push_extended(
        &mut self,
        step: &mut ApplyEffects,
        record: ArchiveRecord,
        extension: &RecordExtension,
    ) {
        let bytes = record.encode(extension);
        let number = self.next;
        self.hash = roll(&self.hash, &bytes);
        self.next = number.saturating_add(1);
        step.archived.push(NewRecord { number, bytes, hash_after: self.hash, record });
    }
}

impl ArchiveHandler<'_> {
    /// Moves finished invoices and old events from memory to the archive.
    pub(super) fn archive_finished(&mut self) {
        let finished: Vec<_> =
            self.records.index.finished.iter().take(INVOICES_PER_ENTRY_MAX).copied().collect();
        finished.iter().for_each(|hash| self.archive_one(hash));
        while self.records.core.events.len() >= EVENTS_IN_MEMORY.saturating_add(EVENTS_PER_RECORD) {
            let events: Vec<_> = self.records.core.events.drain(..EVENTS_PER_RECORD).collect();
            let copies = self.ownership.archive_events(&events);
            self.extended.archive.push_record(self.step, ArchiveRecord::Events(events));
            for copy in copies {
                self.extended.archive.push_record(self.step, copy);
            }
        }
    }

    /// Moves a finished invoice to the archive, if it is in memory.
    pub(super) fn archive_one(&mut self, hash: &PaymentHash) {
        let Some(invoice) = self.records.take_invoice(hash) else { return };
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| self.records.take_htlc(key)).collect();
        let count = self.extended.archived_counts.entry(invoice.state).or_default();
        *count = count.saturating_add(1);
        self.ownership.note_finished(&invoice);
        let add_index = invoice.add_index;
        self.archive_invoice(ArchivedInvoice { invoice, htlcs });
        self.archive_parts(hash, add_index);
    }

    pub(super) fn archive_invoice(&mut self, archived: ArchivedInvoice) {
        let extension = RecordExtension::of_invoice(self.extended.feature_level(), &archived.invoice);
        self.extended.archive.push_extended(
            self.step,
            ArchiveRecord::Invoice(Box::new(archived)),
            &extension,
        );
    }

    /// Archives the parts of an invoice that has just been archived as finished.
    fn archive_parts(&mut self, hash: &PaymentHash, add_index: u64) {
        if let Some(parts) = self.parts.remove(hash) {
            self.extended.archive.push_record(self.step, ArchiveRecord::Parts { add_index, parts });
        }
    }
}
