//! Whether what LND offers is there.
//!
//! An offer proves nothing: LND offers HTLCs again that ended long ago (see `numbers`), and keeps one whose channel was closed
//! under it until it is answered (`htlcswitch/interceptable_switch.go`). Counting such an HTLC would decide an invoice that
//! is not being paid. An HTLC that may be old is therefore *in doubt* until LND's list of pending HTLCs shows it, by index and
//! hash. Recorded verdicts need no list, because repeating them is harmless.
//!
//! For a forward, being listed is not enough: unless the list also proves that it is new, it gets a guarded resume (see
//! `replay_guard`).
//!
//! What is not there any more is a *ghost*. The log never hears of it but as an end. LND keeps it for the next stream until it is
//! answered: with the recorded verdict if there is one, else by a failure, which nobody reads. But LND takes note of the answer
//! under the wrong number, too, and then never again offers another HTLC of the same channel that is still there. So it is answered
//! once nothing else waits in its channel.

use super::stream::Stage;
use super::{Action, Answer, HtlcId, LinkCore, MonoMs, Output, REJECTED_RETRY_MS};
use mux_raft::machine::State;
use mux_raft::machine::command::FinalOutcome;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::PaymentHash;
use muxd_front_node::{Commitment, Listing};
use muxd_lightning::htlc::HtlcRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::Span;

/// How long a forward waits for LND's list before it gets a guarded resume. Without a limit its payer could wait for hours.
const FORWARD_TIMEOUT_MS: MonoMs = 10_000;

/// What is not heard of for this long is not known any more. The watcher lists channels every 30 s, if LND answers in time.
const CHANNELS_STALE_MS: MonoMs = 300_000;

/// An HTLC of ours that LND has said nothing of for this long is told to the operator, who may know why.
const TOLD_AFTER_MS: MonoMs = 10_000;

/// How long LND is left alone, at most, with a question that it could not answer.
const UNCLEAR_RETRY_MAX_MS: MonoMs = 30_000;

/// LND drops what it holds this many blocks before the deadline that it told, at the latest; an answer after that would end the
/// stream.
const DEADLINE_SLACK_BLOCKS: u32 = 3;

/// An offer that may be of an HTLC that is gone.
#[derive(Debug)]
pub(super) struct Doubt {
    hash: PaymentHash,
    /// Nothing as young was offered on the stream before it: a commitment that is told a moment later may show that it is new.
    is_first: bool,
    since: MonoMs,
    /// The first question that it was part of. All answers to this one and later ones are about it.
    asked: Option<u64>,
    retry_at: MonoMs,
    /// The operator was told.
    is_told: bool,
    /// For others: as offered. Ours are among the stream's offers.
    stranger: Option<Arc<HtlcRequest>>,
}

impl Doubt {
    /// It looked like one of ours by its channel, and is none.
    pub(super) fn is_for_others(&mut self, request: Arc<HtlcRequest>) {
        self.stranger = Some(request);
    }

    /// When to ask again. It may stay as it is until a closed channel is resolved.
    fn pause_until(&self, now: MonoMs) -> MonoMs {
        let waited_ms = now.saturating_sub(self.since);
        now.saturating_add((waited_ms / 8).clamp(REJECTED_RETRY_MS, UNCLEAR_RETRY_MAX_MS))
    }
}

/// What LND says of an HTLC that it offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LookedUp {
    /// It is pending.
    Alive,
    /// It ended.
    Ended(FinalOutcome),
    /// It is gone, and LND has no record of how.
    Gone,
    /// LND did not answer, the channel is closing, or the removal of the HTLC is not final yet.
    Unclear,
}

/// See [`LinkCore::burial`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Burial {
    /// Others wait in its channel.
    Wait,
    /// It harms nobody.
    Answer,
    /// LND has dropped it, or will in a moment: an answer would end the stream.
    Forget,
}

/// Everything that LND was asked at once.
#[derive(Debug)]
pub(crate) struct Vetted {
    /// Its list, made after all that is asked about was offered; `None`: it did not answer, or was not asked.
    pub(crate) pending: Option<Listing>,
    /// LND is still at that list: another answer to the same question follows.
    pub(crate) is_partial: bool,
    /// In the order of the question.
    pub(crate) found: Vec<(HtlcId, LookedUp)>,
}

impl LinkCore {
    /// An offer that can be old is in doubt from now on.
    pub(super) fn doubt(
        &mut self,
        htlc: HtlcId,
        (hash, is_first): (PaymentHash, bool),
        stranger: Option<Arc<HtlcRequest>>,
        now: MonoMs,
    ) {
        let Some(stream) = &mut self.stream else { return };
        let doubt =
            Doubt { hash, is_first, since: now, asked: None, retry_at: now, is_told: false, stranger };
        stream.doubts.insert(htlc, doubt);
    }

