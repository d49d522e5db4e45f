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

use crate::machine::model::parts::RECORD_BYTES_PER_ENTRY_MAX;
use crate::machine::model::payment::{AttemptTag, Failure, FailureReason, Outcome, OutgoingPayment, Success};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{FinalState, Invoice, InvoiceState, LND_INTERCEPT_DELTA, Step, Verdict};
use crate::machine::receiving::ProposedHtlc;
use crate::machine::receiving::internal::{
    DueStep, INTERNAL_CHAN_ID, InternalCommand, InternalStep, InvoiceClaim, Reservation, refused,
};
use crate::machine::state::State;
use crate::types::{CircuitKey, LogTimeMs, Msat, NodePubkey, PaymentHash, Preimage};

/// The age at which a payment without a reservation fails, because its replica has given it up.
const ABORT_AFTER_MS: LogTimeMs = 5_000;

fn key_of(htlc: &ProposedHtlc) -> CircuitKey {
    CircuitKey { node: NodePubkey::INTERNAL, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id }
}

fn failure(reason: FailureReason, detail: &str) -> Failure {
    Failure::new(reason, detail)
}

impl State {
    /// Returns the steps that a replica should propose.
    #[must_use]
    pub fn due_internal_steps(&self) -> Vec<DueStep> {
        self.sending.internal_payments().filter_map(|payment| self.due_step(payment)).collect()
    }

    fn due_step(&self, payment: &OutgoingPayment) -> Option<DueStep> {
        let (hash, now) = (payment.hash, self.now.applied.index);
        let invoice = self.receiving.invoice(&hash);
        let (step, after, is_paid) = match self.receiving.internal.reservations.get(&hash) {
            None if self.now.time_ms < payment.created_at_ms.saturating_add(ABORT_AFTER_MS) => return None,
            None => (InternalStep::Abort, 0, false),
            Some(reservation) if reservation.is_delivered => match self
                .receiving
                .htlc(&key_of(&reservation.htlc))
            {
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

    pub(crate) fn execute_internal(&mut self, step: &mut Step, command: &InternalCommand) -> Reply {
        let open =
            |hash, id: &AttemptTag| self.sending.internal_payment(hash).filter(|one| one.id == *id).cloned();
        match command {
            InternalCommand::SetEnabled(is_enabled) => {
                self.receiving.internal.is_enabled = *is_enabled;
                self.receiving.internal.was_enabled |= *is_enabled;
            }
            InternalCommand::Reserve { claim, .. } if claim.records.size() > RECORD_BYTES_PER_ENTRY_MAX => {
                return invalid(Reason::RecordsTooLong);
            }
            InternalCommand::Reserve { hash, id, claim } => {
                let is_new = !self.receiving.internal.reservations.contains_key(hash);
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
                    return invalid(Reason::PreimageMismatch);
                }
                self.advance(step, &due, preimage);
            }
        }
        Reply::Done
    }

    fn reserve(
        &mut self,
        step: &mut Step,
        payment: &OutgoingPayment,
        claim: &InvoiceClaim,
    ) -> Result<(), Failure> {
        if !self.receiving.pays_internally() {
            return Err(failure(FailureReason::NoRoute, "the setting internal_payments was turned off"));
        }
        let height = self.nodes().height_for(&NodePubkey::INTERNAL);
        let height = height
            .ok_or_else(|| failure(FailureReason::NoRoute, "no front node has reported a block height"))?;
        // The deadline of an HTLC is this far before its expiry.
        let lead = LND_INTERCEPT_DELTA.saturating_add(self.cluster.settings().margin_blocks);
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
        self.receiver(step).clear_for_internal(key_of(&htlc), &htlc)?;
        if let Some(offer) = &claim.offer {
            self.receiver(step).record_offer_payment(&htlc, offer);
        }
        let settles = self.cluster.settings().auto_settle
            && !self.receiving.invoice(&payment.hash).is_some_and(Invoice::needs_preimage);
        let (records, index) = (claim.records.clone(), self.now.applied.index);
        let reservation = Reservation { htlc, records, index, settles, is_delivered: false };
        self.receiving.internal.reservations.insert(payment.hash, reservation);
        step.nodes.insert(NodePubkey::INTERNAL);
        Ok(())
    }

    /// `preimage` is set exactly if the payment succeeds.
    fn advance(&mut self, step: &mut Step, due: &DueStep, preimage: Option<&Preimage>) {
        let Some(reservation) = self.receiving.internal.reservations.get_mut(&due.hash) else {
            let why = "the call ended or timed out before the payment was sent";
            return self.end_internal(step, due.hash, Outcome::Failed(failure(FailureReason::Canceled, why)));
        };
        reservation.is_delivered = true;
        let Reservation { htlc, records, settles, .. } = reservation.clone();
        let key = key_of(&htlc);
        if due.step == InternalStep::Deliver {
            self.receiver(step).join_internal(key, &htlc, records, settles);
        }
        let outcome = match preimage {
            Some(preimage) => {
                self.receiver(step).finish_htlc(key, FinalState::Settled);
                let (count, msat) = self.receiving.internal.totals;
                self.receiving.internal.totals =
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
                self.edit().remove_htlc(&key);
                Outcome::Failed(refused())
            }
        };
        self.end_internal(step, due.hash, outcome);
    }

    fn end_internal(&mut self, step: &mut Step, hash: PaymentHash, outcome: Outcome) {
        self.receiving.internal.reservations.remove(&hash);
        self.sender(step).end_internal(&hash, outcome);
    }

    /// Panics unless each internal HTLC that is not final, and each reservation, belongs to a payment in flight.
    pub(super) fn check_internal_payments(&self) {
        let reservations = &self.receiving.internal.reservations;
        for (hash, reservation) in reservations {
            let index = self.sending.internal_payment(hash).map(|payment| payment.index);
            assert_eq!(index, Some(reservation.htlc.htlc_id), "a reservation has its payment: {hash}");
        }
        for htlc in self.receiving.unresolved_htlcs(&NodePubkey::INTERNAL) {
            let key =
                reservations.get(&htlc.hash).filter(|one| one.is_delivered).map(|one| key_of(&one.htlc));
            assert_eq!(key, Some(htlc.key), "a payer has locked the amount of an internal HTLC");
        }
    }
}
