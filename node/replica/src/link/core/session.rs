//! Manages the link's session: proposes `LinkUp`, `LinkReport` and `LinkDown`, and detects the loss of the session.

use super::htlc_proposals::HTLCS_IN_FLIGHT_MAX;
use super::stream::{ActiveSession, HtlcStage};
use super::{HtlcId, LinkCore, LinkOutput, MonotonicMs, PendingProposal, REJECTED_RETRY_MS};
use mux_raft::consensus::Committed;
use mux_raft::machine::command::CommandExtension;
use mux_raft::machine::model::{FrontNode, HEIGHT_FRESH_MS};
use mux_raft::machine::{Command, Rejection, Reply, State};
use mux_raft::types::LogTimeMs;
use std::collections::BTreeSet;

/// Maximum age of the chain tip in the Raft log at which HTLCs may be proposed without a new link report. It is well
/// below [`HEIGHT_FRESH_MS`], the age that the settlement preconditions allow.
const RECORDED_TIP_FRESH_MS: LogTimeMs = HEIGHT_FRESH_MS / 2;

impl LinkCore {
    /// Drops the stream's session if it is no longer the current one in the applied state. The stream's HTLCs then
    /// cannot meet the settlement preconditions until they are proposed in a new session.
    pub(super) fn watch_session(&mut self, state: &State) {
        let me = self.config.me;
        let Some(stream) = &mut self.stream else { return };
        let Some(up) = stream.up else { return };
        if state.applied().index < up.index {
            return;
        }
        let session = state.cluster.front_node(&self.config.node).and_then(|front| front.session.as_ref());
        match session {
            Some(session) if session.id == up.session && session.owner == me => {
                self.report_due |= session.confirmed_term < state.applied().term;
            }
            Some(_) | None => {
                stream.up = None;
                stream.rename();
            }
        }
    }

    pub(super) fn pump_session(&mut self, state: &State, now: MonotonicMs) {
        let front = state.cluster.front_node(&self.config.node);
        if self.stream.as_ref().is_none_or(|stream| stream.unchecked) {
            self.pump_link_down(front, now);
            return;
        }
        self.pump_barrier(now);
        self.pump_link_up(front, now);
        self.pump_report(state, now);
    }

    fn pump_barrier(&mut self, now: MonotonicMs) {
        let Some(stream) = &mut self.stream else { return };
        if self.quorum && !stream.barrier_passed && !stream.barrier_asked && now >= stream.barrier_retry_at {
            stream.barrier_asked = true;
            self.outputs.push_back(LinkOutput::Barrier { stream: stream.number });
        }
    }

    fn pump_link_up(&mut self, front: Option<&FrontNode>, now: MonotonicMs) {
        let Some(stream) = &self.stream else { return };
        let assigned = front.is_some_and(|front| front.assigned == Some(self.config.me));
        let claims = stream.claims.filter(|_| !assigned);
        let may = assigned || claims.is_some();
        if !may || !self.quorum || stream.up.is_some() || now < stream.link_up_retry_at {
            return;
        }
        let number = stream.number;
        let pending = |pending: &PendingProposal| matches!(pending, PendingProposal::LinkUp { stream } if *stream == number);
        if self.proposals.values().any(pending) {
            return;
        }
        let (node, replica, stream) = (self.config.node, self.config.me, stream.id);
        let command = match claims {
            Some(replaces) => Command::ClaimLink { node, replica, stream, replaces },
            None => Command::LinkUp { node, replica, stream },
        };
        self.propose(PendingProposal::LinkUp { stream: number }, command);
    }

    pub(super) fn link_up_done(
        &mut self,
        number: u64,
        committed: Committed,
        state: &State,
        now: MonotonicMs,
    ) {
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        let Reply::Session(session) = committed.reply else {
            // Rejected: the stream id belonged to an earlier session, or another replica has held the stream since.
            // Retry with a new id. If that other replica is also down, the supervisor makes a new claim.
            stream.rename();
            stream.claims = None;
            stream.link_up_retry_at = now.saturating_add(REJECTED_RETRY_MS);
            return;
        };
        stream.up = Some(ActiveSession { session, index: committed.at.index, reported: false });
        stream.claims = None;
        // This replica has applied the entry, and thus every earlier one, so no separate barrier is needed.
        stream.barrier_passed = true;
        stream.degraded = false;
        self.report_due = true;
        self.propose_again();
        self.advance_all(state, now);
    }

    /// Proposes the outstanding HTLCs to the Raft log again. An HTLC from an earlier session counts towards its payment
    /// only after it is recorded in the current session.
    fn propose_again(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        let mut again = Vec::new();
        for (htlc, entry) in &mut stream.outstanding {
            match entry.stage {
                HtlcStage::Held | HtlcStage::Proposed(_) if !entry.is_gone && entry.proposal.is_some() => {
                    again.push(*htlc);
                }
                // There is no earlier proposal to repeat, so process the HTLC from the start.
                HtlcStage::Held => entry.stage = HtlcStage::Waiting,
                _ => {}
            }
        }
        again.into_iter().for_each(|htlc| stream.enqueue(htlc));
    }

