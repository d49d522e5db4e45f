//! Proposes the final resolutions of HTLCs, from LND's events and lookups, to the Raft log.

use super::htlc_proposals::recorded_proposal;
use super::{HtlcId, LinkCore, MonotonicMs, PendingProposal, RETRY_MS};
use mux_raft::machine::command::{FINALS_PER_ENTRY_MAX, FinalOutcome, HtlcFinal};
use mux_raft::machine::model::{FinalState, Htlc, Verdict};
use mux_raft::machine::{Command, Reply, State};
use muxd_lightning::htlc::{HtlcEvent, HtlcEventKind, HtlcRequest};
use std::collections::{BTreeMap, BTreeSet};

/// Delay before proposing a resolution again if the replicated state lacks the HTLC's circuit key so far.
const UNKNOWN_RETRY_MS: MonotonicMs = 250;

/// Maximum number of proposals of a resolution whose circuit key is unknown. If the key is recorded later, the periodic
/// lookup of unresolved HTLCs finds its resolution.
const UNKNOWN_TRIES_MAX: u32 = 2_400;

/// Delay before an HTLC's resolution is proposed a second time. This is needed if the HTLC's `OfferHtlcs` proposal had
/// an unknown outcome: it may commit after the first resolution, and add a resolved HTLC to the set.
const REPEAT_AFTER_MS: MonotonicMs = 5_000;

/// The final resolutions that still have to be proposed.
#[derive(Debug, Default)]
pub(super) struct ResolutionQueue {
    due: BTreeMap<HtlcId, QueuedResolution>,
    /// HTLCs whose `OfferHtlcs` proposal has an unknown outcome and may still commit.
    late: BTreeSet<HtlcId>,
}

#[derive(Debug)]
struct QueuedResolution {
    outcome: FinalOutcome,
    not_before: MonotonicMs,
    tries: u32,
    /// Whether the resolution has been committed once and is only being repeated.
    repeat: bool,
    in_flight: bool,
}

/// Ranks outcomes by certainty. A queued outcome is only replaced by a more certain one.
fn rank(outcome: FinalOutcome) -> u8 {
    match outcome {
        FinalOutcome::FailedByLnd => 0,
        FinalOutcome::Unconfirmed => 1,
        FinalOutcome::Failed | FinalOutcome::Settled => 2,
    }
}

impl ResolutionQueue {
    fn add(&mut self, htlc: HtlcId, outcome: FinalOutcome) {
        let due = QueuedResolution { outcome, not_before: 0, tries: 0, repeat: false, in_flight: false };
        match self.due.get_mut(&htlc) {
            Some(known) if rank(known.outcome) >= rank(outcome) => {}
            Some(known) => *known = due,
            None => {
                self.due.insert(htlc, due);
            }
        }
    }

    pub(super) fn in_flight(&self) -> impl Iterator<Item = &HtlcId> {
        self.due.iter().filter(|(_, due)| due.in_flight).map(|(htlc, _)| htlc)
    }

    /// Records that the `OfferHtlcs` proposal for these HTLCs has an unknown outcome.
    pub(super) fn may_commit_late(&mut self, htlcs: &[HtlcId]) {
        self.late.extend(htlcs);
    }

    /// Forgets the `OfferHtlcs` proposals with an unknown outcome, which have no effect in the next session.
    pub(super) fn stream_ended(&mut self) {
        self.late.clear();
    }

