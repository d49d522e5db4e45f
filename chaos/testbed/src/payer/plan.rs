//! Payment plans: the invoice, the number of parts, and any deliberate error.

use super::{
    INCORRECT_DETAILS, MPP_TIMEOUT, Payer,
    blinded::{BlindedTarget, LastHops},
    invoice::{InvoiceError, InvoiceRouteHint, PayableInvoice},
};
use crate::ledger::{ExpectedOutcome, PaymentSpec};
use mux_raft::types::{NodePubkey, PaymentHash, PaymentSecret};
use muxd_lightning::blinding::BlindedInvoice;
use rand::{Rng, RngExt as _};
use secp256k1::SecretKey;
use std::time::Duration;

/// Blocks that a payer adds to the final CLTV delta, in case a block is mined while the HTLC is in flight (BOLT 4). LND
/// adds 3.
const FINAL_CLTV_RESERVE: u32 = 3;

/// A deliberate error in a payment. Every variant except `None` must make the payment fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PaymentDefect {
    /// A valid payment.
    None,
    /// Uses the wrong payment secret.
    WrongSecret,
    /// Probes with the invoice's secret and a random payment hash.
    UnknownHash,
    /// Pays half of the invoice amount.
    TooLittle,
    /// Pays more than twice the invoice amount.
    TooMuch,
    /// Pays an expired invoice.
    Expired,
    /// Pays an invoice that was paid before.
    AlreadyPaid,
    /// Pays an invoice that was cancelled.
    Canceled,
    /// Sends HTLCs worth less than the amount to forward, so that the front node would pay the difference.
    Underfunded,
    /// Uses a CLTV expiry that leaves too few blocks.
    TooSoon,
    /// The last part is never sent.
    Incomplete,
}

impl PaymentDefect {
    /// Returns the expected outcome on a correct cluster.
    #[must_use]
    pub fn expectation(self) -> ExpectedOutcome {
        match self {
            Self::None => ExpectedOutcome::Settle,
            Self::WrongSecret
            | Self::UnknownHash
            | Self::TooLittle
            | Self::TooMuch
            | Self::Expired
            | Self::AlreadyPaid
            | Self::Canceled
            | Self::TooSoon => ExpectedOutcome::FailWith(INCORRECT_DETAILS),
            Self::Incomplete => ExpectedOutcome::FailWith(MPP_TIMEOUT),
            Self::Underfunded => ExpectedOutcome::Fail,
        }
    }
}

/// A payment to be made.
#[derive(Clone, Debug)]
pub struct PaymentPlan {
    /// A human-readable name for the kind of payment.
    pub label: String,
    /// The BOLT 11 invoice.
    pub payment_request: String,
    /// If set, the invoice to pay instead of `payment_request`.
    pub blinded: Option<Box<BlindedTarget>>,
    /// The amount to pay. Required if the invoice has none; otherwise it overrides the invoice amount.
    pub amount_msat: Option<u64>,
    /// Initial number of HTLCs.
    pub parts: usize,
    /// The deliberate error, if any.
    pub deviation: PaymentDefect,
    /// The expected outcome. `None` derives it from `deviation`.
    pub expect: Option<ExpectedOutcome>,
    /// Whether the cluster acknowledged the invoice as stored.
    pub stored: bool,
    /// If set, the only front node to pay through.
    pub only_through: Option<NodePubkey>,
    /// Delay between the initial parts, which keeps the HTLC set incomplete.
    pub between_parts: Duration,
}

impl PaymentPlan {
    /// Creates a plan for a valid payment of a stored invoice with a fixed amount.
    #[must_use]
    pub fn new(label: impl Into<String>, payment_request: impl Into<String>, parts: usize) -> Self {
        Self {
            label: label.into(),
            payment_request: payment_request.into(),
            blinded: None,
            amount_msat: None,
            parts,
            deviation: PaymentDefect::None,
            expect: None,
            stored: true,
            only_through: None,
            between_parts: Duration::ZERO,
        }
    }

    /// Creates a plan for a valid payment over blinded paths. `node_keys` are the simulated front nodes' private keys: see
    /// [`node_secret`](crate::lndsim::node_secret).
    #[must_use]
    pub fn blinded(
        label: impl Into<String>,
        invoice: BlindedInvoice,
        node_keys: &[SecretKey],
        parts: usize,
    ) -> Self {
        let blinded = Some(Box::new(BlindedTarget { invoice, node_keys: node_keys.to_vec() }));
        Self { blinded, ..Self::new(label, "", parts).stateless() }
    }

    /// Sets the delay between the initial parts.
    #[must_use]
    pub fn slowly(mut self, between_parts: Duration) -> Self {
        self.between_parts = between_parts;
        self
    }

    /// Restricts the payment to this front node.
    #[must_use]
    pub fn only_through(mut self, front: NodePubkey) -> Self {
        self.only_through = Some(front);
        self
    }

    /// Adds a deliberate error to the payment.
    #[must_use]
    pub fn deviating(mut self, deviation: PaymentDefect) -> Self {
        self.deviation = deviation;
        self
    }

    /// Sets the amount to pay.
    #[must_use]
    pub fn of(mut self, amount_msat: u64) -> Self {
        self.amount_msat = Some(amount_msat);
        self
    }

    /// Marks the invoice as stateless, that is, not stored by the cluster.
    #[must_use]
    pub fn stateless(mut self) -> Self {
        self.stored = false;
        self
    }

