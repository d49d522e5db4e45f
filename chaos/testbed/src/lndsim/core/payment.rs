//! The record of an outgoing payment (payments/db).

use crate::lndsim::payee::{PayeeBehavior, RouteResult, first_part_msat};
use mux_proto::lnrpc::{PaymentFailureReason, payment::PaymentStatus};
use mux_raft::types::{PaymentHash, Preimage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The node's only record for a payment hash. A new payment overwrites a FAILED one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payment {
    pub(super) terms: PaymentTerms,
    /// LND's `payment_index`.
    pub(super) index: u64,
    pub(super) created_ms: u64,
    /// The HTLCs that were sent, oldest first. Only those of the last route can be unresolved or settled.
    pub(super) htlcs: Vec<PaymentHtlc>,
    /// A [`PaymentFailureReason`], which is set once the node has given up.
    pub(super) failure: Option<i32>,
}

/// What a valid `SendPaymentV2` request asks the node to pay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PaymentTerms {
    pub(super) hash: PaymentHash,
    pub(super) payment_request: String,
    /// The receiver's public key, in hex.
    pub(super) payee: String,
    pub(super) amount_msat: u64,
    pub(super) first_hop_records: BTreeMap<u64, Vec<u8>>,
    /// The preimage with which the simulated receiver settles.
    pub(super) preimage: Preimage,
    pub(super) behavior: PayeeBehavior,
}

/// An HTLC that the node sent for a payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PaymentHtlc {
    pub(super) chan_id: u64,
    /// The amount for the receiver. The journal's format is released, so [`Payment::derive_amounts`] restores it.
    #[serde(skip)]
    pub(super) amount_msat: u64,
    #[serde(skip)]
    pub(super) fee_msat: u64,
    pub(super) expiry: u32,
    pub(super) sent_ms: u64,
    /// The time at which the HTLC was resolved, and whether it was settled.
    pub(super) resolved: Option<(u64, bool)>,
}

impl PaymentTerms {
    /// Returns whether the result must still come from a receiver behind another node, which alone has the preimage.
    pub(super) fn awaits_relay(&self) -> bool {
        self.behavior.result == RouteResult::Succeed && self.preimage.payment_hash() != self.hash
    }

    /// Returns the amount and the fee of each HTLC that follows this many failed ones.
    pub(super) fn parts(&self, failed: usize) -> Vec<(u64, u64)> {
        let PayeeBehavior { failing_routes, result, fee_msat, .. } = self.behavior;
        let is_split = matches!(result, RouteResult::SettleOnePart | RouteResult::SettlePartsApart);
        if !is_split || failed < usize::from(failing_routes) {
            return vec![(self.amount_msat, fee_msat)];
        }
        let first = (first_part_msat(self.amount_msat), first_part_msat(fee_msat));
        vec![first, (self.amount_msat - first.0, fee_msat - first.1)]
    }
}

impl PaymentHtlc {
    /// Returns the amount on the first hop.
    pub(super) fn total_msat(&self) -> u64 {
        self.amount_msat.saturating_add(self.fee_msat)
    }
}

impl Payment {
    /// Gives the HTLCs of a payment from the journal their amounts and fees.
    pub(in crate::lndsim) fn derive_amounts(&mut self) {
        let mut amounts = Vec::new();
        while amounts.len() < self.htlcs.len() {
            amounts.extend(self.terms.parts(amounts.len()));
        }
        for (htlc, amounts) in self.htlcs.iter_mut().zip(amounts) {
            (htlc.amount_msat, htlc.fee_msat) = amounts;
        }
    }

    /// Derives the status as LND does (payments/db/payment_status.go).
    pub(super) fn status(&self) -> PaymentStatus {
        match (self.htlc_in_flight(), self.settled().next(), self.failure) {
            (None, Some(_), _) => PaymentStatus::Succeeded,
            (None, None, Some(_)) => PaymentStatus::Failed,
            _ if self.htlcs.is_empty() => PaymentStatus::Initiated,
            _ => PaymentStatus::InFlight,
        }
    }

    pub(super) fn settled(&self) -> impl Iterator<Item = &PaymentHtlc> {
        self.htlcs.iter().filter(|htlc| matches!(htlc.resolved, Some((_, true))))
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.status(), PaymentStatus::Initiated | PaymentStatus::InFlight)
    }

    pub(super) fn htlc_in_flight(&self) -> Option<&PaymentHtlc> {
        self.htlcs.iter().find(|htlc| htlc.resolved.is_none())
    }

    pub(super) fn fail(&mut self, reason: PaymentFailureReason) {
        self.failure = Some(reason.into());
    }
}
