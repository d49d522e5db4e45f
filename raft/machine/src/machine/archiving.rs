//! The rules for moving records to the archive and for pruning them.
//!
//! * A finished invoice and the HTLCs of its set are archived by the entry that finishes the invoice. If more than
//!   [`INVOICES_PER_ENTRY_MAX`] finish at once, later entries archive the rest.
//! * The oldest [`EVENTS_PER_RECORD`] events are archived whenever at least [`EVENTS_IN_MEMORY`] would remain in
//!   memory.
//! * If a retention period is set, records are pruned oldest first, once the period has passed and both the invoice and
//!   its HTLCs have expired. Until then, a replayed HTLC must find its recorded decision.
//! * A pruned outgoing payment that succeeded is appended again, without its details.

use super::apply::ApplyEffects;
use super::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, ArchivedInvoice, NewRecord, roll,
};
use super::archive_reads::LoadedRecords;
use super::command::Command;
use super::heights::HeightView;
use super::index::{RecordHandler, TOMBSTONE_SLACK_MS};
use super::model::InvoiceState;
use super::ownership::Ownership;
use super::parts::Part;
use super::recovery::Recovery;
use super::reply::{Reply, invalid};
use super::sending::{Outcome, OutgoingPayment, PaymentEnd, PaymentOrder};
use super::state::StateSinceLevel2;
use super::unpaid::UnpaidIndex;
use crate::types::{LogTimeMs, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of invoices that one entry archives, which bounds the cost of an entry.
pub(super) const INVOICES_PER_ENTRY_MAX: usize = 128;

/// The number of events kept in memory for subscribers that are nearly up to date.
pub(super) const EVENTS_IN_MEMORY: usize = 4_096;

pub(super) const EVENTS_PER_RECORD: usize = 256;

/// The maximum number of records that one tick prunes.
const FORGOTTEN_PER_TICK_MAX: usize = 256;

/// The minimum retention period: one hour.
const KEEP_FINISHED_MIN_MS: LogTimeMs = 3_600_000;

/// Moves records between memory and the archive, and prunes the archive.
pub(super) struct ArchiveHandler<'a> {
    pub(super) records: RecordHandler<'a>,
    pub(super) recalled: &'a LoadedRecords,
    pub(super) extended: &'a mut StateSinceLevel2,
    pub(super) resting: &'a mut UnpaidIndex,
    pub(super) parts: &'a mut BTreeMap<PaymentHash, Vec<Part>>,
    pub(super) deleted: &'a mut BTreeSet<PaymentHash>,
    pub(super) recovery: &'a mut Recovery,
    pub(super) ownership: &'a mut Ownership,
    pub(super) step: &'a mut ApplyEffects,
}

impl ArchiveTip {
    pub(super) fn push_record(&mut self, step: &mut ApplyEffects, record: ArchiveRecord) {
        let bytes = postcard::to_stdvec(&record).expect("serializing an archive record should not fail");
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
        for hash in finished {
            let Some(invoice) = self.records.take_invoice(&hash) else { continue };
            let keys = invoice.set.iter().flat_map(|set| &set.parts);
            let htlcs = keys.filter_map(|key| self.records.take_htlc(key)).collect();
            let count = self.extended.archived_counts.entry(invoice.state).or_default();
            *count = count.saturating_add(1);
            self.ownership.note_finished(&invoice);
            let add_index = invoice.add_index;
            self.extended
                .archive
                .push_record(self.step, ArchiveRecord::Invoice(Box::new(ArchivedInvoice { invoice, htlcs })));
            self.archive_parts(&hash, add_index);
        }
        while self.records.core.events.len() >= EVENTS_IN_MEMORY.saturating_add(EVENTS_PER_RECORD) {
            let events: Vec<_> = self.records.core.events.drain(..EVENTS_PER_RECORD).collect();
            let copies = self.ownership.archive_events(&events);
            self.extended.archive.push_record(self.step, ArchiveRecord::Events(events));
            for copy in copies {
                self.extended.archive.push_record(self.step, copy);
            }
        }
    }

    pub(super) fn set_retention(&mut self, keep_finished_ms: Option<LogTimeMs>) -> Reply {
        if keep_finished_ms.is_some_and(|keep_ms| keep_ms < KEEP_FINISHED_MIN_MS) {
            return invalid("finished invoices must be kept for an hour at least");
        }
        self.extended.keep_finished_ms = keep_finished_ms;
        Reply::Done
    }

