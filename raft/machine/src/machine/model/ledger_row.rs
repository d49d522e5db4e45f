//! The rows and pages of the ledger, and their sums. These are stored formats.

use super::event::Event;
use super::payment::OutgoingPayment;
use super::{FinalState, Htlc, Invoice, InvoiceKind, Verdict};
use crate::types::{ApplicationId, CircuitKey, LogTimeMs, Msat, NodePubkey, OfferId, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a row records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowKind {
    /// A settled part of an incoming payment.
    Received,
    /// An outgoing payment that succeeded.
    Sent,
    /// A part that did not arrive after the decision to settle.
    Lost,
    /// A part that the front node settled although the cluster had failed it.
    Unexpected,
    /// The parts of a payment that a restore did not recover. Their amounts are unknown.
    MissingParts,
}

/// One movement of money at one front node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerRow {
    /// What the row records.
    pub kind: RowKind,
    /// The log time at which the whole payment became final.
    pub time_ms: LogTimeMs,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The application that received or sent the payment.
    pub owner: Option<ApplicationId>,
    /// The front node or [`NodePubkey::INTERNAL`], unless the invoice was pruned before feature level 13.
    pub node: Option<NodePubkey>,
    /// An incoming part's channel id, and its index in that channel.
    pub htlc: Option<(u64, u64)>,
    /// What the invoice or the payee received, or what was lost.
    pub amount_msat: Msat,
    /// The fee of the route hint, or the routing fee of an outgoing payment.
    pub fee_msat: Msat,
    /// The BOLT 12 offer that was paid, with the quantity.
    pub offer: Option<(OfferId, Option<u64>)>,
    /// Whether the incoming part was resolved on chain.
    pub is_on_chain: bool,
    /// Whether the cluster is both the payer and the payee.
    pub is_internal: bool,
}

impl LedgerRow {
    fn new(kind: RowKind, time_ms: LogTimeMs, hash: PaymentHash, owner: Option<ApplicationId>) -> Self {
        Self {
            kind,
            time_ms,
            hash,
            owner,
            node: None,
            htlc: None,
            amount_msat: Msat::ZERO,
            fee_msat: Msat::ZERO,
            offer: None,
            is_on_chain: false,
            is_internal: false,
        }
    }

    /// Returns the rows of a SETTLED or PARTIAL invoice with these HTLCs.
    #[must_use]
    pub fn of_invoice(invoice: &Invoice, htlcs: &[Htlc], time_ms: LogTimeMs) -> Vec<Self> {
        let offer = invoice.offer_payment.as_ref().map(|paid| (paid.offer, paid.quantity));
        let whole = Self::new(RowKind::MissingParts, time_ms, invoice.hash, invoice.owner());
        let parts = htlcs.iter().map(|htlc| Self { offer, ..Self::of_htlc(htlc, time_ms, whole.owner) });
        let lacks_parts = invoice.set.as_ref().is_some_and(|set| set.sum_msat < set.total_msat);
        parts.chain(lacks_parts.then_some(whole)).collect()
    }

    /// Returns the row for the final event of an invoice that was pruned.
    #[must_use]
    pub fn of_pruned_invoice(event: &Event, amount_msat: Msat, owner: Option<ApplicationId>) -> Self {
        Self { amount_msat, ..Self::new(RowKind::Received, event.time_ms, event.hash, owner) }
    }

    /// Returns the row of a final HTLC.
    #[must_use]
    pub fn of_htlc(htlc: &Htlc, time_ms: LogTimeMs, owner: Option<ApplicationId>) -> Self {
        let (key, amount_msat) = (htlc.key, htlc.outgoing_amount_msat);
        let part = Self {
            node: Some(key.node),
            htlc: Some((key.chan_id, key.htlc_id)),
            amount_msat,
            is_on_chain: htlc.on_chain,
            is_internal: key.node.is_internal(),
            ..Self::new(RowKind::Lost, time_ms, htlc.hash, owner)
        };
        if !matches!(htlc.final_state, FinalState::Settled | FinalState::OperatorSettled) {
            return part;
        }
        let kind =
            if htlc.verdict == Some(Verdict::Settle) { RowKind::Received } else { RowKind::Unexpected };
        Self { kind, fee_msat: Msat(htlc.incoming_amount_msat.0.saturating_sub(amount_msat.0)), ..part }
    }