    pub(super) fn done(&mut self, htlcs: &[HtlcId], reply: &Reply, now: MonotonicMs) {
        let unknown: BTreeSet<HtlcId> = match reply {
            Reply::UnknownHtlcs(unknown) => {
                unknown.iter().map(|&(chan_id, htlc_id)| HtlcId { chan_id, htlc_id }).collect()
            }
            _ => BTreeSet::new(),
        };
        for htlc in htlcs {
            let Some(due) = self.due.get_mut(htlc).filter(|due| due.in_flight) else { continue };
            due.in_flight = false;
            due.tries = due.tries.saturating_add(1);
            if unknown.contains(htlc) && !due.repeat && due.tries < UNKNOWN_TRIES_MAX {
                due.not_before = now.saturating_add(UNKNOWN_RETRY_MS);
            } else if self.late.remove(htlc) {
                due.repeat = true;
                due.not_before = now.saturating_add(REPEAT_AFTER_MS);
            } else {
                self.due.remove(htlc);
            }
        }
    }

    pub(super) fn lost(&mut self, htlcs: &[HtlcId], retry_at: MonotonicMs) {
        for htlc in htlcs {
            if let Some(due) = self.due.get_mut(htlc) {
                due.in_flight = false;
                due.not_before = retry_at;
            }
        }
    }
}

impl LinkCore {
    /// Handles an event from LND's HTLC event stream.
    pub(crate) fn htlc_event(&mut self, event: &HtlcEvent, state: &State, now: MonotonicMs) {
        let htlc = event.id;
        let ends = matches!(event.kind, HtlcEventKind::Final { .. } | HtlcEventKind::ForwardFailed);
        let was_unverified = ends && self.is_unverified(htlc);
        match event.kind {
            // LND also reports "settled on chain" if the peer timed the HTLC out. `lnd_calls::claims` checks which
            // happened.
            HtlcEventKind::Final { settled: true, offchain: false } => self.forget(htlc),
            HtlcEventKind::Final { settled, .. } => {
                let outcome = if settled { FinalOutcome::Settled } else { FinalOutcome::Failed };
                self.final_known(htlc, outcome, state, now);
            }
            HtlcEventKind::ForwardFailed => self.failed_by_lnd(htlc, state, now),
            HtlcEventKind::Other => {}
        }
        if was_unverified {
            // The HTLC is no longer pending, whether it is ours or a forward and whether or not it is in the Raft log.
            // A response would make LND end the stream.
            self.forget(htlc);
        }
    }

    /// Handles a final resolution from an event or a lookup. Resolutions of forwards also arrive here, and are ignored.
    pub(crate) fn final_known(
        &mut self,
        htlc: HtlcId,
        outcome: FinalOutcome,
        state: &State,
        now: MonotonicMs,
    ) {
        if !self.is_unrecorded(htlc, outcome, state) {
            return;
        }
        // LND has resolved the HTLC, so a response would end the stream.
        self.forget(htlc);
        self.finals.add(htlc, outcome);
        self.pump(state, now);
    }

    /// Records in the Raft log that a settled HTLC went on chain at a node that does not deliver it again.
    pub(crate) fn went_on_chain(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let is_unreported = |known: &&Htlc| !known.on_chain && known.verdict == Some(Verdict::Settle);
        if let Some(known) = state.receiving.htlc(&self.key(htlc)).filter(is_unreported) {
            let request = HtlcRequest {
                incoming_amount_msat: known.incoming_amount_msat.0,
                outgoing_amount_msat: known.outgoing_amount_msat.0,
                incoming_expiry: known.incoming_expiry,
                auto_fail_height: i32::try_from(known.incoming_expiry).unwrap_or(i32::MAX),
                ..HtlcRequest::default()
            };
            if let Some(proposal) = recorded_proposal(known, &request, state) {
                self.settled_on_chain(known.key, proposal, state, now);
            }
        }
    }

    /// Queues the resolution of an already resolved HTLC that LND replayed. Skips `Unconfirmed`, which stands for an
    /// on-chain result that `lnd_calls::claims` has yet to verify and report.
    pub(super) fn ended_before(&mut self, htlc: HtlcId, outcome: FinalOutcome, state: &State) {
        if outcome != FinalOutcome::Unconfirmed && self.is_unrecorded(htlc, outcome, state) {
            self.finals.add(htlc, outcome);
        }
    }

