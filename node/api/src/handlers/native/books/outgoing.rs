//! Collects the differences between the ledger's outgoing payments and the paying nodes' records.
//!
//! A node's listing shows what the ledger lacks, and confirms most of its payments. The caller looks the others up one
//! by one, so the result for the ledger's payments does not depend on a node's clock.

use super::comparison::LISTED_MAX;
use crate::handlers::shared::view::bytes;
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::mux::v1::{BooksDifference, BooksReport, OutgoingBooks, ReceiptGap};
use mux_raft::consensus::StateCell;
use mux_raft::machine::sending::{OutgoingPayment, PaymentEnd};
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{LogTimeMs, NodePubkey, PaymentHash};
use muxd_replica::sending::records::{sent_msat, settled_at_ms};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// How long before its settlement a payment can have been created. LND's HTLCs last at most 2,016 blocks by default.
const IN_FLIGHT_MS_MAX: u64 = 21 * 86_400_000;

/// The number of starts and ends of payments per read.
const BATCH: usize = 512;

/// The state of one check. Add all listings first, and then the payments. Adding either blocks.
pub(super) struct OutgoingComparison {
    period: Range<LogTimeMs>,
    /// The indexes of the payments that a listing has confirmed.
    confirmed: BTreeSet<u64>,
    /// The highest sequence number that is still to be read, or 0 at the end.
    next_sequence: u64,
    /// The payments that need a lookup, with their nodes.
    unconfirmed: Vec<(NodePubkey, OutgoingPayment)>,
    /// Why the payments of a node, or of any node, were not compared.
    gaps: BTreeMap<Option<NodePubkey>, String>,
    /// How many payments each node has no record of, with one of their hashes. LND's users may delete records.
    unrecorded: BTreeMap<NodePubkey, (u64, PaymentHash)>,
    /// At most one more than a report lists.
    differences: Vec<(NodePubkey, BooksDifference)>,
    totals: OutgoingBooks,
}

impl OutgoingComparison {
    pub(super) fn new(period: Range<LogTimeMs>) -> Self {
        let (confirmed, unconfirmed, gaps, unrecorded, differences, totals) = Default::default();
        Self {
            period,
            confirmed,
            next_sequence: u64::MAX,
            unconfirmed,
            gaps,
            unrecorded,
            differences,
            totals,
        }
    }

    /// Returns the log time before which no payment of the period was created.
    pub(super) fn earliest_start_ms(&self) -> LogTimeMs {
        self.period.start.saturating_sub(IN_FLIGHT_MS_MAX)
    }

    pub(super) fn add_gap(&mut self, node: Option<NodePubkey>, cause: &str) {
        self.gaps.entry(node).or_insert_with(|| format!("outgoing payments were not compared: {cause}"));
    }

    /// Looks up the records that were settled in the period. They must have the cluster's tags, and the state must be at
    /// least as new as they are.
    pub(super) fn add_records(
        &mut self,
        cell: &StateCell,
        node: NodePubkey,
        records: &[Payment],
    ) -> Result<(), ArchiveUnreadable> {
        let calendar = cell.read(|state| state.cluster.calendar().clone());
        for record in records.iter().filter(|record| record.status() == PaymentStatus::Succeeded) {
            let settled_ms = calendar.log_time(settled_at_ms(record));
            if !self.period.contains(&settled_ms) {
                continue;
            }
            let Ok(hash) = record.payment_hash.parse::<PaymentHash>() else {
                self.add_gap(Some(node), "the front node listed an invalid payment");
                continue;
            };
            let detail = match cell.find_payment(&hash)? {
                None => "the cluster has no such payment",
                Some(known) if known.has_failed() => "the payment is FAILED in the cluster",
                Some(known) if node_of(&known) != Some(node) => {
                    "the cluster has this payment at another node"
                }
                Some(known) if known.success().is_some_and(|paid| paid.is_foreign) => {
                    "the cluster has adopted it as another client's payment"
                }
                // A payment in flight gets its row, and is compared, in the period in which it ends.
                Some(known) => {
                    if mismatch(&known, record).is_none() {
                        self.confirmed.insert(known.index);
                    }
                    continue;
                }
            };
            let amount_msat = sent_msat(record).unwrap_or_default().0;
            self.add_difference("missing_outgoing", node, hash, settled_ms, amount_msat, detail.into());
        }
        Ok(())
    }

