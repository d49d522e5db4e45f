//! HTLCs from LND's offer to our answer.

use super::session::is_channel_known;
use super::stream::{Offered, Stage};
use super::vetting::Burial;
use super::{Action, Answer, HtlcId, LinkCore, MonoMs, Output, Pending, REJECTED_RETRY_MS};
use crate::link::spans;
use mux_raft::machine::archive::ArchivedInvoice;
use mux_raft::machine::command::{HtlcOffer, OFFERS_PER_ENTRY_MAX};
use mux_raft::machine::model::{FailReason, Htlc, InvoiceKind, TemporaryCause, Verdict};
use mux_raft::machine::reply::OfferReply;
use mux_raft::machine::{Command, Reply, State};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{CircuitKey, LogTimeMs, Msat, PaymentHash};
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::{ScreenContext, Screened, is_on_chain};
use std::sync::Arc;

/// Batches of offers under way at the same time. They are idempotent and independent of each other; what
/// has an order (session before offers, offers before finals) waits for each other explicitly.
const OFFER_BATCHES_MAX: usize = 4;

/// Between two looks at an HTLC that the log has forgotten.
const LOOK_AGAIN_MS: MonoMs = 1_000;

/// How long after its offer an HTLC that is refused for a trouble of ours is answered, at the soonest.
pub(super) const TEMPORARY_AFTER_MS: MonoMs = 5_000;

/// An HTLC of ours that could not be offered to the log for this long is given back, so that its payer tries another way: LND
/// may need minutes to say whether it is there.
const UNOFFERED_MAX_MS: MonoMs = 60_000;

/// So long after a restoration nothing is given back like that: the lost cluster may have decided it. What it knew has expired
/// then.
const LOST_HTLCS_LAST_MS: LogTimeMs = 15 * 24 * 3_600_000;

/// What is known of an HTLC that had to be looked at.
#[derive(Debug)]
pub(crate) enum Checked {
    /// It paid an invoice that is finished: its recorded verdict stands.
    Archived(Box<ArchivedInvoice>),
    /// The log does not know it.
    Screened(Screened),
}

/// Offers under way at the same time.
pub(super) const OFFERS_UNDER_WAY_MAX: usize = OFFER_BATCHES_MAX * OFFERS_PER_ENTRY_MAX;

impl LinkCore {
    /// LND offers an HTLC, for the first time or again.
    pub(crate) fn intercepted(&mut self, request: Arc<HtlcRequest>, state: &State, now: MonoMs) {
        let Some(htlc) = request.id else {
            tracing::error!(front_node = %self.config.node.short(), "LND offered an HTLC without a key");
            return;
        };
        let on_chain = is_on_chain(request.auto_fail_height, request.incoming_expiry);
        let hash = PaymentHash::try_from(&*request.payment_hash).ok();
        let ours = self.screener.may_be_ours(request.outgoing_requested_chan_id);
        let is_first = !on_chain && self.stream.as_mut().is_some_and(|stream| stream.numbers.is_first(htlc));
        let is_new = self.is_new(htlc, is_first);
        if on_chain && let Some(stream) = &mut self.stream {
            // Its resolver has looked at the chain: whatever was asked before is answered.
            stream.doubts.remove(&htlc);
        }
        let Some(hash) = hash.filter(|_| ours) else {
            let known = self.stream.as_ref().is_some_and(|stream| stream.up.is_some());
            if planted(Mutant::ForwardsWait) && !known {
                return;
            }
            if on_chain {
                // RESUME would end the stream; LND does without an answer.
            } else if is_new || self.stream.is_none() {
                self.resume(htlc, is_first, request, state);
            } else {
                self.doubt(htlc, (hash.unwrap_or(PaymentHash([0; 32])), is_first), Some(request), now);
                self.pump_vetting(now);
            }
            return;
        };
        let circuit = self.key(htlc);
        let Some(stream) = &mut self.stream else { return };
        let proposed = stream.offers.get(&htlc).is_some_and(|before| before.proposed);
        let offer = Offered {
            request,
            hash,
            on_chain,
            is_first,
            is_gone: false,
            since: now,
            stage: Stage::Waiting,
            proposed,
            proposal: None,
            retry_at: 0,
            span: spans::htlc(&self.config.node, &circuit, &hash),
        };
        stream.offers.insert(htlc, offer);
        if !is_new && !on_chain {
            self.doubt(htlc, (hash, is_first), None, now);
        }
        self.advance(htlc, state, now);
        self.pump(state, now);
    }

