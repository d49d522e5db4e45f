//! Processes intercepted HTLCs, from LND's delivery to the response.

use super::discounts::is_fee_waived;
use super::session::is_channel_known;
use super::stream::{HtlcStage, OutstandingHtlc};
use super::verification::StaleHtlcAction;
use super::{
    HtlcId, HtlcResponse, LinkCore, LinkOutput, MonotonicMs, PendingProposal, REJECTED_RETRY_MS,
    ResponseAction,
};
use crate::link::spans;
use mux_raft::machine::archive::ArchivedInvoice;
use mux_raft::machine::command::{HTLCS_PER_ENTRY_MAX, ProposedHtlc};
use mux_raft::machine::model::{FailReason, Htlc, InvoiceKind, TemporaryCause, Verdict};
use mux_raft::machine::parts::{CustomRecords, RECORD_BYTES_PER_ENTRY_MAX};
use mux_raft::machine::reply::HtlcReply;
use mux_raft::machine::{Command, Reply, State, level};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{CircuitKey, LogTimeMs, Msat, PaymentHash};
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::{ScreenContext, Screened, is_on_chain};
use std::sync::Arc;

/// Maximum number of `OfferHtlcs` proposals in flight. Several can be in flight safely, because they are idempotent and
/// may commit in any order. An HTLC's resolution is proposed only after its `OfferHtlcs` proposal completes.
const HTLC_BATCHES_MAX: usize = 4;

/// Interval between archive lookups for an HTLC that is no longer in the in-memory state.
const LOOK_AGAIN_MS: MonotonicMs = 1_000;

/// Minimum time for which an HTLC is held before it is failed back because of a temporary problem in the cluster.
pub(super) const TEMPORARY_AFTER_MS: MonotonicMs = 5_000;

/// Time after which an HTLC for the virtual node is failed back if it could not be proposed to the Raft log, so that
/// the payer can try another route. This happens, for example, if LND takes minutes to confirm that it is pending.
const UNPROPOSED_MAX_MS: MonotonicMs = 60_000;

/// How long `UNPROPOSED_MAX_MS` is suspended after a restore from a backup. The original cluster may have decided to
/// settle an HTLC after the backup was taken, so failing it is unsafe. All such HTLCs expire within this time.
const LOST_HTLCS_LAST_MS: LogTimeMs = 15 * 24 * 3_600_000;

/// The result of the archive lookup and stateless validation of an HTLC.
#[derive(Debug)]
pub(crate) enum ScreenResult {
    /// The HTLC paid a finished invoice, so its recorded decision applies.
    Archived(Box<ArchivedInvoice>),
    /// The HTLC is not in the archive, and was validated with this result. The records are the payer's.
    Screened(Screened, CustomRecords),
    /// The HTLC is for a hold invoice, which this front node cannot carry.
    Barred,
    /// The HTLC is valid, because its channel's inbound discount covers the missing part of the hint's fee.
    Discounted(Box<ProposedHtlc>, CustomRecords),
    /// The HTLC lacks a part of the hint's fee, and LND did not return its channel's policy in time.
    DiscountUnknown,
}

