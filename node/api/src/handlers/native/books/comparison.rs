//! Collects the differences between the journals and the cluster's records. Adding records or payments blocks.

use super::coverage::Coverage;
use super::mismatch::{is_same_payment, mismatch};
use super::outgoing::OutgoingComparison;
use crate::handlers::shared::restore_gaps::gap_view;
use crate::handlers::shared::view::bytes;
use mux_proto::mux::proxy::v1::SealedRecord;
use mux_proto::mux::v1::{BooksDifference, BooksReport, ReceiptGap};
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage};
use mux_raft::consensus::StateCell;
use mux_raft::machine::model::{FinalState, Invoice, InvoiceState};
use mux_raft::machine::restore::receipt::{JournalRecord, Receipt};
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{LogTimeMs, NodePubkey, PaymentHash};
use muxd_lightning::keys::JournalKey;
use std::collections::BTreeMap;
use std::ops::Range;

/// The number of differences, and of gaps, in a report.
pub(super) const LISTED_MAX: usize = 1_000;

/// The number of invoices per read.
const BATCH: usize = 512;

/// The state of one check. Add all journal records first, and then the payments.
pub(super) struct Comparison {
    key: JournalKey,
    period: Range<LogTimeMs>,
    /// The log time before the first journal was read.
    started_ms: LogTimeMs,
    nodes: BTreeMap<NodePubkey, Coverage>,
    /// The highest `decision_index` that is still to be read, or 0 at the end.
    next_index: u64,
    differences: BTreeMap<(PaymentHash, NodePubkey), BooksDifference>,
    pub(super) outgoing: OutgoingComparison,
    report: BooksReport,
}

impl Comparison {
    pub(super) fn new(key: JournalKey, period: Range<LogTimeMs>, started_ms: LogTimeMs) -> Self {
        let report = BooksReport { from_ms: period.start, to_ms: period.end, ..BooksReport::default() };
        let (nodes, differences) = Default::default();
        let outgoing = OutgoingComparison::new(period.clone());
        Self { key, period, started_ms, nodes, next_index: u64::MAX, differences, outgoing, report }
    }

    /// Returns the coverage of a node whose journals are being read.
    pub(super) fn coverage(&mut self, node: NodePubkey) -> &mut Coverage {
        self.nodes.entry(node).or_default()
    }

    /// Returns the coverage of a node after all journals were read.
    fn final_coverage(&mut self, node: NodePubkey) -> &mut Coverage {
        self.nodes.entry(node).or_insert_with(|| {
            let mut coverage = Coverage::default();
            coverage.set_unread("the node was removed, or this replica has no endpoint for it");
            coverage
        })
    }

    /// Looks up the payment of each receipt. The state must be at least as new as the records.
    pub(super) fn add_records(
        &mut self,
        cell: &StateCell,
        node: NodePubkey,
        records: &[SealedRecord],
    ) -> Result<(), ArchiveUnreadable> {
        for sealed in records {
            match self.key.open(&node, sealed) {
                Some(JournalRecord::Receipt(receipt)) if self.concerns(&receipt.invoice) => {
                    self.add_receipt(cell, node, &receipt)?;
                }
                Some(_) => {}
                None => self.coverage(node).add_undecryptable(sealed.time_ms),
            }
        }
        Ok(())
    }

    fn concerns(&self, invoice: &Invoice) -> bool {
        invoice.state.is_decided() && self.period.contains(&invoice.decided_at_ms)
    }

    fn add_receipt(
        &mut self,
        cell: &StateCell,
        node: NodePubkey,
        receipt: &Receipt,
    ) -> Result<(), ArchiveUnreadable> {
        self.report.receipts += 1;
        let detail = match cell.find_invoice(&receipt.invoice.hash)? {
            Some(found) if is_same_payment(receipt, &found) => {
                self.coverage(node).add_receipt(&found.invoice);
                if let Some(detail) = mismatch(receipt, &found, cell.read(|state| state.restore.generation()))
                {
                    self.add_difference("mismatch", node, &receipt.invoice, detail);
                }
                return Ok(());
            }
            // The hash of a pruned invoice can be used again.
            found
                if found
                    .as_ref()
                    .is_none_or(|found| found.invoice.created_at_ms > receipt.origin.time_ms)
                    && may_be_pruned(cell, &receipt.invoice)? =>
            {
                self.report.past_retention += 1;
                return Ok(());
            }
            Some(found) if found.invoice.state.is_decided() => {
                "the cluster has another payment of this invoice".into()
            }
            Some(found) => format!(
                "the invoice is {} in the cluster",
                format!("{:?}", found.invoice.state).to_uppercase()
            ),
            None => "the cluster has no such invoice".into(),
        };
        self.add_difference("missing_payment", node, &receipt.invoice, detail);
        Ok(())
    }

