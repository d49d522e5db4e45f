//! Payments to the cluster's own invoices, without a route, from feature level 14 on.
//!
//! Such a payment is an outgoing payment with one attempt, and one HTLC, both at [`NodePubkey::INTERNAL`]. The usual rules of
//! both sides therefore apply. No node has a record of it, so each result follows only once a proxy's copy of the Raft log has
//! the entry that determines it. A restored cluster then repeats the result, and no reader has to withhold anything.
//!
//! 1. `SendingCommand::Start` applies the budget.
//! 2. [`InternalCommand::Reserve`] checks the invoice, and keeps every other payer away. Only the caller's replica proposes it,
//!    and only while the call is open. Otherwise [`InternalStep::Abort`] fails the payment.
//! 3. [`InternalStep::Deliver`] adds the HTLC. An invoice that settles automatically ends with its payment in this entry.
//! 4. For any other, [`InternalStep::Finish`] brings the decision back to the payer.

use super::apply::ApplyEffects;
use super::command::{Command, ProposedHtlc};
use super::model::{FinalState, Invoice, InvoiceState, InvoiceTerms, LND_INTERCEPT_DELTA, Verdict};
use super::offers::OfferPayment;
use super::parts::{CustomRecords, RECORD_BYTES_PER_ENTRY_MAX};
use super::reply::{Reply, invalid};
use super::sending::{AttemptTag, Failure, FailureReason, Outcome, OutgoingPayment, Success};
use super::state::State;
use crate::mutant::{Mutant, planted};
use crate::types::{
    BlockHeight, CircuitKey, LogIndex, LogTimeMs, Msat, NodePubkey, PaymentHash, PaymentSecret, Preimage,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The channel of every internal HTLC. No real channel is in block 0.
pub const INTERNAL_CHAN_ID: u64 = 1;

/// The age at which a payment without a reservation fails, because its replica has given it up.
const ABORT_AFTER_MS: LogTimeMs = 5_000;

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
    pub(super) const fn claimed(&self) -> Option<(&PaymentHash, &InvoiceClaim)> {
        if let Self::Reserve { hash, claim, .. } = self { Some((hash, claim)) } else { None }
    }
}

impl From<InternalCommand> for Command {
    fn from(command: InternalCommand) -> Self {
        Self::Internal(Box::new(command))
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
pub(super) struct InternalPayments {
    is_enabled: bool,
    pub(super) was_enabled: bool,
    reservations: BTreeMap<PaymentHash, Reservation>,
    /// The number and the sum of the payments that succeeded.
    totals: (u64, u64),
}

/// An internal payment's right to its invoice. It lasts until the payment ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Reservation {
    htlc: ProposedHtlc,
    records: CustomRecords,
    /// The entry that made the reservation.
    index: LogIndex,
    /// Whether the delivery settles the invoice. A later change of the settings must not change that.
    settles: bool,
    is_delivered: bool,
}

impl InternalPayments {
    /// Returns whether an internal HTLC is about to join this invoice.
    pub(super) fn is_reserved(&self, hash: &PaymentHash) -> bool {
        self.reservations.get(hash).is_some_and(|one| !one.is_delivered)
    }

    /// Returns whether an internal payment is certain to settle this invoice, although it is still open.
    pub(super) fn is_promised(&self, hash: &PaymentHash) -> bool {
        self.reservations.get(hash).is_some_and(|one| one.settles) && !planted(Mutant::InternalYieldsToCancel)
    }
}

impl Invoice {
    /// Returns whether an internal payment has paid the invoice, or is held for it.
    #[must_use]
    pub fn is_paid_internally(&self) -> bool {
        self.set.iter().flat_map(|set| &set.parts).any(|key| key.node.is_internal())
    }
}

fn key_of(htlc: &ProposedHtlc) -> CircuitKey {
    CircuitKey { node: NodePubkey::INTERNAL, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id }
}

fn failure(reason: FailureReason, detail: &str) -> Failure {
    Failure { reason, detail: detail.to_owned() }
}

/// As over a route, the payer does not learn why.
pub(super) fn refused() -> Failure {
    failure(FailureReason::IncorrectDetails, "the receiver refused the payment")
}

impl State {
    /// Returns whether the setting `internal_payments` is on.
    #[must_use]
    pub fn pays_internally(&self) -> bool {
        self.extended.internal.is_enabled
    }

