//! Reads one page of an export from the ledger's rows. Their order does not depend on where pages end.

use super::entry::{Details, Page, RECORDS_PER_PAGE, invoice_at};
use crate::handlers::shared::error::ApiError;
use mux_raft::archive::LedgerView;
use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::books::ledger::{LedgerRow, RowKind};
use muxd_replica::lnurl::Addresses;
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;

/// The start of a [`RowCursor`], which tells it from a cursor of events.
pub(super) const PREFIX: &str = "r";

/// The position of an export. The first page fixes its end, so an export shows one moment. A cursor grants no access.
#[derive(Clone, Copy)]
pub(super) struct RowCursor {
    generation: u64,
    /// The positions that remain to be read.
    next: u64,
    end: u64,
    /// How many of the period's loose rows are read, and how many there are.
    loose_read: u64,
    loose_count: u64,
    is_closed: bool,
}

impl RowCursor {
    pub(super) fn start(
        ledger: &LedgerView<'_>,
        period: &Range<u64>,
        generation: u64,
        is_closed: bool,
    ) -> Result<Self, ArchiveUnreadable> {
        let Range { start: next, end } = ledger.positions(period)?;
        let loose_count = ledger.loose_rows(period).len() as u64;
        Ok(Self { generation, next, end, loose_read: 0, loose_count, is_closed })
    }

    /// Parses the text after the [`PREFIX`].
    pub(super) fn resume(
        text: &str,
        ledger: &LedgerView<'_>,
        period: &Range<u64>,
        own_generation: u64,
    ) -> Result<Self, ApiError> {
        let numbers: Option<Vec<u64>> = text.splitn(6, '-').map(|number| number.parse().ok()).collect();
        let Some(&[generation, next, end, loose_read, loose_count, closed]) = numbers.as_deref() else {
            return Err(ApiError::Invalid("invalid cursor: pass the previous page's next_cursor".into()));
        };
        if generation != own_generation || end > ledger.row_count() {
            return Err(ApiError::OutOfRange(super::OUTDATED_CURSOR.into()));
        }
        if loose_count != ledger.loose_rows(period).len() as u64 {
            let why =
                "a recovered or unexpected payment has changed the period's rows: start the export again";
            return Err(ApiError::OutOfRange(why.into()));
        }
        Ok(Self { generation, next, end, loose_read, loose_count, is_closed: closed != 0 })
    }
}

impl fmt::Display for RowCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { generation, next, end, loose_read, loose_count, is_closed } = self;
        write!(f, "{PREFIX}{generation}-{next}-{end}-{loose_read}-{loose_count}-{}", u8::from(*is_closed))
    }
}

/// Fills a page with the rows that follow the cursor. May block on disk I/O.
pub(super) fn read_page(
    cell: &StateCell,
    addresses: &Addresses,
    ledger: &LedgerView<'_>,
    period: &Range<u64>,
    mut cursor: RowCursor,
    page: &mut Page,
) -> Result<(), ArchiveUnreadable> {
    let read = usize::try_from(cursor.loose_read).unwrap_or(usize::MAX);
    let mut loose: VecDeque<_> = ledger.loose_rows(period).into_iter().skip(read).collect();
    let mut rows = VecDeque::<LedgerRow>::new();
    (page.is_booked, page.is_closed) = (true, cursor.is_closed);
    for _ in 0..RECORDS_PER_PAGE {
        if rows.is_empty() && cursor.next < cursor.end {
            rows = ledger.rows_from(cursor.next)?.into();
        }
        let in_order = rows.front().copied().filter(|_| cursor.next < cursor.end);
        let is_earlier = |row: &LedgerRow| in_order.is_none_or(|next| row.time_ms < next.time_ms);
        let row = if let Some(row) = loose.front().copied().filter(is_earlier) {
            loose.pop_front();
            cursor.loose_read += 1;
            row
        } else if let Some(row) = in_order {
            rows.pop_front();
            cursor.next += 1;
            row
        } else {
            return Ok(());
        };
        if ledger.includes(period, &row) {
            page.reached_ms = ledger.calendar.date(row.time_ms);
            add_row(cell, addresses, row, page)?;
        }
        if page.is_full() {
            break;
        }
    }
    page.next_cursor = cursor.to_string();
    Ok(())
}

fn add_row(
    cell: &StateCell,
    addresses: &Addresses,
    row: LedgerRow,
    page: &mut Page,
) -> Result<(), ArchiveUnreadable> {
    let is_unrouted = row.node.is_some_and(|node| node.is_internal());
    let find = if is_unrouted { StateCell::find_internal_payment } else { StateCell::find_payment };
    if row.kind != RowKind::Sent {
        let invoice =
            invoice_at(cell, &row.hash, row.time_ms)?.filter(|invoice| invoice.owner() == row.owner);
        page.add(row, invoice.map(|invoice| Details::of_invoice(&invoice, addresses)).unwrap_or_default());
    } else if let Some(payment) = find(cell, &row.hash)? {
        page.add_sent(row, &payment);
    } else {
        page.add(row, Details::default());
    }
    Ok(())
}