    pub(super) fn advance_all(&mut self, state: &State, now: MonoMs) {
        let htlcs: Vec<_> = self.stream.iter().flat_map(|stream| stream.offers.keys()).copied().collect();
        for htlc in htlcs {
            self.advance(htlc, state, now);
        }
    }

    /// Compares one outstanding HTLC with the state and does what can be done about it.
    pub(super) fn advance(&mut self, htlc: HtlcId, state: &State, now: MonoMs) {
        let key = self.key(htlc);
        let Some(offer) = self.stream.as_ref().and_then(|stream| stream.offers.get(&htlc)) else { return };
        match state.htlc(&key) {
            Some(known) if known.hash != offer.hash => {
                tracing::error!(
                    circuit_key = %key, payment_hash = %offer.hash, known_payment_hash = %known.hash,
                    "another hash under a known key"
                );
                self.forget(htlc);
            }
            Some(known) => self.advance_known(htlc, known, state, now),
            None if offer.on_chain && htlc.chan_id == 0 => {
                self.advance_without_channel(htlc, offer.hash, state, now)
            }
            None => self.advance_unknown(htlc, state, now),
        }
    }

    /// After a restart, LND takes the id of a closed channel from its close summary. That id is 0 if the channel was still
    /// pending when LND began to watch it (contractcourt/chain_watcher.go), so the HTLC is identified by hash and index.
    fn advance_without_channel(&mut self, htlc: HtlcId, hash: PaymentHash, state: &State, now: MonoMs) {
        let decided = state.invoice(&hash).filter(|invoice| invoice.state.is_decided());
        let mut parts = decided.iter().flat_map(|invoice| &invoice.set).flat_map(|set| &set.parts);
        let key = parts.find(|key| key.node == self.config.node && key.htlc_id == htlc.htlc_id);
        if let Some(known) = key.and_then(|key| state.htlc(key)) {
            self.advance_known(htlc, known, state, now);
        }
    }

    fn advance_known(&mut self, htlc: HtlcId, known: &Htlc, state: &State, now: MonoMs) {
        if known.final_state.is_final() && self.is_in_doubt(htlc) {
            return;
        }
        let Some(stream) = &mut self.stream else { return };
        let Some(offer) = stream.offers.get_mut(&htlc) else { return };
        let verdict = if planted(Mutant::SettleUndecided) { Some(Verdict::Settle) } else { known.verdict };
        match verdict {
            Some(Verdict::Settle) if stream.barrier_passed || stream.degraded => {
                let Some(invoice) = state.invoice(&known.hash) else {
                    if std::mem::replace(&mut offer.stage, Stage::Held) != Stage::Held {
                        tracing::error!(
                            circuit_key = %known.key, payment_hash = %known.hash,
                            "no invoice for a decided HTLC"
                        );
                    }
                    return;
                };
                if invoice.terms.kind == InvoiceKind::Hold && invoice.preimage.is_none() {
                    // Decided by LND's word after a restoration: the application has to give it again.
                    if std::mem::replace(&mut offer.stage, Stage::Held) != Stage::Held {
                        tracing::error!(
                            circuit_key = %known.key, payment_hash = %known.hash,
                            "CRITICAL: a decided hold invoice without its preimage; settle it again with its preimage"
                        );
                    }
                    return;
                }
                let action = Action::Settle {
                    hash: known.hash,
                    secret: invoice.secret.clone(),
                    preimage: invoice.preimage.clone(),
                };
                let news = offer.on_chain && !known.on_chain;
                let again = if news { recorded_offer(known, &offer.request, state) } else { None };
                self.answer(htlc, action, state, now);
                if let Some(again) = again {
                    self.settled_on_chain(known.key, again, state, now);
                }
            }
            Some(Verdict::Fail(reason)) if stream.barrier_passed && !offer.on_chain => {
                // Payers try again at once, and would find the same trouble.
                let waited_ms = now.saturating_sub(offer.since);
                let may_wait = matches!(reason, FailReason::Temporary { .. })
                    && !offer.is_gone
                    && !planted(Mutant::RefusesAtOnce);
                if !may_wait || waited_ms >= TEMPORARY_AFTER_MS {
                    self.answer(htlc, Action::Fail(reason), state, now);
                }
            }
            Some(Verdict::Settle | Verdict::Fail(_)) => {}
            // The log is being told.
            None if offer.is_gone => {}
            None if stream.up.is_some() => {
                let fresh = matches!(offer.stage, Stage::Waiting | Stage::Rejected { .. });
                if let Some(proposal) = recorded_offer(known, &offer.request, state).filter(|_| fresh) {
                    offer.proposal = Some(Box::new(proposal));
                    stream.enqueue(htlc);
                } else if offer.stage == Stage::Waiting {
                    self.screen(htlc, state, now);
                }
            }
            None => {}
        }
    }

