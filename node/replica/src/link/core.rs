//! The HTLC logic of a link: pure and synchronous, without clocks, tasks or network access.
//!
//! Each replica has one [`LinkCore`] per front node. The core receives events (LND delivered an HTLC, an entry was
//! applied, a proposal completed, time passed) together with the applied state, and queues [`LinkOutput`]s.
//! *Our* HTLCs are those for the virtual node; all others are *forwards*.
//!
//! Tests cover each of these rules, and `invariants` asserts those that one link can see:
//!
//! * Each delivery on a stream gets at most one response. A circuit key that is not outstanding on the stream gets
//!   none.
//! * A recorded decision takes precedence. An HTLC with a known circuit key is never validated again.
//! * None of our HTLCs gets a response before the read barrier passes, except for SETTLEs on a degraded stream.
//! * An HTLC is failed without a decision in the Raft log only if there is a quorum, its circuit key has been absent
//!   from the state since this session started, and it was never proposed from this stream.
//! * If the cause of such a failure can pass, the Raft log first records that the HTLC is refused.
//! * On-chain HTLCs are settled or get no response.
//! * An HTLC that is no longer pending is neither proposed nor resumed, even if LND replays it.
//! * Forwards are resumed without waiting for a quorum, session or barrier. On-chain forwards get no response.
//! * A forward that may be a replay only gets a guarded resume.
//! * A stream is opened before the Raft log records its session. Until then, our HTLCs only get recorded decisions.
//! * After a process stall, no report or HTLC is proposed until the link has caught up with LND's events.

mod discounts;
mod disk_space;
mod finals;
mod hold_support;
mod htlc_proposals;
mod intercepted;
mod invariants;
mod output;
mod refusals;
mod rescue;
mod screening;
mod session;
mod stall;
mod stream;
#[cfg(test)]
mod tests;
mod undelivered;
mod verification;

use finals::ResolutionQueue;
use mux_raft::consensus::{Committed, ProposeError};
use mux_raft::machine::command::ChainTip;
use mux_raft::machine::{Command, RequestId, State};
use mux_raft::types::{BlockHeight, CircuitKey, NodePubkey, ReplicaId, SessionId};
use muxd_front_node::{BackendProperties, NodeKind};
pub(crate) use muxd_lightning::htlc::HtlcId;
use muxd_lightning::screen::HtlcScreener;
pub(crate) use output::{HtlcResponse, LinkOutput, ResponseAction};
pub(crate) use rescue::EndangeredHtlc;
use rescue::RescueState;
pub(crate) use screening::ScreenResult;
use stall::ProcessStallDetector;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use stream::StreamState;
use tracing::Span;
pub(crate) use verification::{HtlcStatus, LookupResult};

/// Milliseconds of a monotonic clock. Only differences are meaningful.
pub(crate) type MonotonicMs = u64;

/// Delay before retrying a proposal that failed or whose outcome is unknown.
const RETRY_MS: MonotonicMs = 50;

/// Delay before retrying after a rejection that may be temporary.
const REJECTED_RETRY_MS: MonotonicMs = 250;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CoreConfig {
    pub(crate) me: ReplicaId,
    pub(crate) node: NodePubkey,
    pub(crate) report_interval_ms: MonotonicMs,
    /// Number of blocks before `incoming_expiry - 16` at which a decided HTLC raises the alarm (16 is LND's own
    /// broadcast delta).
    pub(crate) rescue_margin: Option<BlockHeight>,
    /// Whether to force-close the HTLC's channel when the alarm is raised.
    pub(crate) force_close: bool,
}

