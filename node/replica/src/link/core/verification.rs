//! Verifies that the HTLCs that LND delivers are still pending.
//!
//! A delivery is no proof of that. LND replays HTLCs that were resolved long ago (see
//! [`NewHtlcTracker`](muxd_front_node::NewHtlcTracker)), and keeps an HTLC of a closed channel until it gets a response
//! (`htlcswitch/interceptable_switch.go`). Counting such an HTLC would settle an invoice that is not being paid. An
//! HTLC that may be old is therefore *unverified* until LND lists it as pending, with the same index and hash. Recorded
//! decisions need no verification, because repeating them is harmless.
//!
//! For a forward, being listed is not enough: unless the list also proves that it is new, it gets a
//! [`guarded_resume`](muxd_front_node::guarded_resume).
//!
//! A delivered HTLC that is no longer pending is *stale*. Only its resolution is proposed to the Raft log. LND replays
//! it on every stream until it gets a response: the recorded decision if there is one, or else a failure that reaches
//! no payer. However, LND also records that response under the wrong index, and then never again replays another HTLC
//! that is still pending on the same channel. The response therefore waits until the channel has no other pending HTLC.

use super::stream::HtlcStage;
use super::{HtlcId, HtlcResponse, LinkCore, LinkOutput, MonotonicMs, REJECTED_RETRY_MS, ResponseAction};
use mux_raft::invariants::precondition;
use mux_raft::machine::State;
use mux_raft::machine::command::FinalOutcome;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::PaymentHash;
use muxd_front_node::{ChannelSnapshot, Commitment};
use muxd_lightning::htlc::HtlcRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use tracing::Span;

/// Time that a forward waits for LND's channel list before it gets a guarded resume. Without a limit, its payer could
/// wait for hours.
const FORWARD_TIMEOUT_MS: MonotonicMs = 10_000;

/// Age at which the set of active channels counts as unknown. The watcher refreshes it every 30 s, if LND responds in
/// time.
const CHANNELS_STALE_MS: MonotonicMs = 300_000;

/// Time after which a warning is logged for one of our HTLCs that is still unverified.
const WARN_AFTER_MS: MonotonicMs = 10_000;

/// Maximum delay before repeating an inconclusive lookup.
const UNCLEAR_RETRY_MAX_MS: MonotonicMs = 30_000;

/// Safety margin before an HTLC's auto-fail height. Within it, LND may have dropped the HTLC, and a response would end
/// the stream.
const DEADLINE_SLACK_BLOCKS: u32 = 3;

/// A delivered HTLC that LND has not yet confirmed as pending. It may be a replay of a resolved HTLC.
#[derive(Debug)]
pub(super) struct UnverifiedHtlc {
    hash: PaymentHash,
    /// Whether this is certainly the HTLC's first delivery on the stream. If so, a commitment event
    /// that arrives shortly afterwards can prove that the HTLC is new.
    is_first: bool,
    since: MonotonicMs,
    /// The id of the first lookup that included the HTLC. Only results of that lookup or later ones apply to it.
    asked: Option<u64>,
    retry_at: MonotonicMs,
    is_logged: bool,
    /// The request, if the HTLC is a forward. The requests of our HTLCs are in the stream's `outstanding`.
    forward: Option<Arc<HtlcRequest>>,
}

impl UnverifiedHtlc {
    pub(super) const fn is_forward(&self) -> bool {
        self.forward.is_some()
    }

    /// Reclassifies the HTLC as a forward, although its outgoing scid is in the virtual range.
    pub(super) fn mark_as_forward(&mut self, request: Arc<HtlcRequest>) {
        self.forward = Some(request);
    }

    /// Returns the time of the next lookup. The delay grows, because the status can stay unclear until a closed channel
    /// is resolved.
    fn pause_until(&self, now: MonotonicMs) -> MonotonicMs {
        let waited_ms = now.saturating_sub(self.since);
        now.saturating_add((waited_ms / 8).clamp(REJECTED_RETRY_MS, UNCLEAR_RETRY_MAX_MS))
    }
}

/// The status of a delivered HTLC, according to LND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HtlcStatus {
    Alive,
    /// The HTLC was resolved with this outcome.
    Ended(FinalOutcome),
    /// The HTLC is no longer pending, and LND has no record of its resolution.
    Gone,
    /// LND did not respond, the channel is closing, or the removal of the HTLC is not final yet.
    Unclear,
}

