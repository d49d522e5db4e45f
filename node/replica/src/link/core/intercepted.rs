//! Processes intercepted HTLCs, from LND's delivery to the response. `screening` validates them, and `htlc_proposals`
//! proposes them to the Raft log.

use super::htlc_proposals::recorded_proposal;
use super::stream::{HtlcStage, OutstandingHtlc};
use super::verification::StaleHtlcAction;
use super::{HtlcId, HtlcResponse, LinkCore, LinkOutput, MonotonicMs, ResponseAction};
use crate::link::spans;
use mux_raft::invariants::precondition;
use mux_raft::machine::State;
use mux_raft::machine::model::parts::PayerNotes;
use mux_raft::machine::model::{FailReason, Htlc, InvoiceKind, TemporaryCause, Verdict};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{LogTimeMs, PaymentHash};
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::{RejectCause, is_on_chain};
use std::sync::Arc;

/// Interval between archive lookups for an HTLC that is no longer in the in-memory state.
pub(super) const LOOK_AGAIN_MS: MonotonicMs = 1_000;

/// Minimum time for which an HTLC is held before it is failed back because of a temporary problem in the cluster.
pub(super) const TEMPORARY_AFTER_MS: MonotonicMs = 5_000;

/// Time after which an HTLC for the virtual node is failed back if it could not be proposed to the Raft log, so that
/// the payer can try another route. This happens, for example, if LND takes minutes to confirm that it is pending.
const UNPROPOSED_MAX_MS: MonotonicMs = 60_000;

/// How long `UNPROPOSED_MAX_MS` is suspended after a restore from a backup. The original cluster may have decided to
/// settle an HTLC after the backup was taken, so failing it is unsafe. All such HTLCs expire within this time.
const LOST_HTLCS_LAST_MS: LogTimeMs = 15 * 24 * 3_600_000;

impl LinkCore {
    /// Handles an HTLC that LND delivers or replays.
    pub(crate) fn intercepted(&mut self, request: Arc<HtlcRequest>, state: &State, now: MonotonicMs) {
        let Some(htlc) = request.id else {
            tracing::error!(front_node = %self.config.node.short(), "ignoring an intercepted HTLC that has no circuit key");
            return;
        };
        let on_chain = is_on_chain(request.auto_fail_height, request.incoming_expiry);
        let hash = PaymentHash::try_from(&*request.payment_hash).ok();
        let ours = self.screener.may_be_ours(request.outgoing_requested_chan_id);
        let is_first = !on_chain && self.stream.as_mut().is_some_and(|stream| stream.numbers.is_first(htlc));
        let is_new = self.is_new(htlc, is_first);
        if on_chain && let Some(stream) = &mut self.stream {
            // LND's on-chain resolver delivered the HTLC, which proves that it exists. It needs no further
            // verification.
            stream.unverified.remove(&htlc);
        }
        let Some(hash) = hash.filter(|_| ours) else {
            let known = self.stream.as_ref().is_some_and(|stream| stream.up.is_some());
            if planted(Mutant::ForwardsWait) && !known {
                return;
            }
            if on_chain {
                // LND closes the interceptor stream if an on-chain HTLC is resumed, and it needs no response.
            } else if is_new || self.stream.is_none() {
                self.resume(htlc, is_first, request, state);
            } else {
                self.mark_unverified(
                    htlc,
                    hash.unwrap_or(PaymentHash([0; 32])),
                    is_first,
                    Some(request),
                    now,
                );
                self.pump_verification(now);
            }
            return;
        };
        let circuit = self.key(htlc);
        let Some(stream) = &mut self.stream else { return };
        let proposed = stream.outstanding.get(&htlc).is_some_and(|before| before.proposed);
        let entry = OutstandingHtlc {
            request,
            hash,
            on_chain,
            is_first,
            is_gone: false,
            since: now,
            stage: HtlcStage::Waiting,
            proposed,
            awaits_refusal: false,
            has_fee_waiver: false,
            proposal: None,
            records: PayerNotes::default(),
            retry_at: 0,
            span: spans::htlc(&self.config.node, &circuit, &hash),
        };
        stream.outstanding.insert(htlc, entry);
        if !is_new && !on_chain {
            self.mark_unverified(htlc, hash, is_first, None, now);
        }
        self.advance(htlc, state, now);
        self.pump(state, now);
    }

    pub(super) fn advance_all(&mut self, state: &State, now: MonotonicMs) {
        let htlcs: Vec<_> =
            self.stream.iter().flat_map(|stream| stream.outstanding.keys()).copied().collect();
        for htlc in htlcs {
            self.advance(htlc, state, now);
        }
    }