/// Maximum number of HTLCs in all `OfferHtlcs` proposals in flight.
pub(super) const HTLCS_IN_FLIGHT_MAX: usize = HTLC_BATCHES_MAX * HTLCS_PER_ENTRY_MAX;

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
                    (hash.unwrap_or(PaymentHash([0; 32])), is_first),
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
            proposal: None,
            records: CustomRecords::default(),
            retry_at: 0,
            span: spans::htlc(&self.config.node, &circuit, &hash),
        };
        stream.outstanding.insert(htlc, entry);
        if !is_new && !on_chain {
            self.mark_unverified(htlc, (hash, is_first), None, now);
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
        match state.htlc(&key) {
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
        let decided = state.invoice(&hash).filter(|invoice| invoice.state.is_decided());
        let mut parts = decided.iter().flat_map(|invoice| &invoice.set).flat_map(|set| &set.parts);
        let key = parts.find(|key| key.node == self.config.node && key.htlc_id == htlc.htlc_id);
        if let Some(known) = key.and_then(|key| state.htlc(key)) {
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
                let Some(invoice) = state.invoice(&known.hash) else {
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
        let (key, in_doubt) = (self.key(htlc), self.is_unverified(htlc));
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
        // Failing the HTLC is safe only if no replica can decide to settle it. That holds if it was never proposed
        // here: it is absent from the state, and the state machine accepts HTLCs only from the current session.
        let may_fail = self.quorum && !entry.on_chain && !entry.proposed;
        let is_late = now.saturating_sub(entry.since) >= UNPROPOSED_MAX_MS && is_lost_log_over(state);
        match &entry.stage {
            HtlcStage::Waiting => self.screen(htlc, state, now),
            // The HTLC has left the in-memory state. If its invoice has finished, the archive has the decision.
            HtlcStage::Held if now >= entry.retry_at => {
                entry.retry_at = now.saturating_add(LOOK_AGAIN_MS);
                self.screen(htlc, state, now);
            }
            HtlcStage::Rejected { failure, cause } if may_fail && (!in_doubt || is_late) => {
                let action = ResponseAction::Reject { failure: failure.clone(), cause: *cause };
                self.answer(htlc, action, state, now);
            }
            HtlcStage::FailedBefore if may_fail && (!in_doubt || is_late) => {
                self.answer(htlc, ResponseAction::Fail(FailReason::MppTimeout), state, now);
            }
            HtlcStage::Barred if may_fail && now.saturating_sub(entry.since) >= TEMPORARY_AFTER_MS => {
                let reason = FailReason::Temporary { cause: TemporaryCause::GateClosed };
                self.answer(htlc, ResponseAction::Fail(reason), state, now);
            }
            HtlcStage::NoSpace => {
                self.advance_without_space(htlc, may_fail && (!in_doubt || is_late), state, now)
            }
            HtlcStage::Discounted | HtlcStage::DiscountUnknown if !in_doubt || is_late => {
                self.advance_discounted(htlc, may_fail, state, now);
            }
            HtlcStage::Queued if may_fail && is_late => {
                tracing::warn!(
                    circuit_key = %key, payment_hash = %entry.hash, in_doubt,
                    "failing an HTLC back: could not propose it to the Raft log within 60 s"
                );
                self.answer(htlc, ResponseAction::Fail(FailReason::MppTimeout), state, now);
            }
            HtlcStage::Rejected { .. }
            | HtlcStage::Barred
            | HtlcStage::Discounted
            | HtlcStage::DiscountUnknown
            | HtlcStage::Screening(_)
            | HtlcStage::Queued
            | HtlcStage::FailedBefore
            | HtlcStage::Proposed(_)
            | HtlcStage::Held => {}
        }
    }

    pub(super) fn screen(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let (number, key) = (self.fresh_id(), self.key(htlc));
        let Some(entry) = self.stream.as_mut().and_then(|stream| stream.outstanding.get_mut(&htlc)) else {
            return;
        };
        let front = state.front_node(&self.config.node);
        let policy = front.and_then(|front| front.policy_of(entry.request.outgoing_requested_chan_id));
        let Some(policy) = policy else {
            // The scid is in the virtual range, but this cluster never announced it for this node.
            self.not_ours(htlc, state, now);
            return;
        };
        // Validation needs the block height, and so does the failure message of a rejection.
        let height = state.height_for(&self.config.node);
        if height.is_none() && !entry.on_chain {
            entry.stage = HtlcStage::Waiting;
            return;
        }
        let context = ScreenContext { policy: *policy, height };
        let context = if is_fee_waived(&key, entry, state) { context.without_fee() } else { context };
        entry.stage = HtlcStage::Screening(number);
        let (request, span) = (Arc::clone(&entry.request), entry.span.clone());
        self.outputs.push_back(LinkOutput::Screen { number, htlc, request, context, span });
    }

    /// Handles a batch of validation results. HTLCs that were validated together are proposed together.
    pub(crate) fn screened(
        &mut self,
        done: Vec<(u64, HtlcId, ScreenResult)>,
        state: &State,
        now: MonotonicMs,
    ) {
        for (number, htlc, result) in done {
            self.judge(number, htlc, result, state, now);
        }
        self.pump(state, now);
    }

    fn judge(&mut self, number: u64, htlc: HtlcId, result: ScreenResult, state: &State, now: MonotonicMs) {
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        if entry.stage != HtlcStage::Screening(number) {
            return;
        }
        if entry.is_gone && !matches!(result, ScreenResult::Archived(_)) {
            (entry.stage, entry.retry_at) = (HtlcStage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return self.answer(htlc, ResponseAction::FailStale, state, now);
        }
        let is_discounted = matches!(result, ScreenResult::Discounted(..));
        let (screened, records) = match result {
            ScreenResult::Archived(archived) => return self.answer_archived(htlc, &archived, state, now),
            ScreenResult::Screened(screened, records) => (screened, records),
            ScreenResult::Discounted(proposal, records) => (Screened::Offer(proposal), records),
            ScreenResult::DiscountUnknown => {
                entry.stage = HtlcStage::DiscountUnknown;
                return self.advance(htlc, state, now);
            }
            ScreenResult::Barred if entry.on_chain => return self.forget(htlc),
            ScreenResult::Barred => {
                tracing::warn!(payment_hash = %entry.hash, "refusing a part of a hold invoice at a Core Lightning node");
                entry.stage = HtlcStage::Barred;
                return;
            }
        };
        match screened {
            Screened::Foreign | Screened::Silent => self.not_ours(htlc, state, now),
            Screened::Reject { failure, cause } => {
                entry.stage = HtlcStage::Rejected { failure, cause };
                self.advance(htlc, state, now);
            }
            Screened::Offer(proposal) => {
                entry.proposal = Some(Box::new(ProposedHtlc { on_chain: entry.on_chain, ..*proposal }));
                // The limit is only a safeguard, because an onion cannot hold that much.
                if state.feature_level() >= level::PARTS && records.size() <= RECORD_BYTES_PER_ENTRY_MAX {
                    entry.records = records;
                }
                if is_discounted {
                    entry.stage = HtlcStage::Discounted;
                    self.advance(htlc, state, now);
                } else {
                    self.admit(htlc, state);
                }
            }
        }
    }

    /// Responds to an HTLC that paid a finished invoice. The cluster's decision is final, but LND may not have applied
    /// it yet.
    fn answer_archived(&mut self, htlc: HtlcId, archived: &ArchivedInvoice, state: &State, now: MonotonicMs) {
        let key = self.key(htlc);
        let known = archived.htlcs.iter().find(|known| known.key == key);
        let in_doubt = self.is_unverified(htlc);
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        if in_doubt {
            // Check again later, when LND has confirmed whether the HTLC is pending.
            (entry.stage, entry.retry_at) = (HtlcStage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return;
        }
        let invoice = &archived.invoice;
        if invoice.hash != entry.hash {
            tracing::error!(
                circuit_key = %key, payment_hash = %entry.hash, known_payment_hash = %invoice.hash,
                "ignoring an HTLC whose circuit key is recorded with a different payment hash"
            );
            return self.forget(htlc);
        }
        match known.and_then(|known| known.verdict) {
            Some(Verdict::Settle) => {
                let (secret, preimage) = (invoice.secret.clone(), invoice.preimage.clone());
                self.answer(
                    htlc,
                    ResponseAction::Settle { hash: invoice.hash, secret, preimage },
                    state,
                    now,
                );
            }
            // The archive holds only HTLCs that the cluster decided to settle. This record is unexpected, so do not
            // respond.
            Some(Verdict::Fail(_)) | None => {
                tracing::error!(circuit_key = %key, "ignoring an HTLC that is archived without a decision to settle");
            }
        }
    }

    fn not_ours(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let known = state.htlc(&self.key(htlc)).is_some();
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        let (request, is_first) = (Arc::clone(&entry.request), entry.is_first);
        if known || entry.proposed {
            // The HTLC is in the Raft log or may still get there, so wait for its decision.
            entry.stage = HtlcStage::Held;
        } else if entry.on_chain {
            // LND closes the interceptor stream if an on-chain HTLC is resumed, so send no response.
            self.forget(htlc);
        } else if let Some(unverified) = stream.unverified.get_mut(&htlc) {
            unverified.mark_as_forward(request);
            stream.outstanding.remove(&htlc);
        } else {
            self.answer(htlc, self.resume_action(htlc, is_first), state, now);
        }
    }

    /// Responds to an intercepted HTLC, at most once. If LND has already resolved it, the response may be postponed or
    /// dropped.
    pub(super) fn answer(&mut self, htlc: HtlcId, action: ResponseAction, state: &State, now: MonotonicMs) {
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
        if !entry.is_gone && matches!(action, ResponseAction::Fail(_) | ResponseAction::Reject { .. }) {
            self.remember_failure(htlc, entry.request.incoming_expiry, state);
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

    pub(super) fn pump_htlcs(&mut self, state: &State, now: MonotonicMs) {
        while self.htlc_batches() < HTLC_BATCHES_MAX {
            if !self.may_propose_htlcs(state) {
                return;
            }
            let (id, node) = (self.fresh_id(), self.config.node);
            let can_judge = state.can_judge(&node);
            let (reported, active) = (self.reported_inactive(state), self.active_channels.as_ref());
            let Some(stream) = &mut self.stream else { return };
            let Some(up) = stream.up else { return };
            let (mut batch, mut spans) = (Vec::new(), Vec::new());
            let (mut later, mut records) = (Vec::new(), Vec::<CustomRecords>::new());
            while batch.len() < HTLCS_PER_ENTRY_MAX {
                let Some(htlc) = stream.queue.pop_front() else { break };
                let Some(entry) = stream.outstanding.get_mut(&htlc) else { continue };
                if entry.stage != HtlcStage::Queued {
                    continue;
                }
                let Some(proposal) = entry.proposal.as_deref() else { continue };
                // An HTLC on an inactive channel also waits until a link report has recorded the channel as inactive
                // (`is_channel_known` below). Otherwise the cluster could settle as if the channel were active.
                let waits = now < entry.retry_at || stream.unverified.contains_key(&htlc);
                // Without a usable block height, the state machine would reject the HTLC, and it would be retried in a
                // loop.
                let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                let lacks_height = !can_judge && !entry.on_chain && state.htlc(&key).is_none();
                if waits || lacks_height || !is_channel_known(active, reported, htlc.chan_id) {
                    later.push(htlc);
                    continue;
                }
                let record_bytes: usize =
                    records.iter().chain([&entry.records]).map(CustomRecords::size).sum();
                if record_bytes > RECORD_BYTES_PER_ENTRY_MAX {
                    later.push(htlc);
                    break;
                }
                batch.push((htlc, proposal.clone()));
                records.push(entry.records.clone());
                if !entry.span.is_disabled() {
                    spans.push(entry.span.clone());
                }
                entry.stage = HtlcStage::Proposed(id);
                entry.proposed = true;
            }
            for htlc in later.into_iter().rev() {
                stream.queue.push_front(htlc);
            }
            let number = stream.number;
            if batch.is_empty() {
                return;
            }
            let (htlcs, proposals) = batch.into_iter().unzip();
            let pending = PendingProposal::Htlcs { stream: number, htlcs };
            let command = Command::for_htlcs(state.feature_level(), (node, up.session), proposals, records);
            self.propose_as((id, spans), pending, command);
        }
    }

    fn htlc_batches(&self) -> usize {
        self.proposals.values().filter(|pending| matches!(pending, PendingProposal::Htlcs { .. })).count()
    }

    /// Handles the state machine's reply to the `OfferHtlcs` proposal `id`, which was made from stream `number`.
    pub(super) fn htlcs_committed(
        &mut self,
        (id, number): (u64, u64),
        htlcs: &[HtlcId],
        reply: &Reply,
        state: &State,
        now: MonotonicMs,
    ) {
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        let Reply::Offers(replies) = reply else {
            let reply =
                if let Reply::Rejected(why) = reply { why.to_string() } else { "unexpected".to_owned() };
            tracing::warn!(front_node = %self.config.node.short(), reply, "the state machine rejected a batch of intercepted HTLCs");
            self.requeue_htlcs((id, number), htlcs, false, now.saturating_add(REJECTED_RETRY_MS));
            return;
        };
        for (htlc, reply) in htlcs.iter().zip(replies) {
            let Some(entry) = stream.outstanding.get_mut(htlc) else { continue };
            if entry.stage != HtlcStage::Proposed(id) {
                continue;
            }
            match reply {
                HtlcReply::Held | HtlcReply::Decided(_) => entry.stage = HtlcStage::Held,
                HtlcReply::Stale => {
                    // After a restore, the state machine can defer an HTLC for as long as another one is in doubt.
                    let pause_ms =
                        (now.saturating_sub(entry.since) / 20).clamp(super::RETRY_MS, LOOK_AGAIN_MS);
                    entry.retry_at = now.saturating_add(pause_ms);
                    stream.enqueue(*htlc);
                }
            }
        }
        for htlc in htlcs {
            self.advance(*htlc, state, now);
        }
    }

    /// Requeues the HTLCs of a failed proposal. They are retried until they are decided or the stream ends.
    pub(super) fn requeue_htlcs(
        &mut self,
        (id, number): (u64, u64),
        htlcs: &[HtlcId],
        maybe: bool,
        retry_at: MonotonicMs,
    ) {
        if maybe {
            self.finals.may_commit_late(htlcs);
        }
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        for htlc in htlcs.iter().rev() {
            let Some(entry) = stream.outstanding.get_mut(htlc) else { continue };
            if entry.stage == HtlcStage::Proposed(id) {
                entry.stage = HtlcStage::Queued;
                entry.retry_at = retry_at;
                stream.queue.push_front(*htlc);
            }
        }
    }

    /// Returns whether the HTLC is part of a proposal in flight.
    pub(super) fn is_being_proposed(&self, htlc: HtlcId) -> bool {
        self.proposals
            .values()
            .any(|pending| matches!(pending, PendingProposal::Htlcs { htlcs, .. } if htlcs.contains(&htlc)))
    }
}

/// Returns whether every HTLC that an earlier cluster may have decided has expired.
pub(super) fn is_lost_log_over(state: &State) -> bool {
    state.restored().is_none_or(|restored| {
        restored.closed && state.time_ms() >= restored.closes_at_ms.saturating_add(LOST_HTLCS_LAST_MS)
    })
}

/// Builds the `OfferHtlcs` item for a replayed HTLC from its record in the state, without validating it again.
pub(super) fn recorded_proposal(known: &Htlc, request: &HtlcRequest, state: &State) -> Option<ProposedHtlc> {
    let invoice = state.invoice(&known.hash)?;
    let set = state.sets_of(&known.hash).find(|set| set.parts.contains(&known.key))?;
    Some(ProposedHtlc {
        chan_id: known.key.chan_id,
        htlc_id: known.key.htlc_id,
        hash: known.hash,
        secret: invoice.secret.clone(),
        terms: invoice.terms,
        total_msat: set.total_msat,
        outgoing_amount_msat: known.outgoing_amount_msat,
        incoming_amount_msat: Msat(request.incoming_amount_msat),
        outgoing_expiry: request.outgoing_expiry,
        incoming_expiry: request.incoming_expiry,
        auto_fail_height: u32::try_from(request.auto_fail_height).unwrap_or(0),
        on_chain: is_on_chain(request.auto_fail_height, request.incoming_expiry),
    })
}