/// What to do now with a stale HTLC (one that LND replayed although it is already resolved).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StaleHtlcAction {
    /// Postpone the response, because other HTLCs may be pending on the channel.
    Wait,
    /// Respond now, which cannot affect another HTLC.
    Respond,
    /// Never respond: LND has dropped the HTLC or is about to, so a response would end the stream.
    Forget,
}

/// The result of one lookup of a batch of HTLCs.
#[derive(Debug)]
pub(crate) struct LookupResult {
    /// LND's channel list, requested after all HTLCs in the batch were delivered. `None` if it was not requested or not
    /// received.
    pub(crate) pending: Option<ChannelSnapshot>,
    /// Whether the `ListChannels` call is still in flight, in which case a second result follows for the same lookup.
    pub(crate) is_partial: bool,
    /// The status of each HTLC, in request order.
    pub(crate) found: Vec<(HtlcId, HtlcStatus)>,
}

impl LinkCore {
    pub(super) fn mark_unverified(
        &mut self,
        htlc: HtlcId,
        hash: PaymentHash,
        is_first: bool,
        forward: Option<Arc<HtlcRequest>>,
        now: MonotonicMs,
    ) {
        let Some(stream) = &mut self.stream else { return };
        let unverified = UnverifiedHtlc {
            hash,
            is_first,
            since: now,
            asked: None,
            retry_at: now,
            is_logged: false,
            forward,
        };
        stream.unverified.insert(htlc, unverified);
    }