    /// Compares one outstanding HTLC with the applied state, and takes the next step that is possible.
    pub(super) fn advance(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let key = self.key(htlc);
        let Some(entry) = self.stream.as_ref().and_then(|stream| stream.outstanding.get(&htlc)) else {
            return;
        };
        match state.receiving.htlc(&key) {
            Some(known) if known.hash != entry.hash => {
                tracing::error!(
                    circuit_key = %key, payment_hash = %entry.hash, known_payment_hash = %known.hash,
                    "ignoring an HTLC whose circuit key is recorded with a different payment hash"
                );
                self.forget(htlc);
            }
            Some(known) => self.advance_known(htlc, known, state, now),
            None if entry.on_chain && htlc.chan_id == 0 => {
                self.advance_without_channel(htlc, entry.hash, state, now)
            }
            None => self.advance_unknown(htlc, state, now),
        }
    }

    /// Matches an HTLC with channel id 0 by its payment hash and index. After a restart, LND reports that id for a
    /// closed channel that was still pending when LND began to watch it (contractcourt/chain_watcher.go).
    fn advance_without_channel(&mut self, htlc: HtlcId, hash: PaymentHash, state: &State, now: MonotonicMs) {
        let decided = state.receiving.invoice(&hash).filter(|invoice| invoice.state.is_decided());
        let mut parts = decided.iter().flat_map(|invoice| &invoice.set).flat_map(|set| &set.parts);
        let key = parts.find(|key| key.node == self.config.node && key.htlc_id == htlc.htlc_id);
        if let Some(known) = key.and_then(|key| state.receiving.htlc(key)) {
            self.advance_known(htlc, known, state, now);
        }
    }

    fn advance_known(&mut self, htlc: HtlcId, known: &Htlc, state: &State, now: MonotonicMs) {
        if known.final_state.is_final() && self.is_unverified(htlc) {
            return;
        }
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        let verdict = if planted(Mutant::SettleUndecided) { Some(Verdict::Settle) } else { known.verdict };
        match verdict {
            Some(Verdict::Settle) if stream.barrier_passed || stream.degraded => {
                let Some(invoice) = state.receiving.invoice(&known.hash) else {
                    if std::mem::replace(&mut entry.stage, HtlcStage::Held) != HtlcStage::Held {
                        tracing::error!(
                            circuit_key = %known.key, payment_hash = %known.hash,
                            "cannot settle a decided HTLC: its invoice is missing from the state"
                        );
                    }
                    return;
                };
                if invoice.terms.kind == InvoiceKind::Hold && invoice.preimage.is_none() {
                    // The preimage is missing because a restore from a backup reconstructed the settle decision from
                    // LND's records. The application must supply the preimage again.
                    if std::mem::replace(&mut entry.stage, HtlcStage::Held) != HtlcStage::Held {
                        tracing::error!(
                            circuit_key = %known.key, payment_hash = %known.hash,
                            "CRITICAL: a decided hold invoice has no preimage; settle it again with its preimage"
                        );
                    }
                    return;
                }
                let action = ResponseAction::Settle {
                    hash: known.hash,
                    secret: invoice.secret.clone(),
                    preimage: invoice.preimage.clone(),
                };
                let newly_on_chain = entry.on_chain && !known.on_chain;
                let again =
                    if newly_on_chain { recorded_proposal(known, &entry.request, state) } else { None };
                self.answer(htlc, action, state, now);
                if let Some(again) = again {
                    self.settled_on_chain(known.key, again, state, now);
                }
            }
            Some(Verdict::Fail(reason)) if stream.barrier_passed && !entry.on_chain => {
                // Delay temporary failures, because payers retry immediately and would hit the same problem.
                let waited_ms = now.saturating_sub(entry.since);
                let may_wait = matches!(reason, FailReason::Temporary { .. })
                    && !entry.is_gone
                    && !planted(Mutant::RefusesAtOnce);
                if !may_wait || waited_ms >= TEMPORARY_AFTER_MS {
                    self.answer(htlc, ResponseAction::Fail(reason), state, now);
                }
            }
            Some(Verdict::Settle | Verdict::Fail(_)) => {}
            // LND replayed an HTLC that is already resolved. Wait until that resolution is in the Raft log.
            None if entry.is_gone => {}
            None if stream.up.is_some() => {
                let fresh = matches!(entry.stage, HtlcStage::Waiting | HtlcStage::Rejected { .. });
                if let Some(proposal) = recorded_proposal(known, &entry.request, state).filter(|_| fresh) {
                    entry.proposal = Some(Box::new(proposal));
                    stream.enqueue(htlc);
                } else if entry.stage == HtlcStage::Waiting {
                    self.screen(htlc, state, now);
                }
            }
            None => {}
        }
    }