    /// Prunes the oldest archive records whose retention period has passed. Runs before a tick is applied.
    pub(super) fn forget_archived(
        &mut self,
        command: &Command,
        archive: &dyn ArchiveLookup,
    ) -> Result<(), ArchiveUnreadable> {
        let (Command::Tick, Some(keep_ms)) = (command, self.extended.keep_finished_ms) else { return Ok(()) };
        let mut tip = self.extended.archive;
        let (mut forgotten, mut records) = (Vec::new(), Vec::new());
        while tip.first < tip.next && forgotten.len() < FORGOTTEN_PER_TICK_MAX {
            let (record, hash_after) = archive.record(tip.first)?;
            if !self.may_forget(&record, keep_ms) {
                break;
            }
            (tip.first, tip.first_hash) = (tip.first.saturating_add(1), hash_after);
            forgotten.push(state_of(&record));
            records.push(record);
        }
        self.extended.archive = tip;
        // A pruned record may hold an invoice that is still payable. Move such invoices back into memory.
        records.iter().for_each(|record| self.wake_recorded(record));
        for record in &records {
            if let ArchiveRecord::Invoice(archived) = record
                && archived.invoice.state != InvoiceState::Open
            {
                self.deleted.remove(&archived.invoice.hash);
            }
        }
        for record in records {
            self.ownership.note_pruned(&record);
            if let ArchiveRecord::Events(events) = &record
                && let Some(last) = events.last()
            {
                self.recovery.note_pruned_event(last.sequence);
            }
            if let ArchiveRecord::Payment(payment) = record {
                self.keep_paid_hash(*payment);
            }
        }
        for state in forgotten.into_iter().flatten() {
            if let Some(count) = self.extended.archived_counts.get_mut(&state) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    self.extended.archived_counts.remove(&state);
                }
            }
        }
        Ok(())
    }

    fn may_forget(&self, record: &ArchiveRecord, keep_ms: LogTimeMs) -> bool {
        let kept = |ended_ms: LogTimeMs| ended_ms.saturating_add(keep_ms) > self.records.core.time_ms;
        match record {
            ArchiveRecord::Events(events) => !events.last().is_some_and(|event| kept(event.time_ms)),
            // These belong to a preceding record, which has just been pruned.
            ArchiveRecord::Parts { .. } | ArchiveRecord::OwnedEvents { .. } => true,
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment) => {
                !payment.end.as_ref().is_some_and(|end| kept(end.archived_at_ms))
            }
            ArchiveRecord::Invoice(archived) if archived.invoice.state == InvoiceState::Open => {
                !kept(archived.invoice.created_at_ms)
            }
            ArchiveRecord::Invoice(archived) => {
                let invoice = &archived.invoice;
                let payable_ms = invoice.terms.expires_at_ms.saturating_add(TOMBSTONE_SLACK_MS);
                let heights = HeightView::of(self.records.core, self.extended, self.records.index);
                // A removed front node no longer reports heights or replays HTLCs.
                let past_expiry = archived.htlcs.iter().all(|htlc| {
                    heights.nodes.front_node(&htlc.key.node).is_none()
                        || heights.lowest_fresh_height().is_some_and(|height| height > htlc.incoming_expiry)
                });
                !kept(invoice.finalized_at_ms) && payable_ms <= self.records.core.time_ms && past_expiry
            }
        }
    }

    /// Archives the parts of an invoice that has just been archived as finished.
    fn archive_parts(&mut self, hash: &PaymentHash, add_index: u64) {
        if let Some(parts) = self.parts.remove(hash) {
            self.extended.archive.push_record(self.step, ArchiveRecord::Parts { add_index, parts });
        }
    }

    /// Appends a pruned payment to the archive again if it succeeded, without its payment request and routes. The
    /// cluster never forgets a paid hash, because it would otherwise pay it again or report it as unknown.
    fn keep_paid_hash(&mut self, mut payment: OutgoingPayment) {
        let Some(PaymentEnd { archived_at_ms, outcome: Outcome::Succeeded(success), .. }) = &mut payment.end
        else {
            return;
        };
        (*archived_at_ms, success.htlcs) = (self.records.core.time_ms, Vec::new());
        payment.order = PaymentOrder::default();
        self.extended.archive.push_record(self.step, ArchiveRecord::Payment(Box::new(payment)));
    }
}

/// Returns the invoice state under which `archived_counts` counts this record, if any.
fn state_of(record: &ArchiveRecord) -> Option<InvoiceState> {
    match record {
        ArchiveRecord::Invoice(archived) if archived.invoice.state == InvoiceState::Open => None,
        ArchiveRecord::Invoice(archived) => Some(archived.invoice.state),
        _ => None,
    }
}