    /// Returns whether that setting has ever been on.
    #[must_use]
    pub fn may_have_paid_internally(&self) -> bool {
        self.extended.internal.was_enabled
    }

    /// Returns the number and the sum of the internal payments that succeeded.
    #[must_use]
    pub fn internal_totals(&self) -> (u64, Msat) {
        (self.extended.internal.totals.0, Msat(self.extended.internal.totals.1))
    }

    /// Returns the open invoices that an internal payment is certain to settle.
    pub fn promised_invoices(&self) -> impl Iterator<Item = PaymentHash> {
        let internal = &self.extended.internal;
        internal.reservations.keys().copied().filter(|hash| internal.is_promised(hash))
    }

    /// Returns the steps that a replica should propose.
    #[must_use]
    pub fn due_internal_steps(&self) -> Vec<DueStep> {
        self.sending.internal_payments().filter_map(|payment| self.due_step(payment)).collect()
    }

    fn due_step(&self, payment: &OutgoingPayment) -> Option<DueStep> {
        let (hash, now) = (payment.hash, self.core.applied.index);
        let invoice = self.core.invoice(&hash);
        let (step, after, is_paid) = match self.extended.internal.reservations.get(&hash) {
            None if self.core.time_ms < payment.created_at_ms.saturating_add(ABORT_AFTER_MS) => return None,
            None => (InternalStep::Abort, 0, false),
            Some(reservation) if reservation.is_delivered => match self.htlc(&key_of(&reservation.htlc)) {
                Some(htlc) => (InternalStep::Finish, htlc.decided_at_index, htlc.verdict? == Verdict::Settle),
                None => (InternalStep::Finish, now, false),
            },
            Some(reservation)
                if invoice.is_some_and(|one| one.state == InvoiceState::Open && one.set.is_none()) =>
            {
                (InternalStep::Deliver, reservation.index, reservation.settles)
            }
            // The payee has canceled its hold invoice meanwhile.
            Some(_) => (InternalStep::Finish, now, false),
        };
        // After a restore with a gap, the original cluster may have completed the payment.
        let fails = step != InternalStep::Deliver && !is_paid;
        let paid = invoice.filter(|_| is_paid).cloned();
        let due = DueStep { hash, id: payment.id, step, after: after.min(now), paid };
        (!(fails && self.needs_payment_reconciliation())).then_some(due)
    }

    pub(super) fn execute_internal(&mut self, step: &mut ApplyEffects, command: &InternalCommand) -> Reply {
        let open = |hash, id: &AttemptTag| self.internal_payment(hash).filter(|one| one.id == *id).cloned();
        match command {
            InternalCommand::SetEnabled(is_enabled) => {
                self.extended.internal.is_enabled = *is_enabled;
                self.extended.internal.was_enabled |= *is_enabled;
            }
            InternalCommand::Reserve { claim, .. } if claim.records.size() > RECORD_BYTES_PER_ENTRY_MAX => {
                return invalid("too many custom records in one entry");
            }
            InternalCommand::Reserve { hash, id, claim } => {
                let is_new = !self.extended.internal.reservations.contains_key(hash);
                if let Some(payment) = open(hash, id).filter(|_| is_new)
                    && let Err(failure) = self.reserve(step, &payment, claim)
                {
                    self.end_internal(step, *hash, Outcome::Failed(failure));
                }
            }
            InternalCommand::Advance { hash, id, step: asked, preimage } => {
                let due = open(hash, id).and_then(|payment| self.due_step(&payment));
                let Some(due) = due.filter(|due| due.step == *asked) else { return Reply::Done };
                let preimage =
                    preimage.as_ref().filter(|one| due.paid.is_some() && one.payment_hash() == *hash);
                if due.paid.is_some() && preimage.is_none() {
                    return invalid("the preimage does not match the payment hash");
                }
                self.advance(step, &due, preimage);
            }
        }
        Reply::Done
    }