    fn pump_report(&mut self, state: &State, now: MonotonicMs) {
        let Some(stream) = &self.stream else { return };
        let Some(up) = stream.up else { return };
        let due = self.report_due
            || now.saturating_sub(self.reported_at) >= self.config.report_interval_ms
            || self.has_channel_to_report(state);
        let number = stream.number;
        let pending = |pending: &PendingProposal| matches!(pending, PendingProposal::Report { stream } if *stream == number);
        if now < self.report_retry_at {
            return;
        }
        if !due || !self.quorum || !self.stall.is_over() || self.proposals.values().any(pending) {
            return;
        }
        // A link report can make the cluster decide to settle, especially the first one in a term or after a long gap.
        // HTLCs that LND has failed in the meantime must therefore be recorded first.
        if self.has_unrecorded_resolutions(state) {
            return;
        }
        self.report_due = false;
        self.reported_at = now;
        let command = Command::LinkReport {
            node: self.config.node,
            session: up.session,
            tip: self.tip,
            inactive_channels: self.inactive_channels(state),
        };
        let mut extension = CommandExtension::default();
        (extension.refusals, extension.carries_holds) = (self.due_refusals(), self.hold_support_due(state));
        let command = command.with_extension(extension);
        self.propose(PendingProposal::Report { stream: number }, command);
    }

    /// Returns the channels that have HTLCs and are not known to be active. No channel is active until LND has listed
    /// them.
    fn inactive_channels(&self, state: &State) -> Vec<u64> {
        let recorded = state
            .receiving
            .unresolved_htlcs(&self.config.node)
            .filter(|htlc| !htlc.gone)
            .map(|htlc| htlc.key.chan_id);
        let outstanding =
            self.stream.iter().flat_map(|stream| stream.outstanding.keys()).map(|htlc| htlc.chan_id);
        let channels: BTreeSet<u64> = recorded.chain(outstanding).collect();
        let is_active = |channel: &u64| self.active_channels.as_ref().is_some_and(|a| a.contains(channel));
        channels.into_iter().filter(|channel| !is_active(channel)).collect()
    }

    /// Returns the inactive channels that the Raft log records for this stream's session.
    pub(super) fn reported_inactive<'s>(&self, state: &'s State) -> Option<&'s BTreeSet<u64>> {
        let up = self.stream.as_ref().and_then(|stream| stream.up)?;
        let session = state.cluster.front_node(&self.config.node).and_then(|front| front.session.as_ref())?;
        (session.id == up.session).then_some(&session.inactive_channels)
    }

    /// Returns whether an HTLC that waits to be proposed is on an inactive channel that no link report has listed yet.
    fn has_channel_to_report(&self, state: &State) -> bool {
        let Some(stream) = &self.stream else { return false };
        let (active, reported) = (self.active_channels.as_ref(), self.reported_inactive(state));
        let is_queued =
            |htlc: &&HtlcId| stream.outstanding.get(htlc).is_some_and(|o| o.stage == HtlcStage::Queued);
        let mut next = stream.queue.iter().take(HTLCS_IN_FLIGHT_MAX).filter(is_queued);
        next.any(|htlc| !is_channel_known(active, reported, htlc.chan_id))
    }

    /// Returns whether HTLCs may be proposed. The session must be applied, and its first link report (chain tip and
    /// inactive channels) must be committed. The report is not awaited if it would change nothing in the state, because
    /// waiting would delay a takeover by one commit.
    pub(super) fn may_propose_htlcs(&self, state: &State) -> bool {
        let up = self.stream.as_ref().and_then(|stream| stream.up);
        let Some(up) = up.filter(|up| state.applied().index >= up.index) else { return false };
        self.stall.is_over() && (up.reported || self.report_is_redundant(state))
    }

    fn report_is_redundant(&self, state: &State) -> bool {
        let recorded = state.cluster.front_node(&self.config.node).and_then(|front| front.tip);
        let (Some(tip), Some(recorded)) = (self.tip, recorded) else { return false };
        let age_ms = state.time_ms().saturating_sub(recorded.confirmed_at_ms);
        let same = (recorded.height, recorded.hash, recorded.synced) == (tip.height, tip.hash, tip.synced);
        // The Raft log lists no inactive channels for a new session, so any inactive channel needs a link report first.
        same && age_ms < RECORDED_TIP_FRESH_MS && self.inactive_channels(state).is_empty()
    }

    pub(super) fn report_done(&mut self, number: u64, reply: &Reply) {
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        match reply {
            Reply::Rejected(Rejection::StaleSession | Rejection::NotAssigned) => {
                if stream.up.take().is_some() {
                    stream.rename();
                }
            }
            Reply::Rejected(rejection) => {
                tracing::warn!(front_node = %self.config.node.short(), %rejection, "the state machine rejected a link report");
            }
            _ => stream.up.iter_mut().for_each(|up| up.reported = true),
        }
    }

    /// Ends this replica's session in the Raft log unless a stream is open to a node that passed the preflight checks.
    /// This also cleans up after a restart, and after a `LinkUp` with an unknown outcome.
    fn pump_link_down(&mut self, front: Option<&FrontNode>, now: MonotonicMs) {
        let session = front.and_then(|front| front.session.as_ref());
        let Some(session) = session.filter(|session| session.owner == self.config.me) else { return };
        let pending = |pending: &PendingProposal| matches!(pending, PendingProposal::LinkDown);
        if !self.quorum || now < self.down_retry_at || self.proposals.values().any(pending) {
            return;
        }
        self.down_retry_at = now.saturating_add(REJECTED_RETRY_MS);
        let command = Command::LinkDown { node: self.config.node, session: session.id };
        self.propose(PendingProposal::LinkDown, command);
    }
}

/// Returns whether the channel is active, or recorded as inactive in the Raft log. Only then may its HTLCs be proposed.
pub(super) fn is_channel_known(
    active: Option<&BTreeSet<u64>>,
    reported_inactive: Option<&BTreeSet<u64>>,
    chan_id: u64,
) -> bool {
    active.is_some_and(|active| active.contains(&chan_id))
        || reported_inactive.is_some_and(|inactive| inactive.contains(&chan_id))
}