    /// Returns a row if the payment has succeeded and the cluster paid for it.
    #[must_use]
    pub fn of_payment(payment: &OutgoingPayment) -> Option<Self> {
        let success = payment.success().filter(|success| !success.is_foreign)?;
        Some(Self {
            node: payment.attempts.last().map(|attempt| attempt.request.node),
            amount_msat: payment.sent_msat(),
            fee_msat: success.fee_msat,
            is_internal: payment.is_internal(),
            ..Self::new(RowKind::Sent, payment.end.as_ref()?.time_ms, payment.hash, payment.owner())
        })
    }

    pub(crate) fn circuit_key(&self) -> Option<CircuitKey> {
        let (node, (chan_id, htlc_id)) = self.node.zip(self.htlc)?;
        Some(CircuitKey { node, chan_id, htlc_id })
    }

    /// Returns what the row adds to the totals.
    #[must_use]
    pub fn sums(&self) -> Sums {
        let (amount, fee, none) = (self.amount_msat.0, self.fee_msat.0, Sums::default());
        match self.kind {
            RowKind::Received | RowKind::Unexpected => {
                Sums { received_msat: amount, hint_fee_msat: fee, ..none }
            }
            RowKind::Sent => Sums { sent_msat: amount, routing_fee_msat: fee, ..none },
            RowKind::Lost => Sums { lost_msat: amount, ..none },
            RowKind::MissingParts => Sums { incomplete_payments: 1, ..none },
        }
    }
}

/// Returns whether a routed payment pays the cluster's invoice with the same hash. A hold invoice can share its hash
/// with another node's invoice, as in a swap, so its payment request must match too.
pub(crate) fn pays_own_invoice(invoice: &Invoice, payment: &OutgoingPayment) -> bool {
    let request = &payment.order.payment_request;
    let is_same_request = !request.is_empty() && request.eq_ignore_ascii_case(&invoice.payment_request);
    invoice.state.is_decided()
        && !invoice.is_paid_internally()
        && (payment.end.is_none() || LedgerRow::of_payment(payment).is_some())
        && (invoice.terms.kind != InvoiceKind::Hold || is_same_request)
}

/// The sums of some rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sums {
    /// What invoices received.
    pub received_msat: u64,
    /// What payers paid the front nodes in addition.
    pub hint_fee_msat: u64,
    /// What payees received.
    pub sent_msat: u64,
    /// What the routes to the payees cost.
    pub routing_fee_msat: u64,
    /// The parts that did not arrive.
    pub lost_msat: u64,
    /// The number of rows of the kind [`RowKind::MissingParts`].
    pub incomplete_payments: u64,
}

impl Sums {
    /// Returns the result of `operation` for each sum of `self` and `other`.
    #[must_use]
    pub fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            received_msat: operation(self.received_msat, other.received_msat),
            hint_fee_msat: operation(self.hint_fee_msat, other.hint_fee_msat),
            sent_msat: operation(self.sent_msat, other.sent_msat),
            routing_fee_msat: operation(self.routing_fee_msat, other.routing_fee_msat),
            lost_msat: operation(self.lost_msat, other.lost_msat),
            incomplete_payments: operation(self.incomplete_payments, other.incomplete_payments),
        }
    }

    /// Returns the change of the channel balances.
    #[must_use]
    pub fn net_msat(&self) -> i64 {
        0_i64
            .saturating_add_unsigned(self.received_msat.saturating_add(self.hint_fee_msat))
            .saturating_sub_unsigned(self.sent_msat.saturating_add(self.routing_fee_msat))
    }
}

/// The sums for each pair of an owner and a front node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals(pub BTreeMap<(Option<ApplicationId>, Option<NodePubkey>), Sums>);

impl Totals {
    /// Adds a row to the sums of its owner and front node.
    pub fn add_row(&mut self, row: &LedgerRow) {
        let sums = self.0.entry((row.owner, row.node)).or_default();
        *sums = sums.combine(row.sums(), u64::saturating_add);
    }

    /// Applies [`Sums::combine`] to each pair of `other`.
    pub fn combine(&mut self, other: &Self, operation: fn(u64, u64) -> u64) {
        for (pair, more) in &other.0 {
            let sums = self.0.entry(*pair).or_default();
            *sums = sums.combine(*more, operation);
        }
    }
}

/// Consecutive rows in the archive. This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerPage {
    /// The number of pages before this one.
    pub number: u64,
    /// The rows, oldest first.
    pub rows: Vec<LedgerRow>,
    /// The totals of this page and all earlier ones.
    pub totals: Option<Totals>,
}