    fn reserve(
        &mut self,
        step: &mut ApplyEffects,
        payment: &OutgoingPayment,
        claim: &InvoiceClaim,
    ) -> Result<(), Failure> {
        if !self.pays_internally() {
            return Err(failure(FailureReason::NoRoute, "the setting internal_payments was turned off"));
        }
        let height = self.height_for(&NodePubkey::INTERNAL);
        let height = height
            .ok_or_else(|| failure(FailureReason::NoRoute, "no front node has reported a block height"))?;
        // The deadline of an HTLC is this far before its expiry.
        let lead = LND_INTERCEPT_DELTA.saturating_add(self.settings().margin_blocks);
        let expiry = height.saturating_add(claim.hold_blocks).saturating_add(lead);
        let htlc = ProposedHtlc {
            chan_id: INTERNAL_CHAN_ID,
            htlc_id: payment.index,
            hash: payment.hash,
            secret: claim.secret.clone(),
            terms: claim.terms,
            total_msat: payment.amount_msat,
            outgoing_amount_msat: payment.amount_msat,
            incoming_amount_msat: payment.amount_msat,
            outgoing_expiry: expiry,
            incoming_expiry: expiry,
            auto_fail_height: 0,
            on_chain: false,
        };
        self.receiving(step).clear_for_internal(key_of(&htlc), &htlc)?;
        if let Some(offer) = &claim.offer {
            self.receiving(step).record_offer_payment(&htlc, offer);
        }
        let settles =
            self.settings().auto_settle && !self.invoice(&payment.hash).is_some_and(Invoice::needs_preimage);
        let (records, index) = (claim.records.clone(), self.core.applied.index);
        let reservation = Reservation { htlc, records, index, settles, is_delivered: false };
        self.extended.internal.reservations.insert(payment.hash, reservation);
        step.nodes.insert(NodePubkey::INTERNAL);
        Ok(())
    }

    /// `preimage` is set exactly if the payment succeeds.
    fn advance(&mut self, step: &mut ApplyEffects, due: &DueStep, preimage: Option<&Preimage>) {
        let Some(reservation) = self.extended.internal.reservations.get_mut(&due.hash) else {
            let why = "the call ended or timed out before the payment was sent";
            return self.end_internal(step, due.hash, Outcome::Failed(failure(FailureReason::Canceled, why)));
        };
        reservation.is_delivered = true;
        let Reservation { htlc, records, settles, .. } = reservation.clone();
        let key = key_of(&htlc);
        if due.step == InternalStep::Deliver {
            self.receiving(step).join_internal(key, &htlc, records, settles);
        }
        let outcome = match preimage {
            Some(preimage) => {
                self.receiving(step).finish_htlc(key, FinalState::Settled);
                let (count, msat) = self.extended.internal.totals;
                self.extended.internal.totals =
                    (count.saturating_add(1), msat.saturating_add(htlc.total_msat.0));
                let preimage = preimage.clone();
                Outcome::Succeeded(Success {
                    preimage,
                    fee_msat: Msat::ZERO,
                    htlcs: Vec::new(),
                    is_foreign: false,
                })
            }
            None if due.step == InternalStep::Deliver => return,
            None => {
                self.records().remove_htlc(&key);
                Outcome::Failed(refused())
            }
        };
        self.end_internal(step, due.hash, outcome);
    }

    fn end_internal(&mut self, step: &mut ApplyEffects, hash: PaymentHash, outcome: Outcome) {
        self.extended.internal.reservations.remove(&hash);
        self.sending(step).end_internal(&hash, outcome);
    }

    /// Panics unless each internal HTLC that is not final, and each reservation, belongs to a payment in flight.
    pub(super) fn check_internal_payments(&self) {
        let reservations = &self.extended.internal.reservations;
        for (hash, reservation) in reservations {
            let index = self.internal_payment(hash).map(|payment| payment.index);
            assert_eq!(index, Some(reservation.htlc.htlc_id), "a reservation has its payment: {hash}");
        }
        for htlc in self.unresolved_htlcs(&NodePubkey::INTERNAL) {
            let key =
                reservations.get(&htlc.hash).filter(|one| one.is_delivered).map(|one| key_of(&one.htlc));
            assert_eq!(key, Some(htlc.key), "a payer has locked the amount of an internal HTLC");
        }
    }
}