    fn is_unrecorded(&self, htlc: HtlcId, outcome: FinalOutcome, state: &State) -> bool {
        let is_recorded = |known: &Htlc| {
            let unconfirmed = known.final_state == FinalState::Unconfirmed;
            known.final_state.is_final() || (unconfirmed && outcome == FinalOutcome::Unconfirmed)
        };
        match state.receiving.htlc(&self.key(htlc)) {
            Some(known) => !is_recorded(known),
            None => self.is_ours(htlc),
        }
    }

    /// Handles LND's report that it failed an HTLC. The failure is proposed to the Raft log only if LND acted on its
    /// own, and not because this link responded with FAIL.
    fn failed_by_lnd(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let known = state.receiving.htlc(&self.key(htlc));
        let on_chain = self
            .stream
            .as_ref()
            .and_then(|stream| stream.outstanding.get(&htlc))
            .is_some_and(|entry| entry.on_chain);
        if on_chain || (known.is_none() && !self.is_ours(htlc)) {
            return;
        }
        self.forget(htlc);
        if known.is_none_or(|known| known.verdict.is_none() && !known.gone) {
            self.finals.add(htlc, FinalOutcome::FailedByLnd);
            self.pump(state, now);
        }
    }

    /// Returns whether this replica has proposed the HTLC to the Raft log from this stream, even if the entry is not
    /// applied.
    fn is_ours(&self, htlc: HtlcId) -> bool {
        self.is_being_proposed(htlc)
            || self
                .stream
                .as_ref()
                .and_then(|stream| stream.outstanding.get(&htlc))
                .is_some_and(|entry| entry.proposed)
    }

    /// Returns whether an undecided HTLC has a resolution that is not in the Raft log yet.
    pub(super) fn has_unrecorded_resolutions(&self, state: &State) -> bool {
        let undecided = |htlc: &HtlcId| {
            state.receiving.htlc(&self.key(*htlc)).is_some_and(|known| known.verdict.is_none() && !known.gone)
        };
        self.finals.due.iter().any(|(htlc, due)| !due.repeat && undecided(htlc))
    }

    pub(super) fn pump_finals(&mut self, now: MonotonicMs) {
        if !self.quorum || self.finals.due.is_empty() {
            return;
        }
        // One proposal is in flight at a time. But the leader may hold one that has only settled HTLCs, and a failure
        // must not wait for that.
        let mut failures_only = false;
        for pending in self.proposals.values() {
            match pending {
                PendingProposal::Finals { is_all_settled: true, .. } => failures_only = true,
                PendingProposal::Finals { .. } => return,
                _ => {}
            }
        }
        // An HTLC's resolution must not reach the Raft log before the `OfferHtlcs` entry that records the HTLC.
        let due: Vec<HtlcId> = self
            .finals
            .due
            .iter()
            .filter(|(_, due)| !failures_only || due.outcome != FinalOutcome::Settled)
            .filter(|(htlc, due)| now >= due.not_before && !self.is_being_proposed(**htlc))
            .map(|(htlc, _)| *htlc)
            .filter(|htlc| !self.is_reporting_on_chain(&self.key(*htlc)))
            .take(FINALS_PER_ENTRY_MAX)
            .collect();
        let mut finals = Vec::with_capacity(due.len());
        for htlc in &due {
            if let Some(due) = self.finals.due.get_mut(htlc) {
                due.in_flight = true;
                due.not_before = now.saturating_add(RETRY_MS);
                finals.push(HtlcFinal { chan_id: htlc.chan_id, htlc_id: htlc.htlc_id, outcome: due.outcome });
            }
        }
        if !finals.is_empty() {
            let is_all_settled = finals.iter().all(|htlc| htlc.outcome == FinalOutcome::Settled);
            let command = Command::HtlcFinals { node: self.config.node, finals };
            self.propose(PendingProposal::Finals { htlcs: due, is_all_settled }, command);
        }
    }
}