    /// Checks that the next payments, newest first, have their receipts. Returns how many it read, and 0 at the end.
    pub(super) fn add_payments(&mut self, cell: &StateCell) -> Result<usize, ArchiveUnreadable> {
        if self.next_index == 0 {
            return Ok(0);
        }
        let (order, last) = (InvoiceOrder::Decided, self.next_index);
        let batch =
            cell.list_invoices(InvoicePage { order, first: 1, last, newest_first: true, limit: BATCH })?;
        // One early payment does not end the search, because those that a restore renumbered are out of order.
        let continues = batch.iter().any(|found| found.invoice.decided_at_ms >= self.period.start);
        let last = batch.last().filter(|_| continues);
        self.next_index = last.map_or(0, |found| found.invoice.decision_index.saturating_sub(1));
        for found in &batch {
            if self.concerns(&found.invoice) && !found.invoice.is_paid_internally() {
                self.add_payment(found);
            }
        }
        Ok(batch.len())
    }

    fn add_payment(&mut self, FoundInvoice { invoice, htlcs, .. }: &FoundInvoice) {
        self.report.payments += 1;
        self.report.received_msat = self.report.received_msat.saturating_add(invoice.received_msat.0);
        if invoice.state == InvoiceState::Settling || invoice.finalized_at_ms >= self.started_ms {
            self.report.in_flight += 1;
            return;
        }
        // A part may have been lost before its SETTLE, and so its receipt, reached the proxy.
        let settled = htlcs
            .iter()
            .filter(|htlc| matches!(htlc.final_state, FinalState::Settled | FinalState::OperatorSettled));
        for htlc in settled {
            if !self.final_coverage(htlc.key.node).account_for(invoice) {
                let detail = format!("the journal has no receipt for the settled HTLC {}", htlc.key);
                self.add_difference("missing_receipt", htlc.key.node, invoice, detail);
            }
        }
    }

    /// Keeps one difference per payment and node.
    fn add_difference(&mut self, kind: &str, node: NodePubkey, invoice: &Invoice, detail: String) {
        let key = (invoice.hash, node);
        if self.differences.len() >= LISTED_MAX && !self.differences.contains_key(&key) {
            self.report.has_more_differences = true;
            return;
        }
        let difference = BooksDifference {
            kind: kind.into(),
            hash: bytes(&invoice.hash.0),
            front_node: bytes(&node.0),
            alias: String::new(),
            decided_at_ms: invoice.decided_at_ms,
            amount_msat: invoice.set.as_ref().map_or(0, |set| set.sum_msat.0),
            detail,
        };
        self.differences.insert(key, difference);
    }

    pub(super) fn finish(&mut self, state: &State) -> BooksReport {
        for front in state.cluster.front_nodes() {
            self.final_coverage(front.node);
        }
        let alias = |node: &NodePubkey| {
            state.cluster.front_node(node).map(|front| front.alias.clone()).unwrap_or_default()
        };
        let mut report = std::mem::take(&mut self.report);
        for ((_, node), difference) in std::mem::take(&mut self.differences) {
            report.differences.push(BooksDifference { alias: alias(&node), ..difference });
        }
        for (node, coverage) in &self.nodes {
            let named = |gap| ReceiptGap { front_node: bytes(&node.0), alias: alias(node), ..gap };
            report.gaps.extend(coverage.gaps(&self.period).map(named));
        }
        // Only a restore knows of the nodes that were lost together with their payments.
        let unread = state
            .restore
            .restore_gaps()
            .iter()
            .filter(|gap| gap.node.is_none_or(|node| !self.nodes.contains_key(&node)));
        let unread = unread.filter(|gap| gap.from_ms < self.period.end && gap.to_ms >= self.period.start);
        report.gaps.extend(unread.map(gap_view));
        self.outgoing.finish(state, &mut report);
        report.differences.sort_by_key(|difference| difference.decided_at_ms);
        report.gaps.truncate(LISTED_MAX);
        report
    }
}

/// Returns whether the retention setting may have removed this invoice.
fn may_be_pruned(cell: &StateCell, invoice: &Invoice) -> Result<bool, ArchiveUnreadable> {
    let (has_pruned, keep_ms, now_ms) = cell
        .read(|state| (state.books.archive_tip().first > 0, state.books.keep_finished_ms(), state.time_ms()));
    let changed_ms = invoice.decided_at_ms.max(invoice.finalized_at_ms);
    if !has_pruned || invoice.terms.expires_at_ms > now_ms {
        return Ok(false);
    }
    if keep_ms.is_some_and(|keep_ms| changed_ms.saturating_add(keep_ms) <= now_ms) {
        return Ok(true);
    }
    // The retention period may have been shorter before.
    let (tip, pruned_until_ms) =
        cell.read(|state| (*state.books.archive_tip(), state.books.pruned_until_ms()));
    if changed_ms <= pruned_until_ms {
        return Ok(true);
    }
    let oldest = cell.archive().invoices(&tip, InvoiceOrder::Settled, 1..=u64::MAX, false, 1)?;
    Ok(oldest.first().is_none_or(|oldest| changed_ms <= oldest.invoice.finalized_at_ms))
}