    /// Overrides the expected outcome.
    #[must_use]
    pub fn expecting(mut self, expect: ExpectedOutcome) -> Self {
        self.expect = Some(expect);
        self
    }

    fn reaches(&self, payer: &Payer, hint: &InvoiceRouteHint) -> bool {
        self.only_through.is_none_or(|front| front == hint.front) && payer.peer_of(hint.front).is_some()
    }

    pub(super) fn prepare(&self, payer: &Payer) -> Result<(PaymentSpec, PaymentParams), PlanError> {
        let ((invoice, last_hops), reserve) = match &self.blinded {
            Some(target) => (target.unblind()?, 0),
            None => ((PayableInvoice::parse(&self.payment_request)?, LastHops::new()), FINAL_CLTV_RESERVE),
        };
        let amount_msat = self.amount_msat.or(invoice.amount_msat).ok_or(PlanError::NoAmount)?;
        let mut route = PaymentParams {
            hash: invoice.hash,
            secret: invoice.secret.clone(),
            payee: invoice.payee,
            final_cltv: invoice.min_final_cltv.saturating_add(reserve),
            total_msat: amount_msat,
            amounts: Vec::new(),
            hints: invoice.hints.into_iter().filter(|hint| self.reaches(payer, hint)).collect(),
            last_hops,
            underfunded: false,
            multi_part: invoice.multi_part,
            between_parts: self.between_parts,
        };
        if route.hints.is_empty() {
            return Err(PlanError::NoChannel);
        }
        let mut rng = payer.rng.lock();
        match self.deviation {
            PaymentDefect::WrongSecret => {
                route.secret = PaymentSecret(rng.random());
                route.last_hops.values_mut().for_each(|hop| hop.encrypted_data.reverse());
            }
            PaymentDefect::UnknownHash => route.hash = PaymentHash(rng.random()),
            PaymentDefect::TooLittle => route.total_msat = amount_msat / 2,
            PaymentDefect::TooMuch => route.total_msat = amount_msat.saturating_mul(2).saturating_add(1),
            PaymentDefect::TooSoon => route.final_cltv = 1,
            PaymentDefect::Underfunded => route.underfunded = true,
            PaymentDefect::None
            | PaymentDefect::Expired
            | PaymentDefect::AlreadyPaid
            | PaymentDefect::Canceled
            | PaymentDefect::Incomplete => {}
        }
        if route.total_msat == 0 {
            return Err(PlanError::NoAmount);
        }
        let parts = if invoice.multi_part { self.parts.max(1) } else { 1 };
        route.amounts = split(route.total_msat, parts, &mut *rng);
        if self.deviation == PaymentDefect::Incomplete {
            route.amounts.pop();
        }
        let order = PaymentSpec {
            label: self.label.clone(),
            hash: route.hash,
            total_msat: route.total_msat,
            expect: self.expect.unwrap_or_else(|| self.deviation.expectation()),
            stored: self.stored && self.deviation != PaymentDefect::UnknownHash,
            foreign: false,
            blinded: self.blinded.is_some(),
        };
        Ok((order, route))
    }
}

/// Why a payment plan cannot be executed.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The invoice cannot be paid.
    #[error(transparent)]
    Invoice(#[from] InvoiceError),
    /// Neither the invoice nor the plan specifies an amount.
    #[error("no amount to pay: use an invoice with an amount, or specify a non-zero amount")]
    NoAmount,
    /// The payer has no channel to any node of the invoice's hints.
    #[error("the payer has no channel to any node in the invoice's route hints")]
    NoChannel,
}

/// The parameters shared by all parts of a payment, and the amount of each part.
#[derive(Clone, Debug)]
pub(super) struct PaymentParams {
    pub(super) hash: PaymentHash,
    pub(super) secret: PaymentSecret,
    pub(super) payee: NodePubkey,
    pub(super) final_cltv: u32,
    pub(super) total_msat: u64,
    pub(super) amounts: Vec<u64>,
    pub(super) hints: Vec<InvoiceRouteHint>,
    /// Empty unless the payment uses blinded paths.
    pub(super) last_hops: LastHops,
    pub(super) underfunded: bool,
    /// Whether the payee accepts multi-part payments.
    pub(super) multi_part: bool,
    pub(super) between_parts: Duration,
}

/// Splits an amount into at most `parts` random non-zero pieces.
fn split(total: u64, parts: usize, rng: &mut impl Rng) -> Vec<u64> {
    let parts = (parts as u64).clamp(1, total.max(1));
    let mut left = total;
    let mut pieces = Vec::new();
    for still in (2..=parts).rev() {
        let fair = left / still;
        let piece =
            rng.random_range(fair.div_ceil(2).max(1)..=(fair + fair / 2).max(1)).min(left - (still - 1));
        pieces.push(piece);
        left -= piece;
    }
    pieces.push(left);
    pieces
}

#[cfg(test)]
mod tests {
    use super::split;
    use proptest::prelude::*;
    use rand::{SeedableRng as _, rngs::StdRng};

    proptest! {
        #[test]
        fn the_parts_of_a_split_amount_are_nonzero_and_sum_to_the_total(total in 1_u64..2_000_000, parts in 0_usize..40, seed: u64) {
            let pieces = split(total, parts, &mut StdRng::seed_from_u64(seed));
            prop_assert_eq!(pieces.iter().sum::<u64>(), total);
            prop_assert!(pieces.iter().all(|piece| *piece > 0));
            prop_assert!(pieces.len() as u64 == (parts as u64).clamp(1, total));
        }
    }
}
