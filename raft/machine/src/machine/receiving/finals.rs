//! Final HTLC resolutions, reported by LND or an operator, and their effect on invoices.
//!
//! An HTLC with a settle decision keeps that decision whatever its resolution. An undecided HTLC that LND no longer
//! holds leaves its set, unless the set belongs to an accepted hold invoice. An invoice becomes SETTLED when all HTLCs
//! of its set are settled, and PARTIAL if any of them is lost.

use super::ReceivingHandler;
use super::command::{FinalOutcome, HtlcFinal};
use crate::invariants::precondition;
use crate::machine::model::reply::{Alarm, Reason, Rejection, Reply};
use crate::machine::model::{EventKind, FinalState, Htlc, InvoiceState, UNCONFIRMED_AFTER_BLOCKS, Verdict};
use crate::mutant::{Mutant, planted};
use crate::types::{CircuitKey, Msat, NodePubkey, PaymentHash};

impl ReceivingHandler<'_> {
    pub(crate) fn htlc_finals(&mut self, node: NodePubkey, finals: &[HtlcFinal]) -> Reply {
        if !self.cluster.front_nodes.contains_key(&node) {
            return Reply::Rejected(Rejection::UnknownFrontNode(node));
        }
        let mut unknown = Vec::new();
        for HtlcFinal { chan_id, htlc_id, outcome } in finals {
            let key = CircuitKey { node, chan_id: *chan_id, htlc_id: *htlc_id };
            self.compare_with_backup(key, *outcome);
            match self.receiving.htlcs.get(&key).map(|htlc| htlc.verdict) {
                None if self.step.loaded.has_htlc(&key) => self.final_of_archived(key, *outcome),
                None => unknown.push((*chan_id, *htlc_id)),
                Some(Some(Verdict::Settle)) => self.final_of_decided(key, *outcome),
                Some(Some(Verdict::Fail(_))) => self.final_of_failed(key, *outcome),
                Some(None) if self.stays_in_set(&key) => self.final_of_committed(key, *outcome),
                Some(None) => self.final_of_undecided(key, *outcome),
            }
        }
        Reply::UnknownHtlcs(unknown)
    }

    fn final_of_decided(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        let state = match outcome {
            FinalOutcome::Settled => FinalState::Settled,
            FinalOutcome::Failed => FinalState::Failed,
            FinalOutcome::Unconfirmed => FinalState::Unconfirmed,
            // The off-chain HTLC is gone, but LND may replay it from the chain, and the link then settles it.
            FinalOutcome::FailedByLnd => {
                self.edit().change_htlc(&key, |htlc| htlc.gone = true);
                return;
            }
        };
        self.finish_htlc(key, state);
    }

    /// Returns whether this undecided HTLC stays in its set regardless of its final resolution.
    fn stays_in_set(&self, key: &CircuitKey) -> bool {
        self.receiving.htlcs.get(key).is_some_and(|htlc| self.sets().is_committed(&htlc.hash))
            && !planted(Mutant::HoldDropsLostPart)
    }

    /// Applies a resolution to an HTLC of an accepted hold invoice. As for a decided HTLC, it stays in its set.
    fn final_of_committed(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        let was_open = self.receiving.htlcs.get(&key).is_some_and(|htlc| !htlc.final_state.is_final());
        if was_open && outcome == FinalOutcome::Settled {
            self.report_undecided_settle(key);
        }
        self.final_of_decided(key, outcome);
        self.repeat_lost_cancel(key);
    }

    /// Raises an alarm if LND contradicts the resolution of an archived HTLC. The archived resolution never changes.
    fn final_of_archived(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        let Some(htlc) = self.known_htlc(&key) else { return };
        let contradicts = match outcome {
            FinalOutcome::Settled => !is_settled(htlc.final_state),
            FinalOutcome::Failed => is_settled(htlc.final_state),
            FinalOutcome::FailedByLnd | FinalOutcome::Unconfirmed => false,
        };
        if contradicts {
            self.step.alarms.push(Alarm::ContradictingFinal(key));
        }
    }

    fn final_of_failed(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        match outcome {
            FinalOutcome::Settled => self.settled_without_decision(key),
            FinalOutcome::Failed => {
                let settled = self.edit().change_htlc(&key, |htlc| {
                    let settled = is_settled(htlc.final_state);
                    if !settled {
                        htlc.final_state = FinalState::Failed;
                        htlc.gone = true;
                    }
                    settled
                });
                if settled == Some(true) {
                    self.step.alarms.push(Alarm::ContradictingFinal(key));
                }
            }
            FinalOutcome::FailedByLnd | FinalOutcome::Unconfirmed => {
                self.edit().change_htlc(&key, |htlc| htlc.gone = true);
            }
        }
    }

    fn final_of_undecided(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        let state = match outcome {
            FinalOutcome::Settled | FinalOutcome::FailedByLnd => FinalState::Open,
            FinalOutcome::Failed => FinalState::Failed,
            FinalOutcome::Unconfirmed => FinalState::Unconfirmed,
        };
        self.edit().change_htlc(&key, |htlc| {
            htlc.gone = true;
            htlc.final_state = state;
        });
        self.drop_part(key);
        if outcome == FinalOutcome::Settled {
            self.settled_without_decision(key);
        }
    }

    /// Records that LND settled an HTLC without a settle decision. This should not happen, but LND claims every
    /// on-chain HTLC whose preimage it knows, regardless of the interceptor's response.
    fn settled_without_decision(&mut self, key: CircuitKey) {
        let changed = self.edit().change_htlc(&key, |htlc| {
            let changed = !is_settled(htlc.final_state);
            htlc.final_state = FinalState::Settled;
            htlc.gone = true;
            changed.then_some(htlc.hash)
        });
        if let Some(hash) = changed.flatten() {
            self.report_undecided_settle(key);
            self.emit(hash, EventKind::HtlcFinal { key, state: FinalState::Settled });
        }
    }

    fn report_undecided_settle(&mut self, key: CircuitKey) {
        if !self.receiving.htlcs.get(&key).is_some_and(|htlc| self.restore.is_left_to_fenced(htlc.hash)) {
            self.step.alarms.push(Alarm::SettledWithoutDecision(key));
        }
    }

    /// Records that a decided HTLC is final or that its outcome cannot be determined. The first final outcome is never
    /// overwritten.
    pub(crate) fn finish_htlc(&mut self, key: CircuitKey, state: FinalState) {
        let change = self.edit().change_htlc(&key, |htlc| {
            let former = htlc.final_state;
            if former == state || former.is_final() {
                return Err(state.is_final() && is_settled(former) != is_settled(state));
            }
            htlc.final_state = state;
            htlc.gone = true;
            Ok((htlc.hash, htlc.outgoing_amount_msat))
        });
        match change {
            None | Some(Err(false)) => {}
            Some(Err(true)) => self.step.alarms.push(Alarm::ContradictingFinal(key)),
            Some(Ok((hash, amount_msat))) => {
                self.emit(hash, EventKind::HtlcFinal { key, state });
                if is_settled(state) {
                    self.edit().change_invoice(&hash, |invoice| {
                        let received = invoice.received_msat.0.saturating_add(amount_msat.0);
                        precondition!(invoice.set.as_ref().is_some_and(|set| received <= set.sum_msat.0));
                        invoice.received_msat = Msat(received);
                    });
                } else if state.is_final() {
                    self.step.alarms.push(Alarm::DecidedPartLost(key));
                } else {
                    self.step.alarms.push(Alarm::Unconfirmed(key));
                }
                self.finish_invoice(hash);
            }
        }
    }

    /// Marks the invoice SETTLED once all HTLCs of its decided set are final, or PARTIAL if any of them is lost.
    pub(super) fn finish_invoice(&mut self, hash: PaymentHash) {
        let Some(invoice) = self.receiving.invoice(&hash) else { return };
        let Some(set) = invoice.set.as_ref().filter(|_| invoice.state == InvoiceState::Settling) else {
            return;
        };
        let ends =
            |key| self.receiving.htlcs.get(key).map_or(FinalState::Unconfirmed, |htlc| htlc.final_state);
        let lacks_parts = self.lacks_proved_parts(&hash);
        let waits = lacks_parts && self.restore.may_parts_follow();
        if waits || !set.parts.iter().map(ends).all(FinalState::is_final) {
            return;
        }
        let complete = !lacks_parts && set.parts.iter().map(ends).all(is_settled);
        let received_msat = invoice.received_msat;
        self.assign_settle_index(&hash);
        let time_ms = self.now.time_ms;
        self.edit().change_invoice(&hash, |invoice| {
            invoice.state = if complete { InvoiceState::Settled } else { InvoiceState::Partial };
            invoice.finalized_at_ms = time_ms;
        });
        let kind = if complete {
            EventKind::Settled { received_msat }
        } else {
            EventKind::Partial { received_msat }
        };
        self.emit(hash, kind);
    }

    /// Applies an operator's resolution to an HTLC whose outcome LND cannot report.
    pub(crate) fn resolve_htlc(&mut self, key: CircuitKey, settled: bool) -> Reply {
        let rejected = |why| Reply::Rejected(Rejection::Htlc(key, why));
        let state = if settled { FinalState::OperatorSettled } else { FinalState::OperatorLost };
        let Some(htlc) = self.known_htlc(&key) else { return rejected(Reason::HtlcUnknown) };
        if htlc.final_state == state {
            return Reply::Done;
        }
        if htlc.final_state.is_final() {
            return rejected(Reason::HtlcFinal);
        }
        if !self.needs_operator(htlc) {
            return rejected(Reason::HtlcMayBeReported);
        }
        match htlc.verdict {
            Some(Verdict::Settle) => self.finish_htlc(key, state),
            None if self.stays_in_set(&key) => self.finish_htlc(key, state),
            None | Some(Verdict::Fail(_)) => {
                let hash = htlc.hash;
                if htlc.verdict.is_none() {
                    self.drop_part(key);
                }
                self.edit().change_htlc(&key, |htlc| htlc.final_state = state);
                self.emit(hash, EventKind::HtlcFinal { key, state });
            }
        }
        Reply::Done
    }

    /// Returns whether LND can no longer be expected to report this HTLC's outcome.
    fn needs_operator(&self, htlc: &Htlc) -> bool {
        let last = htlc.incoming_expiry.saturating_add(UNCONFIRMED_AFTER_BLOCKS);
        let over = self.nodes().certain_height(&htlc.key.node).is_some_and(|height| height > last);
        over || htlc.final_state == FinalState::Unconfirmed
    }

    /// Marks HTLCs as UNCONFIRMED because LND can no longer report their resolution.
    pub(super) fn mark_unconfirmed(&mut self, keys: Vec<CircuitKey>) {
        for key in keys {
            self.finish_htlc(key, FinalState::Unconfirmed);
        }
    }
}

fn is_settled(state: FinalState) -> bool {
    matches!(state, FinalState::Settled | FinalState::OperatorSettled)
}