    fn advance_unknown(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let (key, undetermined) = (self.key(htlc), self.is_unverified(htlc));
        let Some(stream) = &mut self.stream else { return };
        let up = stream.up.is_some_and(|up| state.applied().index >= up.index);
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        if planted(Mutant::FailsWithoutQuorum) && !self.quorum && !entry.on_chain {
            let reason = FailReason::Temporary { cause: TemporaryCause::GateClosed };
            return self.answer(htlc, ResponseAction::Fail(reason), state, now);
        }
        if !up && !planted(Mutant::ReplayUnbarred) {
            return;
        }
        // Below the serving floor, an HTLC is only looked up in the archive, and no refusal can be recorded.
        if entry.request.was_failed_back && !state.takes_new_work() {
            return;
        }
        // Failing the HTLC is safe only if no replica can decide to settle it. That holds if it was never proposed
        // here: it is absent from the state, and the state machine accepts HTLCs only from the current session.
        let may_fail = self.quorum && !entry.on_chain && !entry.proposed;
        let is_late = now.saturating_sub(entry.since) >= UNPROPOSED_MAX_MS && is_lost_log_over(state);
        match &entry.stage {
            // The state machine fails the proposal, unless the HTLC was accepted through another proxy.
            HtlcStage::Waiting if entry.request.was_failed_back && !entry.on_chain && !entry.proposed => {
                if self.ensure_refused(htlc, state) {
                    self.screen(htlc, state, now);
                }
            }
            HtlcStage::Waiting => self.screen(htlc, state, now),
            // The HTLC has left the in-memory state. If its invoice has finished, the archive has the decision.
            HtlcStage::Held if now >= entry.retry_at => {
                entry.retry_at = now.saturating_add(LOOK_AGAIN_MS);
                self.screen(htlc, state, now);
            }
            HtlcStage::Rejected { failure, cause } if may_fail && (!undetermined || is_late) => {
                let action = ResponseAction::Reject { failure: failure.clone(), cause: *cause };
                // A later discount can cover a missing fee. All other checks give a replay the same result.
                if *cause != RejectCause::IncomingAmount || self.may_reject_underpaid(htlc, state, now) {
                    self.answer(htlc, action, state, now);
                }
            }
            HtlcStage::Barred if may_fail && now.saturating_sub(entry.since) >= TEMPORARY_AFTER_MS => {
                let reason = FailReason::Temporary { cause: TemporaryCause::GateClosed };
                self.answer(htlc, ResponseAction::Fail(reason), state, now);
            }
            HtlcStage::NoSpace => {
                self.advance_without_space(htlc, may_fail && (!undetermined || is_late), state, now)
            }
            HtlcStage::Discounted | HtlcStage::DiscountUnknown if !undetermined || is_late => {
                self.advance_discounted(htlc, may_fail, state, now);
            }
            HtlcStage::Queued if may_fail && is_late => {
                let hash = entry.hash;
                if self.ensure_refused(htlc, state) {
                    tracing::warn!(
                        circuit_key = %key, payment_hash = %hash, undetermined,
                        "failing an HTLC back: could not propose it to the Raft log within 60 s"
                    );
                    self.answer(htlc, ResponseAction::Fail(FailReason::MppTimeout), state, now);
                }
            }
            HtlcStage::Rejected { .. }
            | HtlcStage::Barred
            | HtlcStage::Discounted
            | HtlcStage::DiscountUnknown
            | HtlcStage::Screening(_)
            | HtlcStage::Queued
            | HtlcStage::Proposed(_)
            | HtlcStage::Held => {}
        }
    }

    /// Responds to an intercepted HTLC, at most once. If LND has already resolved it, the response may be postponed or
    /// dropped.
    pub(super) fn answer(&mut self, htlc: HtlcId, action: ResponseAction, state: &State, now: MonotonicMs) {
        precondition!(self.may_answer(htlc, &action, state), "{htlc:?} must not get the response {action:?}");
        let entry = self.stream.as_ref().and_then(|stream| stream.outstanding.get(&htlc));
        let stale = entry.filter(|entry| entry.is_gone);
        match stale.map(|entry| self.stale_action(htlc, &entry.request, state)) {
            Some(StaleHtlcAction::Wait) => return,
            Some(StaleHtlcAction::Forget) => return self.forget(htlc),
            Some(StaleHtlcAction::Respond) | None => {}
        }
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.remove(&htlc) else { return };
        stream.unverified.remove(&htlc);
        if matches!(action, ResponseAction::Settle { .. } | ResponseAction::Fail(_)) {
            stream.answered.insert(htlc);
        }
        let waited_ms = now.saturating_sub(entry.since);
        let OutstandingHtlc { request, span, .. } = entry;
        let at = state.applied();
        self.outputs.push_back(LinkOutput::Send(HtlcResponse { htlc, request, action, waited_ms, at, span }));
    }

    /// Stops tracking the HTLC. It gets no response unless LND delivers it again.
    pub(super) fn forget(&mut self, htlc: HtlcId) {
        if let Some(stream) = &mut self.stream {
            stream.outstanding.remove(&htlc);
            stream.unverified.remove(&htlc);
        }
    }
}

/// Returns whether every HTLC that an earlier cluster may have decided has expired.
pub(super) fn is_lost_log_over(state: &State) -> bool {
    state.restore.restored().is_none_or(|restored| {
        restored.closed && state.time_ms() >= restored.closes_at_ms.saturating_add(LOST_HTLCS_LAST_MS)
    })
}