    /// Counts the next payments, newest first. Returns how many records it read, and 0 at the end.
    pub(super) fn add_payments(&mut self, cell: &StateCell) -> Result<usize, ArchiveUnreadable> {
        let batch = cell.payment_events(1..=self.next_sequence, true, BATCH)?;
        let continues = batch.iter().any(|(_, payment)| changed_at_ms(payment) >= self.period.start);
        let last = batch.last().filter(|_| continues);
        self.next_sequence = last.map_or(0, |(sequence, _)| sequence.saturating_sub(1));
        for (sequence, payment) in &batch {
            let recovered_ms = cell.read(|state| state.books.recovered_payment_ms(&payment.hash));
            let is_end = |end: &PaymentEnd| {
                end.sequence == *sequence && self.period.contains(&recovered_ms.unwrap_or(end.time_ms))
            };
            let has_ended = payment.end.as_ref().is_some_and(is_end);
            let Some(paid) =
                payment.success().filter(|paid| has_ended && !paid.is_foreign && !payment.is_internal())
            else {
                continue;
            };
            self.totals.payments += 1;
            self.totals.sent_msat = self.totals.sent_msat.saturating_add(payment.sent_msat().0);
            self.totals.routing_fee_msat = self.totals.routing_fee_msat.saturating_add(paid.fee_msat.0);
            if !self.confirmed.remove(&payment.index) {
                self.unconfirmed.extend(node_of(payment).map(|node| (node, payment.clone())));
            }
        }
        Ok(batch.len())
    }

    /// Returns the next payment to look up at its node. Skips those whose lookup would add nothing to the report.
    pub(super) fn next_unconfirmed(&mut self) -> Option<(NodePubkey, OutgoingPayment)> {
        let is_full = self.differences.len() > LISTED_MAX;
        std::iter::from_fn(|| self.unconfirmed.pop())
            .find(|(node, _)| !is_full && !self.gaps.contains_key(&Some(*node)))
    }

    pub(super) fn add_lookup(
        &mut self,
        node: NodePubkey,
        payment: &OutgoingPayment,
        record: Option<&Payment>,
    ) {
        let Some(record) = record else {
            self.unrecorded.entry(node).or_insert((0, payment.hash)).0 += 1;
            return;
        };
        if let Some(detail) = mismatch(payment, record) {
            let (at_ms, amount_msat) = (changed_at_ms(payment), payment.sent_msat().0);
            self.add_difference("outgoing_mismatch", node, payment.hash, at_ms, amount_msat, detail);
        }
    }

    fn add_difference(
        &mut self,
        kind: &str,
        node: NodePubkey,
        hash: PaymentHash,
        decided_at_ms: LogTimeMs,
        amount_msat: u64,
        detail: String,
    ) {
        if self.differences.len() <= LISTED_MAX {
            let difference = BooksDifference {
                kind: kind.into(),
                hash: bytes(&hash.0),
                front_node: bytes(&node.0),
                alias: String::new(),
                decided_at_ms,
                amount_msat,
                detail,
            };
            self.differences.push((node, difference));
        }
    }

    /// Adds the findings to those about the incoming payments.
    pub(super) fn finish(&mut self, state: &State, report: &mut BooksReport) {
        let alias = |node: &NodePubkey| {
            state.cluster.front_node(node).map(|front| front.alias.clone()).unwrap_or_default()
        };
        for (node, difference) in std::mem::take(&mut self.differences) {
            report.differences.push(BooksDifference { alias: alias(&node), ..difference });
        }
        report.has_more_differences |= report.differences.len() > LISTED_MAX;
        report.differences.truncate(LISTED_MAX);
        for (node, (count, hash)) in std::mem::take(&mut self.unrecorded) {
            self.add_gap(
                Some(node),
                &format!("the front node has no record of {count} of them, such as {hash}"),
            );
        }
        report.gaps.extend(self.gaps.iter().map(|(node, cause)| ReceiptGap {
            front_node: node.map(|node| bytes(&node.0)).unwrap_or_default(),
            alias: node.map(|node| alias(&node)).unwrap_or_default(),
            from_ms: self.period.start,
            to_ms: self.period.end,
            cause: cause.clone(),
        }));
        report.outgoing = Some(self.totals);
    }
}

fn node_of(payment: &OutgoingPayment) -> Option<NodePubkey> {
    payment.attempts.last().map(|attempt| attempt.request.node)
}

fn changed_at_ms(payment: &OutgoingPayment) -> LogTimeMs {
    payment.end.as_ref().map_or(payment.created_at_ms, |end| end.time_ms)
}

/// Describes how a node's record differs from the ledger's row.
fn mismatch(payment: &OutgoingPayment, record: &Payment) -> Option<String> {
    if record.status() != PaymentStatus::Succeeded {
        return Some(format!("the payment is {} at the front node", record.status().as_str_name()));
    }
    let Some(settled) = sent_msat(record) else {
        return Some("the front node's record shows no settled HTLC".into());
    };
    let at_node = (settled.0, record.fee_msat.unsigned_abs());
    let in_ledger = (payment.sent_msat().0, payment.success().map_or(0, |paid| paid.fee_msat.0));
    let text =
        |(amount_msat, fee_msat): (u64, u64)| format!("{amount_msat} msat and a fee of {fee_msat} msat");
    (at_node != in_ledger)
        .then(|| format!("the front node sent {}, but the ledger has {}", text(at_node), text(in_ledger)))
}

#[cfg(test)]
mod tests;
