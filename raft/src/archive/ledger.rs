//! Queries for the ledger, whose latest rows are in memory and the others in the archive's pages.

use super::{Archive, ScopedCell};
use crate::machine::books::ledger::{LedgerPage, LedgerRow, ROWS_PER_PAGE, Sums, Totals};
use crate::machine::cluster::clock::Calendar;
use crate::machine::model::archive::ArchiveUnreadable;
use crate::types::{LogTimeMs, PaymentHash, Scope};
use std::collections::BTreeSet;
use std::ops::Range;

const PAGE_ROWS: u64 = ROWS_PER_PAGE as u64;

/// The ledger of a scope at one moment. A row's *position* is the number of rows before it, of any owner, without the
/// loose ones. A period is a range of dates. The queries that can fail may block on disk I/O.
#[derive(Debug)]
pub struct LedgerView<'a> {
    archive: &'a dyn Archive,
    scope: Scope,
    /// The rows after the archive's last page.
    last_page: LedgerPage,
    /// The scope's loose rows, oldest first.
    loose: Vec<LedgerRow>,
    paid_by_others: BTreeSet<PaymentHash>,
    pub calendar: Calendar,
    /// The cluster's time at that moment.
    pub date_ms: u64,
}

impl<'a> ScopedCell<'a> {
    /// Returns the ledger, if [`State::ledger`](crate::machine::State::ledger) does.
    #[must_use]
    pub fn ledger(&self) -> Option<LedgerView<'a>> {
        let (cell, scope) = (self.cell, self.scope);
        let mut view = cell.read(|state| {
            let ledger = state.ledger()?;
            Some(LedgerView {
                archive: &**cell.archive(),
                scope,
                last_page: LedgerPage {
                    number: ledger.page_count(),
                    rows: ledger.recent_rows().to_vec(),
                    totals: None,
                },
                loose: ledger.loose_rows().filter(|row| scope.includes(row.owner)).copied().collect(),
                paid_by_others: ledger.paid_by_others().clone(),
                calendar: state.cluster.calendar().clone(),
                date_ms: state.date_ms(),
            })
        })?;
        view.loose.sort_by_key(|row| row.time_ms);
        Some(view)
    }
}

impl LedgerView<'_> {
    /// Returns whether a row is in the scope and in a period.
    #[must_use]
    pub fn includes(&self, period: &Range<u64>, row: &LedgerRow) -> bool {
        self.scope.includes(row.owner) && period.contains(&self.calendar.date(row.time_ms))
    }

    /// Returns the loose rows of a period, oldest first.
    #[must_use]
    pub fn loose_rows(&self, period: &Range<u64>) -> Vec<LedgerRow> {
        self.loose.iter().filter(|row| self.includes(period, row)).map(|row| self.corrected(row)).collect()
    }

    /// Returns the number of rows that have a position.
    #[must_use]
    pub fn row_count(&self) -> u64 {
        self.last_page.number * PAGE_ROWS + self.last_page.rows.len() as u64
    }

    /// Returns the positions among which all other rows of a period are.
    pub fn positions(&self, period: &Range<u64>) -> Result<Range<u64>, ArchiveUnreadable> {
        let span = self.calendar.span(period);
        Ok(self.position(span.start)?..self.position(span.end)?)
    }

    /// Returns the rows of all owners from a position to the end of its page.
    pub fn rows_from(&self, position: u64) -> Result<Vec<LedgerRow>, ArchiveUnreadable> {
        let rows = self.page(position / PAGE_ROWS)?.rows;
        Ok(rows.iter().skip((position % PAGE_ROWS) as usize).map(|row| self.corrected(row)).collect())
    }

    fn corrected(&self, row: &LedgerRow) -> LedgerRow {
        LedgerRow { is_internal: row.is_internal && !self.paid_by_others.contains(&row.hash), ..*row }
    }

    /// Returns the totals of a period. The cost does not depend on the number of its rows.
    pub fn totals(&self, period: &Range<u64>) -> Result<Totals, ArchiveUnreadable> {
        let mut totals = Totals::default();
        for span in self.calendar.spans(period) {
            totals.combine(&self.totals_before(span.end)?, u64::saturating_add);
            totals.combine(&self.totals_before(span.start)?, u64::saturating_sub);
        }
        self.loose_rows(period).iter().for_each(|row| totals.add_row(row));
        totals.0.retain(|(owner, _), sums| self.scope.includes(*owner) && *sums != Sums::default());
        Ok(totals)
    }

    fn totals_before(&self, time_ms: LogTimeMs) -> Result<Totals, ArchiveUnreadable> {
        let (mut totals, last) = (Totals::default(), self.page_at(time_ms)?);
        last.rows.iter().filter(|row| row.time_ms < time_ms).for_each(|row| totals.add_row(row));
        for number in (0..last.number).rev() {
            let page = self.page(number)?;
            if let Some(earlier) = &page.totals {
                totals.combine(earlier, u64::saturating_add);
                break;
            }
            page.rows.iter().for_each(|row| totals.add_row(row));
        }
        Ok(totals)
    }

    /// Returns the position of the first row from this time on.
    fn position(&self, time_ms: LogTimeMs) -> Result<u64, ArchiveUnreadable> {
        let page = self.page_at(time_ms)?;
        Ok(page.number * PAGE_ROWS + page.rows.partition_point(|row| row.time_ms < time_ms) as u64)
    }

    /// Finds the first page with a row from this time on, or else the last page.
    fn page_at(&self, time_ms: LogTimeMs) -> Result<LedgerPage, ArchiveUnreadable> {
        let (mut low, mut high) = (0, self.last_page.number);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.page(middle)?.rows.last().is_some_and(|row| row.time_ms < time_ms) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        self.page(low)
    }

    fn page(&self, number: u64) -> Result<LedgerPage, ArchiveUnreadable> {
        if number == self.last_page.number {
            return Ok(self.last_page.clone());
        }
        let found = self.archive.ledger_page(number)?;
        found.ok_or_else(|| ArchiveUnreadable(format!("page {number} of the ledger is missing")))
    }
}