/// The state machine of one link. The module documentation lists its invariants.
pub(crate) struct LinkCore {
    config: CoreConfig,
    /// The implementation of the node on the latest connection.
    pub(crate) backend: BackendProperties,
    /// Whether the node's release carries hold invoices. `None` until it has answered `GetInfo`.
    pub(crate) carries_holds: Option<bool>,
    screener: Arc<dyn HtlcScreener>,
    stream: Option<StreamState>,
    quorum: bool,
    proposals: BTreeMap<u64, PendingProposal>,
    next_id: u64,
    finals: ResolutionQueue,
    rescue: RescueState,
    stall: ProcessStallDetector,
    tip: Option<ChainTip>,
    active_channels: Option<BTreeSet<u64>>,
    channels_at: MonotonicMs,
    reported_at: MonotonicMs,
    report_due: bool,
    report_retry_at: MonotonicMs,
    down_retry_at: MonotonicMs,
    outputs: VecDeque<LinkOutput>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamMode {
    /// The Raft log assigns the link to this replica.
    Assigned,
    /// This replica took the stream from a failed owner, and must claim the link in the Raft log.
    Takeover,
    /// There is no quorum, so only responses that are safe without one are allowed.
    Degraded,
    /// The front node has not passed the preflight checks yet, so HTLCs for the virtual node wait and others are
    /// resumed.
    Unchecked,
}

#[derive(Debug)]
enum PendingProposal {
    LinkUp { stream: u64 },
    LinkDown,
    Report { stream: u64 },
    Htlcs { stream: u64, htlcs: Vec<HtlcId> },
    Finals { htlcs: Vec<HtlcId>, is_all_settled: bool },
}

impl LinkCore {
    pub(crate) fn new(config: CoreConfig, screener: Arc<dyn HtlcScreener>) -> Self {
        Self {
            config,
            backend: NodeKind::default().properties(),
            carries_holds: None,
            screener,
            stream: None,
            quorum: false,
            proposals: BTreeMap::new(),
            next_id: 1,
            finals: ResolutionQueue::default(),
            rescue: RescueState::default(),
            stall: ProcessStallDetector::default(),
            tip: None,
            active_channels: None,
            channels_at: 0,
            reported_at: 0,
            report_due: false,
            report_retry_at: 0,
            down_retry_at: 0,
            outputs: VecDeque::new(),
        }
    }

    /// Returns the next output. The caller takes all of them after each event, so `None` marks the end of a step.
    pub(crate) fn next_output(&mut self) -> Option<LinkOutput> {
        let unverified = self.stream.as_ref().map_or(0, |stream| stream.unverified.len());
        if self.outputs.is_empty() && mux_raft::invariants::are_due(self.held().saturating_add(unverified)) {
            self.check_invariants();
        }
        self.outputs.pop_front()
    }

    /// Handles a newly held stream. `id` identifies the stream in the Raft log. For an unchecked stream, the caller
    /// calls this again after the node passes the preflight checks.
    pub(crate) fn stream_opened(&mut self, id: RequestId, how: StreamMode, state: &State, now: MonotonicMs) {
        let number = self.fresh_id();
        self.stall.stream_changed();
        let unchecked = self.stream.take().filter(|stream| stream.unchecked);
        let mut stream = unchecked.unwrap_or_else(|| StreamState::new(number, id, self.backend.order, now));
        (stream.degraded, stream.unchecked) = (how == StreamMode::Degraded, how == StreamMode::Unchecked);
        let front = state.cluster.front_node(&self.config.node);
        stream.claims = front.filter(|_| how == StreamMode::Takeover).map(|front| front.last_session);
        self.stream = Some(stream);
        self.state_changed(state, now);
        self.pump(state, now);
    }

    /// Handles the end of the stream. LND replays the outstanding HTLCs on the next stream.
    pub(crate) fn stream_closed(&mut self, state: &State, now: MonotonicMs) {
        self.stream = None;
        self.stall.stream_changed();
        self.finals.stream_ended();
        self.down_retry_at = now;
        self.pump(state, now);
    }

