//! Derives rows from the final events of invoices and the ends of outgoing payments, and adds them to the ledger.
//!
//! An entry books what it has finished itself. That is still in memory, so it needs no disk read.

use super::row::{LedgerRow, is_internal};
use crate::machine::apply::ApplyEffects;
use crate::machine::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveUnreadable, ArchivedInvoice, EmptyArchive,
};
use crate::machine::model::{Event, EventKind, FinalState, Invoice};
use crate::machine::sending::OutgoingPayment;
use crate::machine::state::State;
use crate::types::{ApplicationId, CircuitKey, PaymentHash};

/// One addition to the ledger.
pub(super) enum Booking {
    /// The rows of an incoming or outgoing payment. One that failed has none.
    Payment(PaymentHash, Vec<LedgerRow>),
    /// The rows of one side of a payment without a route, which have their mark.
    Marked(Vec<LedgerRow>),
    Unexpected(CircuitKey, LedgerRow),
}

impl State {
    /// Books the events and payments of the current entry. All earlier ones must be booked.
    pub(in crate::machine) fn book_entry(
        &mut self,
        step: &mut ApplyEffects,
    ) -> Result<(), ArchiveUnreadable> {
        let mut bookings = Vec::new();
        for event in &step.emitted {
            let owner = self.ownership.events.get(&event.sequence).copied();
            bookings.extend(self.booking_of_event(event, owner, &EmptyArchive)?);
        }
        for new in &step.archived {
            // Retention appends earlier payments again.
            if let ArchiveRecord::Payment(payment) = &new.record
                && payment.end.as_ref().is_some_and(|end| end.sequence > self.ledger.booked.payment)
            {
                bookings.push(self.booking_of_payment(payment, &EmptyArchive)?);
            }
        }
        // An HTLC has no event if its invoice is unknown, or if it was settled before its hold invoice was canceled.
        for htlc in self.unexpected_settles().filter(|htlc| !self.ledger.unexpected.contains_key(&htlc.key)) {
            let invoice = self.core.invoice(&htlc.hash).or_else(|| self.recalled.invoices.get(&htlc.hash));
            let row = LedgerRow::of_htlc(htlc, self.core.time_ms, invoice.and_then(Invoice::owner));
            bookings.push(Booking::Unexpected(htlc.key, row));
        }
        self.book(step, bookings);
        if !self.is_all_booked() {
            self.ledger.booked = self.full_progress();
        }
        Ok(())
    }

    pub(super) fn book(&mut self, step: &mut ApplyEffects, bookings: Vec<Booking>) {
        for booking in bookings {
            match booking {
                Booking::Payment(hash, rows) => self.book_payment(step, hash, rows),
                Booking::Marked(rows) => rows.into_iter().for_each(|row| self.book_row(step, row)),
                Booking::Unexpected(key, row) => {
                    self.ledger.unexpected.entry(key).or_insert(row);
                }
            }
        }
    }

    /// The side of an internal payment that ends first finds the other one in memory, and leaves a note for it.
    fn book_payment(&mut self, step: &mut ApplyEffects, hash: PaymentHash, rows: Vec<LedgerRow>) {
        let is_second_side = self.ledger.half_booked.remove(&hash);
        if !is_second_side && rows.iter().any(|row| row.is_internal) {
            self.ledger.half_booked.insert(hash);
        } else if is_second_side && rows.is_empty() {
            self.ledger.paid_by_others.insert(hash);
        }
        for row in rows {
            self.book_row(step, LedgerRow { is_internal: row.is_internal || is_second_side, ..row });
        }
    }

    fn book_row(&mut self, step: &mut ApplyEffects, row: LedgerRow) {
        if let Some(page) = self.ledger.add(row) {
            self.extended.archive.push_record(step, ArchiveRecord::Ledger(Box::new(page)));
        }
    }

    /// Parts follow their invoice's final event, because that is the only event that a restore always recovers.
    pub(super) fn booking_of_event(
        &self,
        event: &Event,
        owner: Option<ApplicationId>,
        archive: &dyn ArchiveLookup,
    ) -> Result<Option<Booking>, ArchiveUnreadable> {
        let received_msat = match event.kind {
            EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => received_msat,
            EventKind::HtlcFinal { key, state: FinalState::Settled | FinalState::OperatorSettled } => {
                let htlc = self.htlc(&key).filter(|_| self.index.unexpected.contains(&key));
                return Ok(
                    htlc.map(|htlc| Booking::Unexpected(key, LedgerRow::of_htlc(htlc, event.time_ms, owner)))
                );
            }
            _ => return Ok(None),
        };
        // A later invoice can have the hash of a pruned one, but no unbooked invoice is pruned at this level.
        let is_old = event.sequence <= self.ledger.last_old_event;
        let found = self.invoice_with_htlcs(&event.hash, archive)?;
        let found = found.filter(|one| !is_old || one.invoice.created_at_ms <= event.time_ms);
        let Some(ArchivedInvoice { invoice, htlcs }) = found else {
            let row = LedgerRow::of_pruned_invoice(event, received_msat, owner);
            return Ok(Some(Booking::Payment(event.hash, vec![row])));
        };
        // The event is later than the payment if a restore has emitted it again, or had to ask the front nodes.
        let ended_ms = self.ledger.unreported.get(&event.hash).copied().unwrap_or(invoice.finalized_at_ms);
        let time_ms = if is_old { event.time_ms } else { event.time_ms.min(ended_ms) };
        if invoice.is_paid_internally() {
            return Ok(Some(Booking::Marked(LedgerRow::of_invoice(&invoice, &htlcs, time_ms))));
        }
        let is_internal = match self.payment_in_flight(&event.hash) {
            Some(payment) => is_internal(&invoice, payment),
            None => archive
                .payment(self.archive_tip(), &event.hash)?
                .is_some_and(|one| is_internal(&invoice, &one)),
        };
        let rows = LedgerRow::of_invoice(&invoice, &htlcs, time_ms).into_iter();
        Ok(Some(Booking::Payment(event.hash, rows.map(|row| LedgerRow { is_internal, ..row }).collect())))
    }

    pub(super) fn booking_of_payment(
        &self,
        payment: &OutgoingPayment,
        archive: &dyn ArchiveLookup,
    ) -> Result<Booking, ArchiveUnreadable> {
        if payment.is_internal() {
            return Ok(Booking::Marked(Vec::from_iter(LedgerRow::of_payment(payment))));
        }
        let Some(mut row) = LedgerRow::of_payment(payment) else {
            return Ok(Booking::Payment(payment.hash, Vec::new()));
        };
        row.time_ms = self.recovered_payment_ms(&payment.hash).unwrap_or(row.time_ms);
        let found = self.invoice_with_htlcs(&payment.hash, archive)?;
        row.is_internal = found.is_some_and(|found| is_internal(&found.invoice, payment));
        Ok(Booking::Payment(payment.hash, vec![row]))
    }

    fn invoice_with_htlcs(
        &self,
        hash: &PaymentHash,
        archive: &dyn ArchiveLookup,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        let Some(invoice) = self.core.invoice(hash) else { return archive.invoice(self.archive_tip(), hash) };
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| self.htlc(key)).cloned().collect();
        Ok(Some(ArchivedInvoice { invoice: invoice.clone(), htlcs }))
    }
}
