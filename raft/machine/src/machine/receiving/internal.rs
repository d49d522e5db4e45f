//! The payee's side of internal payments, and their commands. `spanning::internal` has the steps.

use super::Receiving;
use super::command::ProposedHtlc;
use crate::machine::model::parts::CustomRecords;
use crate::machine::model::payment::{AttemptTag, Failure, FailureReason};
use crate::machine::model::{Invoice, InvoiceTerms, OfferPayment};
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, LogIndex, Msat, PaymentHash, PaymentSecret, Preimage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The channel of every internal HTLC. No real channel is in block 0.
pub const INTERNAL_CHAN_ID: u64 = 1;

/// An operation on internal payments. Each is idempotent. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InternalCommand {
    /// Turns internal payments on or off. Those with a reservation continue.
    SetEnabled(bool),
    /// Reserves the invoice for a payment that has started, or fails the payment.
    Reserve {
        /// The payment hash.
        hash: PaymentHash,
        /// The payment's id.
        id: AttemptTag,
        /// What the payer presents.
        claim: InvoiceClaim,
    },
    /// Takes a step, if it is the payment's next one.
    Advance {
        /// The payment hash.
        hash: PaymentHash,
        /// The payment's id.
        id: AttemptTag,
        /// The step.
        step: InternalStep,
        /// The preimage, only if the payment succeeds in this step.
        preimage: Option<Preimage>,
    },
}

impl InternalCommand {
    /// Returns the invoice that the command reserves.
    pub(crate) const fn claimed(&self) -> Option<(&PaymentHash, &InvoiceClaim)> {
        if let Self::Reserve { hash, claim, .. } = self { Some((hash, claim)) } else { None }
    }
}

/// What a payer's onion would contain. The proposer has verified the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvoiceClaim {
    /// The payment secret.
    pub secret: PaymentSecret,
    /// The terms in the secret.
    pub terms: InvoiceTerms,
    /// The number of blocks for which the payee may hold the payment.
    pub hold_blocks: BlockHeight,
    /// The payer's custom records.
    pub records: CustomRecords,
    /// What the payer asked of a BOLT 12 offer.
    pub offer: Option<OfferPayment>,
}

/// A step that any replica can propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InternalStep {
    /// Fails a payment without a reservation.
    Abort,
    /// Adds the HTLC to the reserved invoice.
    Deliver,
    /// Ends the payment as its invoice has decided.
    Finish,
}

/// The next step of an internal payment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueStep {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment's id.
    pub id: AttemptTag,
    /// The step.
    pub step: InternalStep,
    /// The entry that a proxy's copy of the Raft log must have first.
    pub after: LogIndex,
    /// The invoice whose preimage the step needs, if the payment succeeds in it.
    pub paid: Option<Invoice>,
}

/// The snapshot section of internal payments. The payments themselves are with the other outgoing ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InternalPayments {
    pub(crate) is_enabled: bool,
    pub(crate) was_enabled: bool,
    pub(crate) reservations: BTreeMap<PaymentHash, Reservation>,
    /// The number and the sum of the payments that succeeded.
    pub(crate) totals: (u64, u64),
}

/// An internal payment's right to its invoice. It lasts until the payment ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reservation {
    pub(crate) htlc: ProposedHtlc,
    pub(crate) records: CustomRecords,
    /// The entry that made the reservation.
    pub(crate) index: LogIndex,
    /// Whether the delivery settles the invoice. A later change of the settings must not change that.
    pub(crate) settles: bool,
    pub(crate) is_delivered: bool,
}

impl InternalPayments {
    /// Returns whether an internal HTLC is about to join this invoice.
    pub(crate) fn is_reserved(&self, hash: &PaymentHash) -> bool {
        self.reservations.get(hash).is_some_and(|one| !one.is_delivered)
    }

    /// Returns whether an internal payment is certain to settle this invoice, although it is still open.
    pub(super) fn is_promised(&self, hash: &PaymentHash) -> bool {
        self.reservations.get(hash).is_some_and(|one| one.settles) && !planted(Mutant::InternalYieldsToCancel)
    }
}

/// As over a route, the payer does not learn why.
pub(crate) fn refused() -> Failure {
    Failure::new(FailureReason::IncorrectDetails, "the receiver refused the payment")
}

impl Receiving {
    /// Returns whether the setting `internal_payments` is on.
    #[must_use]
    pub fn pays_internally(&self) -> bool {
        self.internal.is_enabled
    }

    /// Returns whether that setting has ever been on.
    #[must_use]
    pub fn may_have_paid_internally(&self) -> bool {
        self.internal.was_enabled
    }

    /// Returns the number and the sum of the internal payments that succeeded.
    #[must_use]
    pub fn internal_totals(&self) -> (u64, Msat) {
        (self.internal.totals.0, Msat(self.internal.totals.1))
    }

    /// Returns the open invoices that an internal payment is certain to settle.
    pub fn promised_invoices(&self) -> impl Iterator<Item = PaymentHash> {
        let internal = &self.internal;
        internal.reservations.keys().copied().filter(|hash| internal.is_promised(hash))
    }
}