    /// Handles an applied Raft entry. Also sends the link report early if it is nearly due. This aligns the reports of
    /// all links, so that an idle cluster wakes up once per second instead of once per second per front node.
    pub(crate) fn applied(&mut self, state: &State, now: MonotonicMs) {
        let soon = self.config.report_interval_ms.saturating_mul(3) / 4;
        self.report_due |= now.saturating_sub(self.reported_at) >= soon;
        self.state_changed(state, now);
    }

    /// Re-evaluates the session and all outstanding HTLCs. Call it whenever the applied state may have changed.
    pub(crate) fn state_changed(&mut self, state: &State, now: MonotonicMs) {
        self.watch_session(state);
        self.advance_all(state, now);
        self.pump(state, now);
    }

    /// Records whether this replica is in contact with a quorum.
    pub(crate) fn quorum(&mut self, quorum: bool, state: &State, now: MonotonicMs) {
        let regained = quorum && !self.quorum;
        self.quorum = quorum;
        if regained {
            self.advance_all(state, now);
        }
        self.pump(state, now);
    }

    /// Handles a new leader or term. Proposals in flight may be lost, and the session must be confirmed again.
    pub(crate) fn leader_changed(&mut self, state: &State, now: MonotonicMs) {
        let forgotten = std::mem::take(&mut self.proposals);
        for (id, pending) in forgotten {
            self.proposal_lost(id, pending, true, now);
        }
        // Send a link report immediately: the cluster settles only through links that have reported in the current
        // term.
        (self.report_due, self.report_retry_at) = (true, now);
        self.pump(state, now);
    }

    /// Handles the result of the read barrier that was requested for `stream`.
    pub(crate) fn barrier(&mut self, stream: u64, passed: bool, state: &State, now: MonotonicMs) {
        let Some(current) = self.stream.as_mut().filter(|current| current.number == stream) else { return };
        current.barrier_done(passed, now);
        if passed {
            self.advance_all(state, now);
        }
        self.pump(state, now);
    }

    pub(crate) fn proposed(
        &mut self,
        id: u64,
        result: Result<Committed, ProposeError>,
        state: &State,
        now: MonotonicMs,
    ) {
        let Some(pending) = self.proposals.remove(&id) else { return };
        match result {
            Ok(committed) => self.proposal_done(id, pending, committed, state, now),
            Err(error) => self.proposal_lost(id, pending, matches!(error, ProposeError::Unknown(_)), now),
        }
        self.watch_session(state);
        self.pump(state, now);
    }

    /// Records the node's freshly confirmed chain tip. `None` means that the node has not confirmed it recently.
    pub(crate) fn tip(&mut self, tip: Option<ChainTip>, state: &State, now: MonotonicMs) {
        self.report_due |= tip.is_some() && tip != self.tip;
        self.tip = tip;
        self.pump(state, now);
    }

    /// Records the active channels. The set contains all ids of each channel, including aliases.
    pub(crate) fn channels(&mut self, active: BTreeSet<u64>, state: &State, now: MonotonicMs) {
        self.set_channels(active, now);
        self.pump(state, now);
    }

    fn set_channels(&mut self, active: BTreeSet<u64>, now: MonotonicMs) {
        self.report_due |= self.active_channels.as_ref() != Some(&active);
        (self.active_channels, self.channels_at) = (Some(active), now);
    }

    /// Returns whether the stream was taken from a failed owner, and the claim is neither accepted nor rejected yet.
    pub(crate) fn has_claim(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.claims.is_some())
    }

    /// Returns whether this replica may claim the link: it holds the stream of a node that passed the preflight checks,
    /// and has neither a session nor a pending claim. A degraded stream also needs a quorum, because the owner is
    /// unknown without one.
    pub(crate) fn may_claim(&self) -> bool {
        let is_known = |stream: &StreamState| !stream.unchecked && (self.quorum || !stream.degraded);
        let unclaimed = |stream: &StreamState| stream.up.is_none() && stream.claims.is_none();
        self.stream.as_ref().is_some_and(|stream| unclaimed(stream) && is_known(stream))
    }