    fn advance_unknown(&mut self, htlc: HtlcId, state: &State, now: MonoMs) {
        let (key, in_doubt) = (self.key(htlc), self.is_in_doubt(htlc));
        let Some(stream) = &mut self.stream else { return };
        let up = stream.up.is_some_and(|up| state.applied().index >= up.index);
        let Some(offer) = stream.offers.get_mut(&htlc) else { return };
        if planted(Mutant::FailsWithoutQuorum) && !self.quorum && !offer.on_chain {
            let reason = FailReason::Temporary { cause: TemporaryCause::GateClosed };
            return self.answer(htlc, Action::Fail(reason), state, now);
        }
        if !up && !planted(Mutant::ReplayUnbarred) {
            return;
        }
        // Nobody can decide it: the log does not know it since the session is up, and takes offers of this session only.
        let may_fail = self.quorum && !offer.on_chain && !offer.proposed;
        let is_lost_log_over = state.restored().is_none_or(|restored| {
            restored.closed && state.time_ms() >= restored.closes_at_ms.saturating_add(LOST_HTLCS_LAST_MS)
        });
        let is_late = now.saturating_sub(offer.since) >= UNOFFERED_MAX_MS && is_lost_log_over;
        match &offer.stage {
            Stage::Waiting => self.screen(htlc, state, now),
            // It was known: if its invoice was finished, its verdict is in the archive.
            Stage::Held if now >= offer.retry_at => {
                offer.retry_at = now.saturating_add(LOOK_AGAIN_MS);
                self.screen(htlc, state, now);
            }
            Stage::Rejected { failure, cause } if may_fail && (!in_doubt || is_late) => {
                let action = Action::Reject { failure: failure.clone(), cause: *cause };
                self.answer(htlc, action, state, now);
            }
            Stage::Queued if may_fail && is_late => {
                tracing::warn!(
                    circuit_key = %key, payment_hash = %offer.hash, in_doubt,
                    "an HTLC could not be offered to the log for a minute: it is given back"
                );
                self.answer(htlc, Action::Fail(FailReason::MppTimeout), state, now);
            }
            Stage::Rejected { .. }
            | Stage::Screening(_)
            | Stage::Queued
            | Stage::Proposed(_)
            | Stage::Held => {}
        }
    }

    fn screen(&mut self, htlc: HtlcId, state: &State, now: MonoMs) {
        let number = self.fresh_id();
        let Some(offer) = self.stream.as_mut().and_then(|stream| stream.offers.get_mut(&htlc)) else {
            return;
        };
        let front = state.front_node(&self.config.node);
        let policy = front.and_then(|front| front.policy_of(offer.request.outgoing_requested_chan_id));
        let Some(policy) = policy else {
            // In the range of virtual scids, but never announced by this cluster for this node.
            self.not_ours(htlc, state, now);
            return;
        };
        // Without a height a refusal could not say which, and an HTLC of ours could not be judged.
        let height = state.height_for(&self.config.node);
        if height.is_none() && !offer.on_chain {
            offer.stage = Stage::Waiting;
            return;
        }
        let context = ScreenContext { policy: *policy, height };
        offer.stage = Stage::Screening(number);
        let (request, span) = (Arc::clone(&offer.request), offer.span.clone());
        self.outputs.push_back(Output::Screen { number, htlc, request, context, span });
    }

    /// The stateless checks of these are done. What was checked together is proposed together.
    pub(crate) fn screened(&mut self, done: Vec<(u64, HtlcId, Checked)>, state: &State, now: MonoMs) {
        for (number, htlc, result) in done {
            self.judge(number, htlc, result, state, now);
        }
        self.pump(state, now);
    }

