//! Books the payments from before an upgrade, and those that a restore has recovered. Each tick books the oldest ones,
//! and retention waits until none is left.

use super::booking::Booking;
use crate::machine::books::ledger::Progress;
use crate::machine::model::archive::{ArchiveLookup, ArchiveRecord, ArchiveUnreadable};
use crate::machine::model::payment::OutgoingPayment;
use crate::machine::model::{Event, Step};
use crate::machine::state::State;
use crate::types::{ApplicationId, LogTimeMs};
use std::collections::{BTreeMap, VecDeque};

// These bound the cost of one tick. They determine the state, so they never change.
const EVENTS_PER_TICK: usize = 1_024;
const RECORDS_PER_TICK: u64 = 2_048;
const PAYMENTS_PER_TICK: usize = 256;

/// What one tick adds to the ledger.
#[derive(Default)]
pub(crate) struct BacklogBatch {
    bookings: Vec<Booking>,
    progress: Progress,
    /// The time of the first event, if earlier ones were pruned.
    pruned_until_ms: Option<LogTimeMs>,
    /// Whether the batch has the rest of the backlog.
    pub(crate) is_last: bool,
}

/// The oldest unbooked events.
#[derive(Default)]
struct UnbookedEvents {
    /// Each with the number of its archive record, or with the next number if it is in memory.
    events: VecDeque<(u64, Event)>,
    /// The owners of the archived events, by sequence number.
    owners: BTreeMap<u64, ApplicationId>,
    next_record: u64,
    has_more: bool,
}

/// The sequence number and time of a payment's end.
type PaymentEnd = (u64, LogTimeMs, OutgoingPayment);

impl State {
    /// Merges the oldest unbooked events and payments by time.
    pub(crate) fn read_backlog(
        &self,
        archive: &dyn ArchiveLookup,
    ) -> Result<BacklogBatch, ArchiveUnreadable> {
        let UnbookedEvents { mut events, owners, next_record, has_more } = self.unbooked_events(archive)?;
        let mut payments = self.unbooked_payments(archive)?;
        let has_more_payments = payments.len() == PAYMENTS_PER_TICK;
        let mut batch = BacklogBatch { progress: self.books.ledger.booked, ..BacklogBatch::default() };
        let first = events.front().filter(|(_, first)| {
            batch.progress.event == 0 && self.restore.are_events_pruned(0, first.sequence)
        });
        batch.pruned_until_ms = first.map(|(_, first)| first.time_ms);
        while !((events.is_empty() && has_more) || (payments.is_empty() && has_more_payments)) {
            let payment_ms = payments.front().map_or(LogTimeMs::MAX, |(_, time_ms, _)| *time_ms);
            if let Some((_, event)) = events.front().filter(|(_, event)| event.time_ms <= payment_ms) {
                let owner = owners
                    .get(&event.sequence)
                    .or_else(|| self.applications.ownership.events.get(&event.sequence));
                batch.bookings.extend(self.booking_of_event(event, owner.copied(), archive)?);
                batch.progress.event = event.sequence;
                events.pop_front();
            } else if let Some((sequence, _, listed)) = payments.pop_front() {
                // An archive that is ahead of the state lists the copy that retention has left without its order.
                let paid = if listed.has_failed() || listed.is_internal() {
                    None
                } else {
                    archive.payment(self.books.archive_tip(), &listed.hash)?
                };
                batch.bookings.push(self.booking_of_payment(&paid.unwrap_or(listed), archive)?);
                batch.progress.payment = sequence;
            } else {
                return Ok(BacklogBatch {
                    progress: self.full_progress(&Step::default()),
                    is_last: true,
                    ..batch
                });
            }
        }
        batch.progress.record = events.front().map_or(next_record, |(record, _)| *record);
        Ok(batch)
    }

    pub(crate) fn book_backlog(&mut self, step: &mut Step, batch: BacklogBatch) {
        if let Some(time_ms) = batch.pruned_until_ms {
            for owner in self.applications.ownership.owners_of_pruned_events().map(Some).chain([None]) {
                self.books.ledger.note_pruned(owner, time_ms);
            }
        }
        self.book(step, batch.bookings);
        self.books.ledger.booked = batch.progress;
    }

    /// Reads the records in their order, because the owners of an event record follow it.
    fn unbooked_events(&self, archive: &dyn ArchiveLookup) -> Result<UnbookedEvents, ArchiveUnreadable> {
        let (tip, after) = (self.books.archive_tip(), self.books.ledger.booked.event);
        let first = self.books.ledger.booked.record.max(tip.first);
        let mut found = UnbookedEvents::default();
        for number in first..tip.next {
            let is_enough =
                found.events.len() >= EVENTS_PER_TICK || number.saturating_sub(first) >= RECORDS_PER_TICK;
            match archive.record(number)?.0 {
                ArchiveRecord::OwnedEvents { owner, events } => {
                    found.owners.extend(events.iter().map(|event| (event.sequence, owner)));
                }
                _ if is_enough => return Ok(UnbookedEvents { next_record: number, has_more: true, ..found }),
                ArchiveRecord::Events(events) => {
                    let unbooked = events.into_iter().filter(|event| event.sequence > after);
                    found.events.extend(unbooked.map(|event| (number, event)));
                }
                _ => {}
            }
        }
        let mut in_memory = self.receiving.events_after(after).map(|event| (tip.next, event.clone()));
        found.events.extend(in_memory.by_ref().take(EVENTS_PER_TICK));
        Ok(UnbookedEvents { next_record: tip.next, has_more: in_memory.next().is_some(), ..found })
    }

    /// Counts only ends, because an archive that is ahead of the state also lists the starts of payments in flight.
    fn unbooked_payments(
        &self,
        archive: &dyn ArchiveLookup,
    ) -> Result<VecDeque<PaymentEnd>, ArchiveUnreadable> {
        let (tip, last) = (self.books.archive_tip(), self.payment_sequence());
        let (mut ends, mut after) = (VecDeque::new(), self.books.ledger.booked.payment);
        while tip.first < tip.next && after < last && ends.len() < PAYMENTS_PER_TICK {
            let listed =
                archive.payment_events(tip.first, after.saturating_add(1)..=last, PAYMENTS_PER_TICK)?;
            after = listed.last().map_or(last, |(sequence, _)| *sequence);
            ends.extend(listed.into_iter().filter_map(|(sequence, payment)| {
                let time_ms = payment.end.as_ref().filter(|end| end.sequence == sequence)?.time_ms;
                Some((sequence, time_ms, payment))
            }));
        }
        ends.truncate(PAYMENTS_PER_TICK);
        Ok(ends)
    }
}
