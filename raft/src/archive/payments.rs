//! Queries for outgoing payments, which are in memory while they are in flight and in the archive afterwards.

use super::records::payment_in;
use super::state_cell::StateCell;
use super::{InvoiceOrder, InvoicePage, ScopedCell, Selection};
use crate::machine::ScopedState;
use crate::machine::State;
use crate::machine::model::archive::{ArchiveTip, ArchiveUnreadable};
use crate::machine::sending::OutgoingPayment;
use crate::types::{PaymentHash, Scope};
use std::ops::RangeInclusive;

impl StateCell {
    /// Returns the latest payment with this hash that is not internal. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_payment(&self, hash: &PaymentHash) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.find_with(
            |state| state.sending.payment_in_flight(hash).cloned(),
            |tip| self.archive().payment(tip, hash),
        )
    }

    /// Returns the latest internal payment with this hash. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_internal_payment(
        &self,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        if !self.read(|state| state.receiving.may_have_paid_internally()) {
            return Ok(None);
        }
        self.find_with(
            |state| state.sending.internal_payment(hash).cloned(),
            |tip| self.archive().internal_payment(tip, hash),
        )
    }

    /// Returns the payment that the idempotency key with this id has started. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_keyed_payment(&self, id: &[u8; 32]) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.find_with(
            |state| state.sending.keyed_payment(id).cloned(),
            |tip| self.archive().keyed_payment(tip, id),
        )
    }

    fn find_with(
        &self,
        in_memory: impl Fn(&State) -> Option<OutgoingPayment>,
        in_archive: impl Fn(&ArchiveTip) -> Result<Option<OutgoingPayment>, ArchiveUnreadable>,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        loop {
            let (found, tip) = self.read(|state| (in_memory(state), *state.books.archive_tip()));
            if found.is_some() {
                return Ok(found);
            }
            let archived = in_archive(&tip)?;
            // Pruning moves a paid hash to a new record, which is beyond the tip that was read.
            if archived.is_some() || self.read(|state| state.books.archive_tip().first) == tip.first {
                return Ok(archived);
            }
        }
    }

    /// Returns up to `limit` starts and ends of payments, each with its sequence number. A number that equals the
    /// payment's `index` is its start. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn payment_events(
        &self,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        self.scoped(Scope::Cluster).payment_events(numbers, newest_first, limit)
    }
}

impl ScopedCell<'_> {
    /// Returns the latest payment with this hash. An application gets a payment without an owner if that has not failed,
    /// because it may be the sender, and otherwise its own latest. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn find_payment(&self, hash: &PaymentHash) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let both = self.cell.find_payment(hash)?.into_iter().chain(self.cell.find_internal_payment(hash)?);
        let (live, failed): (Vec<_>, Vec<_>) = both.partition(|one| !one.has_failed());
        match live.into_iter().find(|one| one.is_trackable_in(self.scope)) {
            None if self.scope == Scope::Cluster => Ok(failed.into_iter().max_by_key(|one| one.index)),
            None => self.owned_payment(hash),
            live => Ok(live),
        }
    }

    /// Returns the value of `follows` for a command that starts a payment in this scope. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn payment_to_follow(&self, hash: &PaymentHash) -> Result<u64, ArchiveUnreadable> {
        let known = [
            self.cell.find_payment(hash)?,
            self.cell.find_internal_payment(hash)?,
            self.owned_payment(hash)?,
        ];
        Ok(known.iter().flatten().map(|payment| payment.index).max().unwrap_or(0))
    }

    /// Returns the current version of a payment that [`Self::find_payment`] returned earlier, even if it has no owner
    /// and has failed since. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn payment_at(&self, index: u64) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let mut found = self.cell.payment_events(index..=index, false, 1)?;
        if found.is_empty() {
            found = self.payment_events(index..=index, false, 1)?;
        }
        Ok(found.pop().map(|(_, payment)| payment).filter(|payment| payment.is_trackable_in(self.scope)))
    }

    fn owned_payment(&self, hash: &PaymentHash) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let Scope::Application(owner) = self.scope else { return Ok(None) };
        let tip = self.cell.read(|state| *state.books.archive_tip());
        self.cell.archive().owned_payment(&tip, owner, hash)
    }

    /// Returns the starts and ends of payments like [`StateCell::payment_events`].
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn payment_events(
        &self,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        let (first, last) = numbers.into_inner();
        let page = InvoicePage { order: InvoiceOrder::Payments, first, last, newest_first, limit };
        let read = self.read(|state| PaymentRead::begin(state, page));
        self.finish_read(read, None)
    }

    /// Lists the payments of a page that are in flight or in a selection, and possibly others. Only an empty result means that
    /// there are no more. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn select_payments(
        &self,
        mut page: InvoicePage,
        selection: &Selection,
    ) -> Result<Vec<OutgoingPayment>, ArchiveUnreadable> {
        while page.first <= page.last && page.limit > 0 {
            let (mut read, indexes) = self.read(|state| {
                let tip = state.unscoped().books.archive_tip();
                (
                    PaymentRead::begin(state, page),
                    self.cell.archive().select(tip, self.scope, selection, page),
                )
            });
            let covered = page.covered_by(indexes.as_deref().unwrap_or_default(), |index| *index);
            read.page = InvoicePage { last: covered.last.min(read.page.last), ..covered };
            let events = self.finish_read(read, indexes.as_deref())?;
            page = page.after(covered.covered_by(&events, |(sequence, _)| *sequence).end());
            let starts = events.into_iter().filter(|(sequence, payment)| *sequence == payment.index);
            let payments: Vec<_> = starts.map(|(_, payment)| payment).collect();
            if !payments.is_empty() {
                return Ok(payments);
            }
        }
        Ok(Vec::new())
    }

    /// Adds the archived events with these sequence numbers, or all of the page.
    fn finish_read(
        &self,
        read: PaymentRead,
        numbers: Option<&[u64]>,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        let (PaymentRead { page, first_record, in_flight: mut events }, archive) =
            (read, self.cell.archive());
        for run in page.runs(numbers).into_iter().filter(|run| run.first <= run.last) {
            if let Scope::Application(owner) = self.scope {
                let found = archive.owned(first_record..u64::MAX, owner, run)?;
                events.extend(
                    found.iter().filter_map(|(sequence, record)| Some((*sequence, payment_in(record)?))),
                );
            } else {
                events.extend(archive.payments(
                    first_record,
                    run.first..=run.last,
                    run.newest_first,
                    run.limit,
                )?);
            }
        }
        page.arrange(&mut events, |(sequence, _)| *sequence);
        Ok(events)
    }
}

/// The part of a page of payments that is in the state.
struct PaymentRead {
    /// The page, up to the state's last event.
    page: InvoicePage,
    first_record: u64,
    in_flight: Vec<(u64, OutgoingPayment)>,
}

impl PaymentRead {
    fn begin(state: ScopedState<'_>, page: InvoicePage) -> Self {
        let page = InvoicePage { last: state.unscoped().payment_sequence().min(page.last), ..page };
        let mut in_flight: Vec<_> = state.payments_in_flight().collect();
        page.arrange(&mut in_flight, |payment| payment.index);
        let in_flight = in_flight.into_iter().map(|payment| (payment.index, payment.clone())).collect();
        Self { page, first_record: state.unscoped().books.archive_tip().first, in_flight }
    }
}