    fn judge(&mut self, number: u64, htlc: HtlcId, result: Checked, state: &State, now: MonoMs) {
        let Some(stream) = &mut self.stream else { return };
        let Some(offer) = stream.offers.get_mut(&htlc) else { return };
        if offer.stage != Stage::Screening(number) {
            return;
        }
        if offer.is_gone && !matches!(result, Checked::Archived(_)) {
            (offer.stage, offer.retry_at) = (Stage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return self.answer(htlc, Action::Bury, state, now);
        }
        let screened = match result {
            Checked::Archived(archived) => return self.answer_archived(htlc, &archived, state, now),
            Checked::Screened(screened) => screened,
        };
        match screened {
            Screened::Foreign | Screened::Silent => self.not_ours(htlc, state, now),
            Screened::Reject { failure, cause } => {
                offer.stage = Stage::Rejected { failure, cause };
                self.advance(htlc, state, now);
            }
            Screened::Offer(proposal) => {
                offer.proposal = Some(Box::new(HtlcOffer { on_chain: offer.on_chain, ..*proposal }));
                stream.enqueue(htlc);
            }
        }
    }

    /// It paid an invoice that is finished: only LND's record of it can be behind.
    fn answer_archived(&mut self, htlc: HtlcId, archived: &ArchivedInvoice, state: &State, now: MonoMs) {
        let key = self.key(htlc);
        let known = archived.htlcs.iter().find(|known| known.key == key);
        let in_doubt = self.is_in_doubt(htlc);
        let Some(stream) = &mut self.stream else { return };
        let Some(offer) = stream.offers.get_mut(&htlc) else { return };
        if in_doubt {
            // It is looked at again when LND has said whether it is there.
            (offer.stage, offer.retry_at) = (Stage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return;
        }
        let invoice = &archived.invoice;
        if invoice.hash != offer.hash {
            tracing::error!(
                circuit_key = %key, payment_hash = %offer.hash, known_payment_hash = %invoice.hash,
                "another hash under a known key"
            );
            return self.forget(htlc);
        }
        match known.and_then(|known| known.verdict) {
            Some(Verdict::Settle) => {
                let (secret, preimage) = (invoice.secret.clone(), invoice.preimage.clone());
                self.answer(htlc, Action::Settle { hash: invoice.hash, secret, preimage }, state, now);
            }
            // Only winning sets are archived; whatever else it were, nothing is safe to say.
            Some(Verdict::Fail(_)) | None => {
                tracing::error!(circuit_key = %key, "an archived HTLC without a decision to settle");
            }
        }
    }

    fn not_ours(&mut self, htlc: HtlcId, state: &State, now: MonoMs) {
        let known = state.htlc(&self.key(htlc)).is_some();
        let Some(stream) = &mut self.stream else { return };
        let Some(offer) = stream.offers.get_mut(&htlc) else { return };
        let (request, is_first) = (Arc::clone(&offer.request), offer.is_first);
        if known || offer.proposed {
            // The log has, or may get, an opinion on it: wait for that.
            offer.stage = Stage::Held;
        } else if offer.on_chain {
            // RESUME would end the stream.
            self.forget(htlc);
        } else if let Some(doubt) = stream.doubts.get_mut(&htlc) {
            doubt.is_for_others(request);
            stream.offers.remove(&htlc);
        } else {
            self.answer(htlc, self.resume_action(htlc, is_first), state, now);
        }
    }

    /// Answers, once. A ghost may have to wait for it.
    fn answer(&mut self, htlc: HtlcId, action: Action, state: &State, now: MonoMs) {
        let offer = self.stream.as_ref().and_then(|stream| stream.offers.get(&htlc));
        let ghost = offer.filter(|offer| offer.is_gone);
        match ghost.map(|offer| self.burial(htlc, &offer.request, state)) {
            Some(Burial::Wait) => return,
            Some(Burial::Forget) => return self.forget(htlc),
            Some(Burial::Answer) | None => {}
        }
        let Some(stream) = &mut self.stream else { return };
        let Some(offer) = stream.offers.remove(&htlc) else { return };
        stream.doubts.remove(&htlc);
        if matches!(action, Action::Settle { .. } | Action::Fail(_)) {
            stream.answered.insert(htlc);
        }
        let waited_ms = now.saturating_sub(offer.since);
        let Offered { request, span, .. } = offer;
        let at = state.applied();
        self.outputs.push_back(Output::Send(Answer { htlc, request, action, waited_ms, at, span }));
    }

    /// Not outstanding any more: nothing is answered to it, unless LND offers it again.
    pub(super) fn forget(&mut self, htlc: HtlcId) {
        if let Some(stream) = &mut self.stream {
            stream.offers.remove(&htlc);
            stream.doubts.remove(&htlc);
        }
    }

    pub(super) fn pump_offers(&mut self, state: &State, now: MonoMs) {
        while self.offer_batches() < OFFER_BATCHES_MAX {
            if !self.may_offer(state) {
                return;
            }
            let (id, node) = (self.fresh_id(), self.config.node);
            let can_judge = state.can_judge(&node);
            let (reported, active) = (self.reported_inactive(state), self.active_channels.as_ref());
            let Some(stream) = &mut self.stream else { return };
            let Some(up) = stream.up else { return };
            let (mut batch, mut spans) = (Vec::new(), Vec::new());
            let mut later = Vec::new();
            while batch.len() < OFFERS_PER_ENTRY_MAX {
                let Some(htlc) = stream.queue.pop_front() else { break };
                let Some(offer) = stream.offers.get_mut(&htlc) else { continue };
                if offer.stage != Stage::Queued {
                    continue;
                }
                let Some(proposal) = offer.proposal.as_deref() else { continue };
                // The gate must not take an inactive channel for an active one: the report goes first.
                let waits = now < offer.retry_at || stream.doubts.contains_key(&htlc);
                // It would be offered in vain, again and again.
                let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                let lacks_height = !can_judge && !offer.on_chain && state.htlc(&key).is_none();
                if waits || lacks_height || !is_channel_known(active, reported, htlc.chan_id) {
                    later.push(htlc);
                    continue;
                }
                batch.push((htlc, proposal.clone()));
                if !offer.span.is_disabled() {
                    spans.push(offer.span.clone());
                }
                offer.stage = Stage::Proposed(id);
                offer.proposed = true;
            }
            for htlc in later.into_iter().rev() {
                stream.queue.push_front(htlc);
            }
            let number = stream.number;
            if batch.is_empty() {
                return;
            }
            let (htlcs, offers) = batch.into_iter().unzip();
            let pending = Pending::Offers { stream: number, htlcs };
            let command = Command::OfferHtlcs { node: self.config.node, session: up.session, offers };
            self.propose_as((id, spans), pending, command);
        }
    }

    fn offer_batches(&self) -> usize {
        self.proposals.values().filter(|pending| matches!(pending, Pending::Offers { .. })).count()
    }

    /// The proposal `id` of the stream `number` was committed.
    pub(super) fn offers_done(
        &mut self,
        (id, number): (u64, u64),
        htlcs: &[HtlcId],
        reply: &Reply,
        state: &State,
        now: MonoMs,
    ) {
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        let Reply::Offers(replies) = reply else {
            tracing::warn!(front_node = %self.config.node.short(), ?reply, "offers were not taken");
            self.offers_lost((id, number), htlcs, false, now.saturating_add(REJECTED_RETRY_MS));
            return;
        };
        for (htlc, reply) in htlcs.iter().zip(replies) {
            let Some(offer) = stream.offers.get_mut(htlc) else { continue };
            if offer.stage != Stage::Proposed(id) {
                continue;
            }
            match reply {
                OfferReply::Held | OfferReply::Decided(_) => offer.stage = Stage::Held,
                OfferReply::Stale => {
                    offer.retry_at = now.saturating_add(super::RETRY_MS);
                    stream.enqueue(*htlc);
                }
            }
        }
        for htlc in htlcs {
            self.advance(*htlc, state, now);
        }
    }

    /// They are proposed again, until there is a verdict or the stream ends.
    pub(super) fn offers_lost(
        &mut self,
        (id, number): (u64, u64),
        htlcs: &[HtlcId],
        maybe: bool,
        retry_at: MonoMs,
    ) {
        if maybe {
            self.finals.may_be_offered_late(htlcs);
        }
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        for htlc in htlcs.iter().rev() {
            let Some(offer) = stream.offers.get_mut(htlc) else { continue };
            if offer.stage == Stage::Proposed(id) {
                offer.stage = Stage::Queued;
                offer.retry_at = retry_at;
                stream.queue.push_front(*htlc);
            }
        }
    }

    /// Whether this HTLC is part of a proposal under way.
    pub(super) fn is_being_offered(&self, htlc: HtlcId) -> bool {
        self.proposals
            .values()
            .any(|pending| matches!(pending, Pending::Offers { htlcs, .. } if htlcs.contains(&htlc)))
    }
}

/// A known HTLC as it is offered again: from the record, so that no check applies to it.
fn recorded_offer(known: &Htlc, request: &HtlcRequest, state: &State) -> Option<HtlcOffer> {
    let invoice = state.invoice(&known.hash)?;
    let set = invoice.set.as_ref().filter(|set| set.parts.contains(&known.key))?;
    Some(HtlcOffer {
        chan_id: known.key.chan_id,
        htlc_id: known.key.htlc_id,
        hash: known.hash,
        secret: invoice.secret.clone(),
        terms: invoice.terms,
        total_msat: set.total_msat,
        outgoing_amount_msat: Msat(request.outgoing_amount_msat),
        incoming_amount_msat: Msat(request.incoming_amount_msat),
        outgoing_expiry: request.outgoing_expiry,
        incoming_expiry: request.incoming_expiry,
        auto_fail_height: u32::try_from(request.auto_fail_height).unwrap_or(0),
        on_chain: is_on_chain(request.auto_fail_height, request.incoming_expiry),
    })
}
