//! Derives rows from the final events of invoices and the ends of outgoing payments, and adds them to the ledger.
//!
//! An entry books what it has finished itself. That is still in memory, so it needs no disk read.

use crate::machine::books::ledger::{Ledger, Progress};
use crate::machine::model::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveUnreadable, ArchivedInvoice, EmptyArchive,
};
use crate::machine::model::ledger_row::{LedgerRow, pays_own_invoice};
use crate::machine::model::payment::OutgoingPayment;
use crate::machine::model::{Event, EventKind, FinalState, Invoice, Step};
use crate::machine::state::State;
use crate::types::{ApplicationId, CircuitKey, PaymentHash};

/// One addition to the ledger.
pub(crate) enum Booking {
    /// The rows of an incoming or outgoing payment. One that failed has none.
    Payment(PaymentHash, Vec<LedgerRow>),
    /// The rows of one side of a payment without a route, which have their mark.
    Marked(Vec<LedgerRow>),
    Unexpected(CircuitKey, LedgerRow),
}

impl State {
    /// Books the events and payments of the current entry. All earlier ones must be booked.
    pub(crate) fn book_entry(&mut self, step: &mut Step) -> Result<(), ArchiveUnreadable> {
        let mut bookings = Vec::new();
        for event in &step.emitted {
            let owner = self.applications.ownership.events.get(&event.sequence).copied();
            bookings.extend(self.booking_of_event(event, owner, &EmptyArchive)?);
        }
        for new in &step.archived {
            // Retention appends earlier payments again.
            if let ArchiveRecord::Payment(payment) = &new.record
                && payment.end.as_ref().is_some_and(|end| end.sequence > self.books.ledger.booked.payment)
            {
                bookings.push(self.booking_of_payment(payment, &EmptyArchive)?);
            }
        }
        // An HTLC has no event if its invoice is unknown, or if it was settled before its hold invoice was canceled.
        for htlc in self
            .receiving
            .unexpected_settles()
            .filter(|htlc| !self.books.ledger.unexpected.contains_key(&htlc.key))
        {
            let invoice = self.receiving.invoice(&htlc.hash).or_else(|| step.loaded.invoices.get(&htlc.hash));
            let row = LedgerRow::of_htlc(htlc, self.now.time_ms, invoice.and_then(Invoice::owner));
            bookings.push(Booking::Unexpected(htlc.key, row));
        }
        self.book(step, bookings);
        if !self.is_all_booked() {
            self.books.ledger.booked = self.full_progress(step);
        }
        Ok(())
    }

    pub(crate) fn book(&mut self, step: &mut Step, bookings: Vec<Booking>) {
        for booking in bookings {
            match booking {
                Booking::Payment(hash, rows) => self.book_payment(step, hash, rows),
                Booking::Marked(rows) => rows.into_iter().for_each(|row| self.book_row(step, row)),
                Booking::Unexpected(key, row) => {
                    self.books.ledger.unexpected.entry(key).or_insert(row);
                }
            }
        }
    }

    /// The side of an internal payment that ends first finds the other one in memory, and leaves a note for it.
    fn book_payment(&mut self, step: &mut Step, hash: PaymentHash, rows: Vec<LedgerRow>) {
        let is_second_side = self.books.ledger.half_booked.remove(&hash);
        if !is_second_side && rows.iter().any(|row| row.is_internal) {
            self.books.ledger.half_booked.insert(hash);
        } else if is_second_side && rows.is_empty() {
            self.books.ledger.paid_by_others.insert(hash);
        }
        for row in rows {
            self.book_row(step, LedgerRow { is_internal: row.is_internal || is_second_side, ..row });
        }
    }

    fn book_row(&mut self, step: &mut Step, row: LedgerRow) {
        if let Some(page) = self.books.ledger.add(row) {
            step.archived.push(ArchiveRecord::Ledger(Box::new(page)).into());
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
                let htlc =
                    self.receiving.htlc(&key).filter(|_| self.receiving.index.unexpected.contains(&key));
                return Ok(
                    htlc.map(|htlc| Booking::Unexpected(key, LedgerRow::of_htlc(htlc, event.time_ms, owner)))
                );
            }
            _ => return Ok(None),
        };
        // A later invoice can have the hash of a pruned one, but no unbooked invoice is pruned at this level.
        let is_old = event.sequence <= self.books.ledger.last_old_event;
        let found = self.invoice_with_htlcs(&event.hash, archive)?;
        let found = found.filter(|one| !is_old || one.invoice.created_at_ms <= event.time_ms);
        let Some(ArchivedInvoice { invoice, htlcs }) = found else {
            let row = LedgerRow::of_pruned_invoice(event, received_msat, owner);
            return Ok(Some(Booking::Payment(event.hash, vec![row])));
        };
        // The event is later than the payment if a restore has emitted it again, or had to ask the front nodes.
        let ended_ms =
            self.books.ledger.unreported.get(&event.hash).copied().unwrap_or(invoice.finalized_at_ms);
        let time_ms = if is_old { event.time_ms } else { event.time_ms.min(ended_ms) };
        if invoice.is_paid_internally() {
            return Ok(Some(Booking::Marked(LedgerRow::of_invoice(&invoice, &htlcs, time_ms))));
        }
        let is_internal = match self.sending.payment_in_flight(&event.hash) {
            Some(payment) => pays_own_invoice(&invoice, payment),
            None => archive
                .payment(self.books.archive_tip(), &event.hash)?
                .is_some_and(|one| pays_own_invoice(&invoice, &one)),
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
        row.time_ms = self.books.recovered_payment_ms(&payment.hash).unwrap_or(row.time_ms);
        let found = self.invoice_with_htlcs(&payment.hash, archive)?;
        row.is_internal = found.is_some_and(|found| pays_own_invoice(&found.invoice, payment));
        Ok(Booking::Payment(payment.hash, vec![row]))
    }

    fn invoice_with_htlcs(
        &self,
        hash: &PaymentHash,
        archive: &dyn ArchiveLookup,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        let Some(invoice) = self.receiving.invoice(hash) else {
            return archive.invoice(self.books.archive_tip(), hash);
        };
        let keys = invoice.set.iter().flat_map(|set| &set.parts);
        let htlcs = keys.filter_map(|key| self.receiving.htlc(key)).cloned().collect();
        Ok(Some(ArchivedInvoice { invoice: invoice.clone(), htlcs }))
    }

    /// Returns the ledger, unless the feature level is too low or ticks are still booking earlier payments.
    #[must_use]
    pub fn ledger(&self) -> Option<&Ledger> {
        (self.rules.ledger && self.is_all_booked()).then_some(&self.books.ledger)
    }

    pub(crate) fn has_ledger_backlog(&self) -> bool {
        self.rules.ledger && !self.is_all_booked()
    }

    pub(crate) fn is_all_booked(&self) -> bool {
        let Progress { event, payment, .. } = self.books.ledger.booked;
        (event, payment) == (self.receiving.last_event, self.payment_sequence())
    }

    /// Returns the progress of a ledger that lacks nothing.
    pub(super) fn full_progress(&self, step: &Step) -> Progress {
        Progress {
            event: self.receiving.last_event,
            payment: self.payment_sequence(),
            record: self.books.next_record(step),
        }
    }
}