    /// Returns whether LND has yet to confirm that the HTLC is pending. Until then, it must not be proposed or resumed.
    pub(super) fn is_unverified(&self, htlc: HtlcId) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.unverified.contains_key(&htlc))
    }

    /// Starts one lookup at a time for all unverified HTLCs, because `ListChannels` costs the same for one HTLC as for
    /// many. While that call is in flight, further lookups only query resolutions.
    pub(super) fn pump_verification(&mut self, now: MonotonicMs) {
        let number = self.next_id;
        let is_stale = self.are_channels_unknown(now);
        let Some(stream) = &mut self.stream else { return };
        if stream.lookup.is_some() {
            return;
        }
        let with_list = stream.listing.is_none();
        let mut htlcs = Vec::new();
        for (htlc, unverified) in
            stream.unverified.iter_mut().filter(|(_, unverified)| now >= unverified.retry_at)
        {
            unverified.asked.get_or_insert(number);
            htlcs.push((*htlc, unverified.hash));
        }
        // Each stream needs an initial channel list: an HTLC that is missing from it and appears later cannot be a
        // replay.
        let list_due = with_list && (stream.list_due || is_stale) && now >= stream.list_retry_at;
        if htlcs.is_empty() && !list_due {
            return;
        }
        if with_list {
            stream.numbers.asked();
            (stream.listing, stream.list_due) = (Some(number), false);
        }
        stream.lookup = Some(number);
        self.next_id = number.wrapping_add(1);
        self.outputs.push_back(LinkOutput::LookUp { number, with_list, htlcs });
    }

    /// Handles a new commitment that the channel's peer signed. LND sends this event before it delivers the
    /// commitment's HTLCs, but on a different stream, so a delivery can be read first.
    pub(crate) fn committed(
        &mut self,
        chan_id: u64,
        commitment: &Commitment,
        state: &State,
        now: MonotonicMs,
    ) {
        let Some(stream) = &mut self.stream else { return };
        stream.numbers.committed(chan_id, commitment);
        let of_channel = HtlcId { chan_id, htlc_id: 0 }..=HtlcId { chan_id, htlc_id: u64::MAX };
        let is_new = |(htlc, unverified): &(&HtlcId, &UnverifiedHtlc)| {
            unverified.is_first && stream.numbers.came_meanwhile(**htlc)
        };
        let new: Vec<_> = stream.unverified.range(of_channel).filter(is_new).map(|(htlc, _)| *htlc).collect();
        for htlc in &new {
            self.confirm_pending(*htlc, state, now);
        }
        if !new.is_empty() {
            self.pump(state, now);
        }
    }

    /// Treats the HTLC as pending: resumes it if it is a forward, and otherwise lets it be proposed to the Raft log.
    fn confirm_pending(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let Some(stream) = &mut self.stream else { return };
        match stream.unverified.remove(&htlc) {
            Some(UnverifiedHtlc { forward: Some(request), is_first, .. }) => {
                self.resume(htlc, is_first, request, state)
            }
            _ => {
                if let Some(entry) = stream.outstanding.get_mut(&htlc) {
                    entry.retry_at = 0;
                }
                self.advance(htlc, state, now);
            }
        }
    }

    /// Returns whether the set of active channels is missing or outdated.
    fn are_channels_unknown(&self, now: MonotonicMs) -> bool {
        self.active_channels.is_none() || now.saturating_sub(self.channels_at) >= CHANNELS_STALE_MS
    }

    /// Handles the result of a lookup, including a partial or failed one.
    pub(crate) fn looked_up(
        &mut self,
        number: u64,
        lookup_result: LookupResult,
        state: &State,
        now: MonotonicMs,
    ) {
        let are_channels_unknown = self.are_channels_unknown(now);
        let Some(stream) = &mut self.stream else { return };
        let (is_awaited, has_list) = (stream.lookup == Some(number), stream.listing == Some(number));
        if !is_awaited && !has_list {
            return;
        }
        if is_awaited {
            stream.lookup = None;
        }
        if has_list && !lookup_result.is_partial {
            stream.listing = None;
            stream.list_due |= lookup_result.pending.is_none();
            stream.list_retry_at = now.saturating_add(REJECTED_RETRY_MS);
        }
        match lookup_result.pending {
            Some(pending) => {
                // Take the active channels from this list if the periodic `ListChannels` call, which times out sooner,
                // is failing.
                let active = are_channels_unknown.then(|| pending.active.clone());
                let alive = lookup_result.found.iter().filter(|(_, found)| *found == HtlcStatus::Alive);
                stream.numbers.answered(pending, alive.map(|(htlc, _)| *htlc));
                if let Some(active) = active {
                    self.set_channels(active, now);
                }
            }
            None if has_list => stream.numbers.unanswered(),
            None => {}
        }
        for (htlc, found) in lookup_result.found {
            self.conclude(number, htlc, found, state, now);
        }
        self.fail_stale_forwards(state);
        self.pump(state, now);
    }

    fn conclude(&mut self, number: u64, htlc: HtlcId, found: HtlcStatus, state: &State, now: MonotonicMs) {
        let key = self.key(htlc);
        let Some(stream) = &mut self.stream else { return };
        let is_asked =
            |unverified: &&mut UnverifiedHtlc| unverified.asked.is_some_and(|first| first <= number);
        let Some(unverified) = stream.unverified.get_mut(&htlc).filter(is_asked) else { return };
        let ended = match found {
            _ if planted(Mutant::GhostsCount) => None,
            HtlcStatus::Alive => None,
            HtlcStatus::Ended(outcome) => Some(outcome),
            // LND must have failed the HTLC on its own, because a response from the cluster would have left a record.
            HtlcStatus::Gone => Some(FinalOutcome::FailedByLnd),
            HtlcStatus::Unclear => {
                unverified.retry_at = unverified.pause_until(now);
                let waited_ms = now.saturating_sub(unverified.since);
                let is_late = unverified.forward.is_none() && waited_ms >= WARN_AFTER_MS;
                if is_late && !std::mem::replace(&mut unverified.is_logged, true) {
                    tracing::warn!(
                        circuit_key = %key, payment_hash = %unverified.hash,
                        "LND has not confirmed that an intercepted HTLC is pending; holding it until LND lists its channel"
                    );
                }
                return;
            }
        };
        let Some(outcome) = ended else { return self.confirm_pending(htlc, state, now) };
        let Some(unverified) = stream.unverified.remove(&htlc) else { return };
        tracing::warn!(
            circuit_key = %key, payment_hash = %unverified.hash, outcome = outcome_text(outcome),
            "LND replayed an HTLC that is no longer pending; it is neither counted towards a payment nor forwarded"
        );
        if let Some(request) = unverified.forward {
            stream.stale_forwards.insert(htlc, request);
        } else if let Some(entry) = stream.outstanding.get_mut(&htlc) {
            (entry.is_gone, entry.stage, entry.retry_at) = (true, HtlcStage::Waiting, 0);
            entry.proposal = None;
            self.ended_before(htlc, outcome, state);
            self.advance(htlc, state, now);
        }
    }

    /// Decides whether to respond now to an HTLC that LND replayed although it is already resolved.
    pub(super) fn stale_action(&self, htlc: HtlcId, request: &HtlcRequest, state: &State) -> StaleHtlcAction {
        let height = state.nodes().height_for(&self.config.node).unwrap_or(0);
        let deadline = u32::try_from(request.auto_fail_height).unwrap_or(0);
        let busy = self.stream.as_ref().and_then(|stream| stream.numbers.is_busy(htlc.chan_id));
        if height.saturating_add(DEADLINE_SLACK_BLOCKS) >= deadline {
            StaleHtlcAction::Forget
        } else if busy == Some(false) || planted(Mutant::BuriesAtOnce) {
            StaleHtlcAction::Respond
        } else {
            StaleHtlcAction::Wait
        }
    }

    /// Fails each replayed, already resolved forward once that is safe, or drops it if it must not get a response.
    pub(super) fn fail_stale_forwards(&mut self, state: &State) {
        let stale_forwards = self.stream.iter().flat_map(|stream| &stream.stale_forwards);
        let due: Vec<_> =
            stale_forwards.map(|(htlc, request)| (*htlc, self.stale_action(*htlc, request, state))).collect();
        for (htlc, stale_action) in
            due.into_iter().filter(|(_, stale_action)| *stale_action != StaleHtlcAction::Wait)
        {
            let request = self.stream.as_mut().and_then(|stream| stream.stale_forwards.remove(&htlc));
            if let Some(request) = request.filter(|_| stale_action == StaleHtlcAction::Respond) {
                let (action, at) = (ResponseAction::FailStale, state.applied());
                let answer = HtlcResponse { htlc, request, action, waited_ms: 0, at, span: Span::none() };
                self.outputs.push_back(LinkOutput::Send(answer));
            }
        }
    }

    /// Sends a guarded resume for each forward that LND has not confirmed in time.
    pub(super) fn resume_overdue_forwards(&mut self, state: &State, now: MonotonicMs) {
        let Some(stream) = &self.stream else { return };
        let overdue = stream.unverified.iter().filter(|(_, unverified)| {
            unverified.forward.is_some() && now.saturating_sub(unverified.since) >= FORWARD_TIMEOUT_MS
        });
        for htlc in overdue.map(|(htlc, _)| *htlc).collect::<Vec<_>>() {
            tracing::warn!(
                circuit_key = %self.key(htlc),
                "LND did not confirm within 10 s that a forwarded HTLC is pending, so it may be failed back; check that \
                 `lncli listchannels` responds"
            );
            self.confirm_pending(htlc, state, now);
        }
    }

    /// Returns whether LND has certainly never delivered this HTLC before, on any interceptor stream. `is_first` is
    /// whether this is its first delivery on the current stream.
    pub(super) fn is_new(&self, htlc: HtlcId, is_first: bool) -> bool {
        is_first && self.stream.as_ref().is_some_and(|stream| stream.numbers.came_meanwhile(htlc))
    }

    /// Chooses between a plain and a guarded resume for a forward.
    pub(super) fn resume_action(&self, htlc: HtlcId, is_first: bool) -> ResponseAction {
        if self.is_new(htlc, is_first) || planted(Mutant::LinkResumesReplay) {
            ResponseAction::Resume
        } else {
            ResponseAction::GuardedResume
        }
    }

    pub(super) fn resume(&mut self, htlc: HtlcId, is_first: bool, request: Arc<HtlcRequest>, state: &State) {
        precondition!(!self.is_unverified(htlc), "{htlc:?} may be a replay of a resolved HTLC");
        let (action, at) = (self.resume_action(htlc, is_first), state.applied());
        let answer = HtlcResponse { htlc, request, action, waited_ms: 0, at, span: Span::none() };
        self.outputs.push_back(LinkOutput::Send(answer));
    }
}

pub(super) type UnverifiedHtlcs = BTreeMap<HtlcId, UnverifiedHtlc>;
/// Forwarded HTLCs that LND replayed although they are already resolved, and that have no response yet.
pub(super) type StaleForwards = BTreeMap<HtlcId, Arc<HtlcRequest>>;

fn outcome_text(outcome: FinalOutcome) -> &'static str {
    match outcome {
        FinalOutcome::Settled => "settled",
        FinalOutcome::Failed => "failed",
        FinalOutcome::FailedByLnd => "failed by LND",
        FinalOutcome::Unconfirmed => "unconfirmed",
    }
}