    /// Claims the link in the Raft log, in place of an owner that is down.
    pub(crate) fn claim(&mut self, state: &State, now: MonotonicMs) {
        let last = state.cluster.front_node(&self.config.node).map(|front| front.last_session);
        if let Some(stream) = &mut self.stream {
            stream.claims = last;
        }
        self.pump(state, now);
    }

    pub(crate) fn tick(&mut self, state: &State, now: MonotonicMs) {
        self.resume_overdue_forwards(state, now);
        self.state_changed(state, now);
        self.check_rescue(state, now);
    }

    /// Returns the stream's active session, if any.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.stream.as_ref().and_then(|stream| stream.up).map(|up| up.session)
    }

    /// Returns the number of HTLCs for the virtual node that await a response on the interceptor stream.
    pub(crate) fn held(&self) -> usize {
        self.stream.as_ref().map_or(0, |stream| stream.outstanding.len())
    }

    /// Returns the earliest expiry among those HTLCs.
    pub(crate) fn earliest_expiry(&self) -> Option<mux_raft::types::BlockHeight> {
        self.stream.as_ref()?.outstanding.values().map(|htlc| htlc.request.incoming_expiry).min()
    }

    /// Queues the Raft proposals and LND queries that are due. Event handlers call this as their last step.
    fn pump(&mut self, state: &State, now: MonotonicMs) {
        self.detect_stall(state, now);
        self.pump_verification(now);
        self.pump_finals(now);
        self.pump_session(state, now);
        self.pump_htlcs(state, now);
    }

    fn propose(&mut self, pending: PendingProposal, command: Command) {
        let id = self.fresh_id();
        self.propose_as(id, Vec::new(), pending, command);
    }

    fn propose_as(&mut self, id: u64, spans: Vec<Span>, pending: PendingProposal, command: Command) {
        self.proposals.insert(id, pending);
        self.outputs.push_back(LinkOutput::Propose { id, spans, command });
    }

    fn proposal_done(
        &mut self,
        id: u64,
        pending: PendingProposal,
        committed: Committed,
        state: &State,
        now: MonotonicMs,
    ) {
        match pending {
            PendingProposal::LinkUp { stream } => self.link_up_done(stream, committed, state, now),
            PendingProposal::Report { stream } => self.report_done(stream, &committed.reply),
            PendingProposal::LinkDown => {}
            PendingProposal::Htlcs { stream, htlcs } => {
                self.htlcs_committed(id, stream, &htlcs, &committed.reply, state, now);
            }
            PendingProposal::Finals { htlcs, .. } => self.finals.done(&htlcs, &committed.reply, now),
        }
    }

    /// Schedules the retry of a failed proposal. `maybe` means that the outcome is unknown, so the entry may still
    /// commit.
    fn proposal_lost(&mut self, id: u64, pending: PendingProposal, maybe: bool, now: MonotonicMs) {
        let retry_at = now.saturating_add(RETRY_MS);
        match pending {
            PendingProposal::LinkUp { stream } => {
                if let Some(current) = self.stream.as_mut().filter(|current| current.number == stream) {
                    current.link_up_retry_at = retry_at;
                }
            }
            PendingProposal::LinkDown => self.down_retry_at = retry_at,
            PendingProposal::Report { .. } => self.report_retry_at = retry_at,
            PendingProposal::Htlcs { stream, htlcs } => {
                self.requeue_htlcs(id, stream, &htlcs, maybe, retry_at)
            }
            PendingProposal::Finals { htlcs, .. } => self.finals.lost(&htlcs, retry_at),
        }
    }

    fn fresh_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id = self.next_id.wrapping_add(1);
        id
    }

    fn key(&self, htlc: HtlcId) -> CircuitKey {
        CircuitKey { node: self.config.node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id }
    }
}
