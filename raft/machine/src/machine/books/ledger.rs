//! The ledger: one row for each movement of money, from feature level 13 on.
//!
//! * A row has amounts, an owner and a front node, but no personal data, so retention never removes it.
//! * Rows are in the order of time. Each [`ROWS_PER_PAGE`] of them become an archive record. Pages carry running totals,
//!   so the totals of a period need only the pages at its ends.
//! * The few rows that do not fit that order are *loose*, and stay in memory.
//!
//! `spanning::booking` derives the rows from events and outgoing payments.

pub use crate::machine::model::ledger_row::{LedgerPage, LedgerRow, RowKind, Sums, Totals};

use super::Books;
use crate::types::{ApplicationId, CircuitKey, LogTimeMs, PaymentHash, Scope};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of rows in every page. This is part of the stored format.
pub const ROWS_PER_PAGE: usize = 64;

/// A page's share of the running totals is at most this many sums. With more sums, only some pages have the totals.
const SUMS_PER_PAGE: usize = 4;

/// How far the events and the outgoing payments are booked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) event: u64,
    pub(crate) payment: u64,
    /// No archive record before this one has an unbooked event.
    pub(crate) record: u64,
}

/// The snapshot section of the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    pub(crate) booked: Progress,
    /// The last event before feature level 13. Earlier exports dated rows by their events, and those dates must stay.
    pub(crate) last_old_event: u64,
    pub(crate) pages: u64,
    /// The rows after the last page.
    pub(crate) recent: Vec<LedgerRow>,
    /// The time of the last row in order.
    pub(crate) latest_ms: LogTimeMs,
    /// The totals of the rows in order.
    pub(crate) totals: Totals,
    /// The payments that a restore recovered after later ones were booked.
    pub(crate) recovered: Vec<LedgerRow>,
    /// The HTLCs that were settled against their decision. A late receipt can still turn one into a part of its invoice.
    pub(crate) unexpected: BTreeMap<CircuitKey, LedgerRow>,
    /// The payments of the cluster to itself of which only one side is booked.
    pub(crate) half_booked: BTreeSet<PaymentHash>,
    /// The invoices that were booked as internal, and whose payment by the cluster then failed.
    pub(crate) paid_by_others: BTreeSet<PaymentHash>,
    /// The incoming payments whose end a restore awaits from the front nodes, with the times of their rows.
    pub(crate) unreported: BTreeMap<PaymentHash, LogTimeMs>,
    /// The times of the rows of the outgoing payments that a reconciliation has ended.
    pub(crate) sent_at_ms: BTreeMap<PaymentHash, LogTimeMs>,
    /// Until when retention had removed incoming payments before feature level 13, by owner. `None` is for all rows.
    pub(crate) pruned_until: BTreeMap<Option<ApplicationId>, LogTimeMs>,
}

impl Ledger {
    /// Returns the number of pages in the archive.
    #[must_use]
    pub fn page_count(&self) -> u64 {
        self.pages
    }

    /// Returns the rows after the last page.
    #[must_use]
    pub fn recent_rows(&self) -> &[LedgerRow] {
        &self.recent
    }

    /// Returns the rows that are in no page's rows or totals.
    pub fn loose_rows(&self) -> impl Iterator<Item = &LedgerRow> {
        self.recovered.iter().chain(self.unexpected.values())
    }

    /// Returns the hashes whose rows are wrongly marked as internal. A reader must clear the mark, as pages never change.
    #[must_use]
    pub fn paid_by_others(&self) -> &BTreeSet<PaymentHash> {
        &self.paid_by_others
    }

    /// Returns the log time until which a scope may lack rows or their details, because of pruning before the upgrade.
    #[must_use]
    pub fn pruned_until_ms(&self, scope: Scope) -> Option<LogTimeMs> {
        self.pruned_until.get(&scope.application()).copied()
    }

    /// Returns whether an application owns any row.
    #[must_use]
    pub fn has_rows_of(&self, id: ApplicationId) -> bool {
        let owners = self.totals.0.keys().map(|(owner, _)| *owner);
        owners.chain(self.loose_rows().map(|row| row.owner)).any(|owner| owner == Some(id))
    }

    /// Adds a row, and returns the page that it completes.
    pub(crate) fn add(&mut self, mut row: LedgerRow) -> Option<LedgerPage> {
        // The period of an unexpected row may be closed, so the row keeps its time and its amounts.
        let settled = row.circuit_key().filter(|_| row.kind != RowKind::Lost);
        if let Some(unexpected) = settled.and_then(|key| self.unexpected.remove(&key)) {
            let LedgerRow { kind, owner, offer, is_internal, .. } = row;
            row = LedgerRow { kind, owner, offer, is_internal, ..unexpected };
        }
        if row.kind == RowKind::Received && row.node.is_none() {
            self.note_pruned(row.owner, row.time_ms);
        }
        if row.time_ms < self.latest_ms {
            self.recovered.push(row);
            return None;
        }
        self.latest_ms = row.time_ms;
        self.totals.add_row(&row);
        self.recent.push(row);
        if self.recent.len() < ROWS_PER_PAGE {
            return None;
        }
        let number = self.pages;
        self.pages = number.saturating_add(1);
        let interval = self.totals.0.len().div_ceil(SUMS_PER_PAGE).next_power_of_two();
        let totals = number.is_multiple_of(interval as u64).then(|| self.totals.clone());
        Some(LedgerPage { number, rows: std::mem::take(&mut self.recent), totals })
    }

    pub(crate) fn note_pruned(&mut self, owner: Option<ApplicationId>, time_ms: LogTimeMs) {
        for key in [None, owner] {
            let until_ms = self.pruned_until.entry(key).or_default();
            *until_ms = time_ms.max(*until_ms);
        }
    }
}

impl Books {
    /// Returns the incoming payments that a lost cluster may have booked, each with the time that its rows will get.
    #[must_use]
    pub fn unreported_invoices(&self) -> &BTreeMap<PaymentHash, LogTimeMs> {
        &self.ledger.unreported
    }

    /// Returns the time of an outgoing payment's row, if the payment ended during a reconciliation.
    #[must_use]
    pub fn recovered_payment_ms(&self, hash: &PaymentHash) -> Option<LogTimeMs> {
        self.ledger.sent_at_ms.get(hash).copied()
    }
}
