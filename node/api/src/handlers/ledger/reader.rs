//! Reads one page of entries. Their order does not depend on where pages end.

use super::cursor::{Cursor, Remaining, payment_time};
use super::entry::{Entry, is_settled};
use mux_raft::archive::ScopedCell;
use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::clock::Calendar;
use mux_raft::machine::model::{Event, EventKind, Invoice, Verdict};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{ApplicationId, CircuitKey, Scope};
use muxd_replica::lnurl::Addresses;
use std::collections::VecDeque;

/// A page ends at the first of these limits. They keep a call short, and its response below gRPC's default of 4 MiB.
const ENTRIES_PER_PAGE: usize = 1_000;
const RECORDS_PER_PAGE: usize = 16_384;
const DESCRIPTION_BYTES_PER_PAGE: usize = 256 << 10;

const EVENTS_PER_READ: usize = 1_024;
const PAYMENTS_PER_READ: usize = 128;

const PRUNED: &str = "the retention setting has removed records that may belong to this period, so incoming payments \
                      are missing or lack their details";

pub(super) struct Page {
    pub(super) entries: Vec<Entry>,
    pub(super) next: Option<Cursor>,
    pub(super) reached_ms: u64,
}

/// Returns a page that starts with `entries`. May block on disk I/O.
pub(super) fn read_page(
    cell: &StateCell,
    addresses: &Addresses,
    scope: Scope,
    cursor: Cursor,
    entries: Vec<Entry>,
) -> Result<Page, ArchiveUnreadable> {
    let (owner, calendar) = (scope.application(), cell.read(|state| state.calendar().clone()));
    let mut reader =
        Reader { addresses, cell: cell.scoped(scope), owner, calendar, cursor, entries, bytes: 0 };
    let (mut events, mut payments, mut reached_ms) = (reader.next_events()?, reader.next_payments()?, 0);
    for _ in 0..RECORDS_PER_PAGE {
        let payment_ms = payments.front().map_or(u64::MAX, |(sequence, one)| payment_time(*sequence, one));
        if let Some(event) = events.front().filter(|event| event.time_ms <= payment_ms) {
            (reader.cursor.events.after, reached_ms) = (event.sequence, reader.calendar.date(event.time_ms));
            if cursor.includes(reached_ms) {
                reader.add_event(event)?;
            }
            events.pop_front();
            if events.is_empty() {
                events = reader.next_events()?;
            }
        } else if let Some((sequence, payment)) = payments.pop_front() {
            (reader.cursor.payments.after, reached_ms) = (sequence, reader.calendar.date(payment_ms));
            if let Some(entry) = Entry::of_payment(sequence, &payment).filter(|_| cursor.includes(reached_ms))
            {
                reader.add(entry);
            }
            if payments.is_empty() {
                payments = reader.next_payments()?;
            }
        } else {
            return Ok(Page { entries: reader.entries, next: None, reached_ms });
        }
        if reader.entries.len() >= ENTRIES_PER_PAGE || reader.bytes >= DESCRIPTION_BYTES_PER_PAGE {
            break;
        }
    }
    Ok(Page { entries: reader.entries, next: Some(reader.cursor), reached_ms })
}

struct Reader<'a> {
    cell: ScopedCell<'a>,
    addresses: &'a Addresses,
    owner: Option<ApplicationId>,
    calendar: Calendar,
    cursor: Cursor,
    entries: Vec<Entry>,
    /// The size of the entries' descriptions.
    bytes: usize,
}

impl Reader<'_> {
    /// Also reads if no number remains, because that may be the result of pruning.
    fn next_events(&mut self) -> Result<VecDeque<Event>, ArchiveUnreadable> {
        let Remaining { after, last } = self.cursor.events;
        let page = self.cell.event_page(after, EVENTS_PER_READ)?;
        if page.follows_pruning {
            self.report_pruning();
        }
        Ok(page.events.into_iter().take_while(|event| event.sequence <= last).collect())
    }

    /// Pruning never removes a payment that succeeded.
    fn next_payments(&self) -> Result<VecDeque<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        let Remaining { after, last } = self.cursor.payments;
        Ok(self.cell.payment_events(after + 1..=last, false, PAYMENTS_PER_READ)?.into())
    }

    fn add(&mut self, entry: Entry) {
        self.bytes += entry.description.len();
        self.entries
            .push(Entry { time_ms: entry.time_ms.map(|time_ms| self.calendar.date(time_ms)), ..entry });
    }

    fn report_pruning(&mut self) {
        if !std::mem::replace(&mut self.cursor.has_reported_pruning, true) {
            self.add(Entry::gap(PRUNED.into()));
        }
    }

    /// Parts follow their invoice's final event, because that is the only event that a restore always recovers.
    fn add_event(&mut self, event: &Event) -> Result<(), ArchiveUnreadable> {
        match event.kind {
            EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => {
                self.add_invoice(event, received_msat.0)
            }
            EventKind::HtlcFinal { key, state } if is_settled(state) => self.add_if_unexpected(event, &key),
            _ => Ok(()),
        }
    }

    fn add_invoice(&mut self, event: &Event, received_msat: u64) -> Result<(), ArchiveUnreadable> {
        let found = self.cell.find_invoice(&event.hash)?.filter(|found| is_about(event, &found.invoice));
        let mut entry = Entry::of_event(event, found.as_ref().map(|found| &found.invoice), self.owner);
        let Some(found) = found else {
            self.report_pruning();
            self.add(Entry { received_msat, ..entry });
            return Ok(());
        };
        if entry.description.is_empty() {
            self.addresses.read(&found.invoice).0.clone_into(&mut entry.description);
        }
        for htlc in &found.htlcs {
            self.add(entry.with_part(htlc));
        }
        if found.invoice.set.is_some_and(|set| set.sum_msat < set.total_msat) {
            self.add(Entry::gap(format!("a restore did not recover all parts of payment {}", event.hash)));
        }
        Ok(())
    }

    /// An HTLC that was settled against its decision stays in memory for ever.
    fn add_if_unexpected(&mut self, event: &Event, key: &CircuitKey) -> Result<(), ArchiveUnreadable> {
        let cell = self.cell.unscoped();
        let failed = cell.read(|state| {
            state.htlc(key).filter(|htlc| matches!(htlc.verdict, Some(Verdict::Fail(_)))).cloned()
        });
        if let Some(htlc) = failed {
            // Unlike `find_invoice`, this also finds an invoice that its application has deleted.
            let invoice = cell.find_receipt(&event.hash)?.map(|receipt| receipt.invoice);
            let invoice =
                invoice.filter(|one| is_about(event, one) && Scope::of(self.owner).includes(one.owner()));
            self.add(Entry::of_event(event, invoice.as_ref(), self.owner).with_part(&htlc));
        }
        Ok(())
    }
}

/// Returns false for a later invoice that uses the hash of a pruned one.
fn is_about(event: &Event, invoice: &Invoice) -> bool {
    invoice.created_at_ms <= event.time_ms
}