    /// Whether it must not be counted or let pass yet.
    pub(super) fn is_in_doubt(&self, htlc: HtlcId) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.doubts.contains_key(&htlc))
    }

    /// Asks LND about all that is in doubt, one question at a time: its list costs as much for one HTLC as for all. While LND is
    /// at a list it is asked how HTLCs ended, and for no other list.
    pub(super) fn pump_vetting(&mut self, now: MonoMs) {
        let number = self.next_id;
        let is_stale = self.are_channels_unknown(now);
        let Some(stream) = &mut self.stream else { return };
        if stream.vetting.is_some() {
            return;
        }
        let with_list = stream.listing.is_none();
        let mut htlcs = Vec::new();
        for (htlc, doubt) in stream.doubts.iter_mut().filter(|(_, doubt)| now >= doubt.retry_at) {
            doubt.asked.get_or_insert(number);
            htlcs.push((*htlc, doubt.hash));
        }
        // The first list of a stream is the one that later HTLCs are not in.
        let list_due = with_list && (stream.list_due || is_stale) && now >= stream.list_retry_at;
        if htlcs.is_empty() && !list_due {
            return;
        }
        if with_list {
            stream.numbers.asked();
            (stream.listing, stream.list_due) = (Some(number), false);
        }
        stream.vetting = Some(number);
        self.next_id = number.wrapping_add(1);
        self.outputs.push_back(Output::LookUp { number, with_list, htlcs });
    }

    /// The peer of a channel signed another commitment. LND tells it before it offers what is in it, but elsewhere: an offer can be
    /// read first.
    pub(crate) fn committed(&mut self, chan_id: u64, commitment: &Commitment, state: &State, now: MonoMs) {
        let Some(stream) = &mut self.stream else { return };
        stream.numbers.committed(chan_id, commitment);
        let of_channel = HtlcId { chan_id, htlc_id: 0 }..=HtlcId { chan_id, htlc_id: u64::MAX };
        let is_new =
            |(htlc, doubt): &(&HtlcId, &Doubt)| doubt.is_first && stream.numbers.came_meanwhile(**htlc);
        let new: Vec<_> = stream.doubts.range(of_channel).filter(is_new).map(|(htlc, _)| *htlc).collect();
        for htlc in &new {
            self.is_there(*htlc, state, now);
        }
        if !new.is_empty() {
            self.pump(state, now);
        }
    }

    /// It is counted, or let pass.
    fn is_there(&mut self, htlc: HtlcId, state: &State, now: MonoMs) {
        let Some(stream) = &mut self.stream else { return };
        match stream.doubts.remove(&htlc) {
            Some(Doubt { stranger: Some(request), is_first, .. }) => {
                self.resume(htlc, is_first, request, state)
            }
            _ => {
                if let Some(offer) = stream.offers.get_mut(&htlc) {
                    offer.retry_at = 0;
                }
                self.advance(htlc, state, now);
            }
        }
    }

    /// The watcher has not told the channels for long, or never.
    fn are_channels_unknown(&self, now: MonoMs) -> bool {
        self.active_channels.is_none() || now.saturating_sub(self.channels_at) >= CHANNELS_STALE_MS
    }

    /// LND answered, or did not.
    pub(crate) fn looked_up(&mut self, number: u64, vetted: Vetted, state: &State, now: MonoMs) {
        let are_channels_unknown = self.are_channels_unknown(now);
        let Some(stream) = &mut self.stream else { return };
        let (is_awaited, has_list) = (stream.vetting == Some(number), stream.listing == Some(number));
        if !is_awaited && !has_list {
            return;
        }
        if is_awaited {
            stream.vetting = None;
        }
        if has_list && !vetted.is_partial {
            stream.listing = None;
            stream.list_due |= vetted.pending.is_none();
            stream.list_retry_at = now.saturating_add(REJECTED_RETRY_MS);
        }
        match vetted.pending {
            Some(pending) => {
                // The watcher waits less long for a list.
                let active = are_channels_unknown.then(|| pending.active.clone());
                let alive = vetted.found.iter().filter(|(_, found)| *found == LookedUp::Alive);
                stream.numbers.answered(pending, alive.map(|(htlc, _)| *htlc));
                if let Some(active) = active {
                    self.set_channels(active, now);
                }
            }
            None if has_list => stream.numbers.unanswered(),
            None => {}
        }
        for (htlc, found) in vetted.found {
            self.conclude(number, htlc, found, state, now);
        }
        self.bury(state);
        self.pump(state, now);
    }

    fn conclude(&mut self, number: u64, htlc: HtlcId, found: LookedUp, state: &State, now: MonoMs) {
        let key = self.key(htlc);
        let Some(stream) = &mut self.stream else { return };
        let is_asked = |doubt: &&mut Doubt| doubt.asked.is_some_and(|first| first <= number);
        let Some(doubt) = stream.doubts.get_mut(&htlc).filter(is_asked) else { return };
        let ended = match found {
            _ if planted(Mutant::GhostsCount) => None,
            LookedUp::Alive => None,
            LookedUp::Ended(outcome) => Some(outcome),
            // Not by our answer: that would have left a record.
            LookedUp::Gone => Some(FinalOutcome::FailedByLnd),
            LookedUp::Unclear => {
                doubt.retry_at = doubt.pause_until(now);
                let waited_ms = now.saturating_sub(doubt.since);
                let is_late = doubt.stranger.is_none() && waited_ms >= TOLD_AFTER_MS;
                if is_late && !std::mem::replace(&mut doubt.is_told, true) {
                    tracing::warn!(
                        circuit_key = %key, payment_hash = %doubt.hash,
                        "LND offers an HTLC and does not say whether it is there: it waits until LND lists its channel"
                    );
                }
                return;
            }
        };
        let Some(outcome) = ended else { return self.is_there(htlc, state, now) };
        let Some(doubt) = stream.doubts.remove(&htlc) else { return };
        tracing::warn!(
            circuit_key = %key, payment_hash = %doubt.hash, ?outcome,
            "LND offers an HTLC that is not there any more: it is not counted"
        );
        if let Some(request) = doubt.stranger {
            stream.ghosts.insert(htlc, request);
        } else if let Some(offer) = stream.offers.get_mut(&htlc) {
            (offer.is_gone, offer.stage, offer.retry_at) = (true, Stage::Waiting, 0);
            offer.proposal = None;
            self.ended_before(htlc, outcome, state);
            self.advance(htlc, state, now);
        }
    }

    /// What may be done about a ghost.
    pub(super) fn burial(&self, htlc: HtlcId, request: &HtlcRequest, state: &State) -> Burial {
        let height = state.height_for(&self.config.node).unwrap_or(0);
        let deadline = u32::try_from(request.auto_fail_height).unwrap_or(0);
        let busy = self.stream.as_ref().and_then(|stream| stream.numbers.is_busy(htlc.chan_id));
        if height.saturating_add(DEADLINE_SLACK_BLOCKS) >= deadline {
            Burial::Forget
        } else if busy == Some(false) || planted(Mutant::BuriesAtOnce) {
            Burial::Answer
        } else {
            Burial::Wait
        }
    }

    /// Answers ghosts of HTLCs for others that can be answered, see the module.
    pub(super) fn bury(&mut self, state: &State) {
        let ghosts = self.stream.iter().flat_map(|stream| &stream.ghosts);
        let due: Vec<_> = ghosts.map(|(htlc, request)| (*htlc, self.burial(*htlc, request, state))).collect();
        for (htlc, burial) in due.into_iter().filter(|(_, burial)| *burial != Burial::Wait) {
            let request = self.stream.as_mut().and_then(|stream| stream.ghosts.remove(&htlc));
            if let Some(request) = request.filter(|_| burial == Burial::Answer) {
                let (action, at) = (Action::Bury, state.applied());
                let answer = Answer { htlc, request, action, waited_ms: 0, at, span: Span::none() };
                self.outputs.push_back(Output::Send(answer));
            }
        }
    }

    /// Answers the forwards that LND has not confirmed in time.
    pub(super) fn resume_overdue_forwards(&mut self, state: &State, now: MonoMs) {
        let Some(stream) = &self.stream else { return };
        let overdue = stream.doubts.iter().filter(|(_, doubt)| {
            doubt.stranger.is_some() && now.saturating_sub(doubt.since) >= FORWARD_TIMEOUT_MS
        });
        for htlc in overdue.map(|(htlc, _)| *htlc).collect::<Vec<_>>() {
            tracing::warn!(
                circuit_key = %self.key(htlc),
                "LND did not confirm within 10 s that a forwarded HTLC is pending, so it may be failed back; check that \
                 `lncli listchannels` responds"
            );
            self.is_there(htlc, state, now);
        }
    }

    /// Whether this delivery is certainly the first one to any interceptor. `is_first`: it is the first on this stream.
    pub(super) fn is_new(&self, htlc: HtlcId, is_first: bool) -> bool {
        is_first && self.stream.as_ref().is_some_and(|stream| stream.numbers.came_meanwhile(htlc))
    }

    /// How a forward is handed back to LND.
    pub(super) fn resume_action(&self, htlc: HtlcId, is_first: bool) -> Action {
        if self.is_new(htlc, is_first) || planted(Mutant::LinkResumesReplay) {
            Action::Resume
        } else {
            Action::GuardedResume
        }
    }

    /// Hands a forward back to LND.
    pub(super) fn resume(&mut self, htlc: HtlcId, is_first: bool, request: Arc<HtlcRequest>, state: &State) {
        let (action, at) = (self.resume_action(htlc, is_first), state.applied());
        let answer = Answer { htlc, request, action, waited_ms: 0, at, span: Span::none() };
        self.outputs.push_back(Output::Send(answer));
    }
}

/// Offers in doubt, and ghosts that are not answered yet.
pub(super) type Doubts = BTreeMap<HtlcId, Doubt>;
pub(super) type Ghosts = BTreeMap<HtlcId, Arc<HtlcRequest>>;
