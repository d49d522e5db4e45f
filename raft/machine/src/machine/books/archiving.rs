//! The rules for moving records to the archive. `pruning` removes them.
//!
//! * A finished invoice and the HTLCs of its set are archived by the entry that finishes the invoice. If more than
//!   [`INVOICES_PER_ENTRY_MAX`] finish at once, later entries archive the rest.
//! * The oldest [`EVENTS_PER_RECORD`] events are archived whenever at least [`EVENTS_IN_MEMORY`] would remain in
//!   memory.

use super::ArchiveHandler;
use crate::machine::model::archive::{ArchiveRecord, ArchivedInvoice};
use crate::types::PaymentHash;

/// The maximum number of invoices that one entry archives, which bounds the cost of an entry.
pub(super) const INVOICES_PER_ENTRY_MAX: usize = 128;

/// The number of events kept in memory for subscribers that are nearly up to date.
pub(super) const EVENTS_IN_MEMORY: usize = 4_096;

pub(super) const EVENTS_PER_RECORD: usize = 256;

impl ArchiveHandler<'_> {
    /// Moves finished invoices and old events from memory to the archive.
    pub(crate) fn archive_finished(&mut self) {
        let finished: Vec<_> =
            self.receiving.index.finished.iter().take(INVOICES_PER_ENTRY_MAX).copied().collect();
        finished.iter().for_each(|hash| self.archive_one(hash));
        while self.receiving.events.len() >= EVENTS_IN_MEMORY.saturating_add(EVENTS_PER_RECORD) {
            let events: Vec<_> = self.receiving.events.drain(..EVENTS_PER_RECORD).collect();
            let copies = self.applications.ownership.archive_events(&events);
            self.step.archived.push(ArchiveRecord::Events(events).into());
            for copy in copies {
                self.step.archived.push(copy.into());
            }
        }
    }

    /// Moves a finished invoice to the archive, if it is in memory.
    pub(crate) fn archive_one(&mut self, hash: &PaymentHash) {
        let Some(invoice) = self.edit().take_invoice(hash) else { return };
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| self.edit().take_htlc(key)).collect();
        let count = self.books.archived_counts.entry(invoice.state).or_default();
        *count = count.saturating_add(1);
        self.applications.ownership.note_finished(&invoice);
        let add_index = invoice.add_index;
        self.archive_invoice(ArchivedInvoice { invoice, htlcs });
        self.archive_parts(hash, add_index);
    }

    pub(super) fn archive_invoice(&mut self, archived: ArchivedInvoice) {
        self.step.archived.push(ArchiveRecord::Invoice(Box::new(archived)).into());
    }

    /// Archives the parts of an invoice that has just been archived as finished.
    fn archive_parts(&mut self, hash: &PaymentHash, add_index: u64) {
        if let Some(parts) = self.receiving.parts.remove(hash) {
            self.step.archived.push(ArchiveRecord::Parts { add_index, parts }.into());
        }
    }
}
