//! Derives one page of an export from the final events of invoices and outgoing payments, merged by time. This serves
//! the exports below feature level 13, and those while the ledger has a backlog.

use super::caveats::PRUNED;
use super::cursor::{Cursor, Remaining, payment_time};
use super::entry::{Details, Page, RECORDS_PER_PAGE, invoice_at};
use mux_raft::archive::ScopedCell;
use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::books::ledger::LedgerRow;
use mux_raft::machine::model::{Event, EventKind, FinalState, Verdict};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{CircuitKey, Msat, Scope};
use muxd_replica::lnurl::Addresses;
use std::collections::VecDeque;

const EVENTS_PER_READ: usize = 1_024;
const PAYMENTS_PER_READ: usize = 128;

/// Fills a page with the rows that follow the cursor. May block on disk I/O.
pub(super) fn read_page(
    cell: &StateCell,
    addresses: &Addresses,
    scope: Scope,
    cursor: Cursor,
    page: &mut Page,
) -> Result<(), ArchiveUnreadable> {
    page.is_closed = cursor.is_closed;
    let calendar = cell.read(|state| state.cluster.calendar().clone());
    let mut reader = Reader { addresses, cell: cell.scoped(scope), scope, cursor, page };
    let (mut events, mut payments) = (reader.next_events()?, reader.next_payments()?);
    for _ in 0..RECORDS_PER_PAGE {
        let payment_ms = payments.front().map_or(u64::MAX, |(sequence, one)| payment_time(*sequence, one));
        if let Some(event) = events.front().filter(|event| event.time_ms <= payment_ms) {
            (reader.cursor.events.after, reader.page.reached_ms) =
                (event.sequence, calendar.date(event.time_ms));
            if cursor.includes(reader.page.reached_ms) {
                reader.add_event(event)?;
            }
            events.pop_front();
            if events.is_empty() {
                events = reader.next_events()?;
            }
        } else if let Some((sequence, payment)) = payments.pop_front() {
            (reader.cursor.payments.after, reader.page.reached_ms) = (sequence, calendar.date(payment_ms));
            let is_wanted = sequence != payment.index && cursor.includes(reader.page.reached_ms);
            if let Some(row) = LedgerRow::of_payment(&payment).filter(|_| is_wanted) {
                reader.page.add_sent(row, &payment);
            }
            if payments.is_empty() {
                payments = reader.next_payments()?;
            }
        } else {
            return Ok(());
        }
        if reader.page.is_full() {
            break;
        }
    }
    reader.page.next_cursor = reader.cursor.to_string();
    Ok(())
}

struct Reader<'a> {
    cell: ScopedCell<'a>,
    addresses: &'a Addresses,
    scope: Scope,
    cursor: Cursor,
    page: &'a mut Page,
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

    fn report_pruning(&mut self) {
        if !std::mem::replace(&mut self.cursor.has_reported_pruning, true) {
            self.page.add_gap(PRUNED.into());
        }
    }

    fn add_event(&mut self, event: &Event) -> Result<(), ArchiveUnreadable> {
        match event.kind {
            EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => {
                self.add_invoice(event, received_msat)
            }
            EventKind::HtlcFinal { key, state: FinalState::Settled | FinalState::OperatorSettled } => {
                self.add_if_unexpected(event, &key)
            }
            _ => Ok(()),
        }
    }

    fn add_invoice(&mut self, event: &Event, received_msat: Msat) -> Result<(), ArchiveUnreadable> {
        // A later invoice can have the hash of a pruned one.
        let found =
            self.cell.find_invoice(&event.hash)?.filter(|one| one.invoice.created_at_ms <= event.time_ms);
        let Some(found) = found else {
            self.report_pruning();
            let row = LedgerRow::of_pruned_invoice(event, received_msat, self.scope.application());
            self.page.add(row, Details::default());
            return Ok(());
        };
        let details = Details::of_invoice(&found.invoice, self.addresses);
        for row in LedgerRow::of_invoice(&found.invoice, &found.htlcs, event.time_ms) {
            self.page.add(row, details.clone());
        }
        Ok(())
    }

    /// An HTLC that was settled against its decision stays in memory for ever.
    fn add_if_unexpected(&mut self, event: &Event, key: &CircuitKey) -> Result<(), ArchiveUnreadable> {
        let cell = self.cell.unscoped();
        let failed = cell.read(|state| {
            state.receiving.htlc(key).filter(|htlc| matches!(htlc.verdict, Some(Verdict::Fail(_)))).cloned()
        });
        if let Some(htlc) = failed {
            let invoice =
                invoice_at(cell, &event.hash, event.time_ms)?.filter(|one| self.scope.includes(one.owner()));
            let owner = invoice.as_ref().map_or_else(|| self.scope.application(), |one| one.owner());
            let details = invoice.map(|invoice| Details::of_invoice(&invoice, self.addresses));
            self.page.add(LedgerRow::of_htlc(&htlc, event.time_ms, owner), details.unwrap_or_default());
        }
        Ok(())
    }
}
