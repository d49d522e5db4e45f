//! What holds for a link between any two events, and for each response to an outstanding HTLC.

use super::htlc_proposals::HTLC_BATCHES_MAX;
use super::stream::{HtlcStage, OutstandingHtlc, StreamState};
use super::{HtlcId, LinkCore, PendingProposal, ResponseAction};
use mux_raft::machine::State;
use mux_raft::machine::model::Verdict;
use std::collections::BTreeSet;

impl LinkCore {
    /// Panics if an invariant is broken.
    pub(super) fn check_invariants(&self) {
        // A rescue reports on-chain HTLCs on its own timer, in proposals that wait for no decision.
        let is_batch = |pending: &&PendingProposal| matches!(pending, PendingProposal::Htlcs { htlcs, .. } if !htlcs.is_empty());
        assert!(
            self.proposals.values().filter(is_batch).count() <= HTLC_BATCHES_MAX,
            "the proposals of HTLCs are bounded"
        );
        for htlc in self.finals.in_flight() {
            let has_it = |pending: &PendingProposal| matches!(pending, PendingProposal::Finals { htlcs, .. } if htlcs.contains(htlc));
            assert!(self.proposals.values().any(has_it), "a resolution in flight has a proposal: {htlc:?}");
        }
        let Some(stream) = &self.stream else { return };
        let may_have_session = stream.barrier_passed && !stream.degraded && !stream.unchecked;
        assert!(stream.up.is_none() || may_have_session, "a session implies the barrier and a quorum");
        assert!(stream.up.is_none() || stream.claims.is_none(), "a link with a session claims no other");
        for (htlc, unverified) in &stream.unverified {
            let is_on_chain = stream.outstanding.get(htlc).map(|entry| entry.on_chain);
            let expected = (!unverified.is_forward()).then_some(false);
            assert_eq!(
                is_on_chain, expected,
                "an unverified HTLC is a forward, or ours and off chain: {htlc:?}"
            );
        }
        let queue: BTreeSet<_> = stream.queue.iter().collect();
        for (htlc, entry) in &stream.outstanding {
            assert!(self.fits_stage(stream, htlc, entry, &queue), "{htlc:?} cannot be {:?}", entry.stage);
        }
    }

    /// Returns whether an HTLC has what its stage needs to go on. Otherwise it would wait until it expires.
    fn fits_stage(
        &self,
        stream: &StreamState,
        htlc: &HtlcId,
        entry: &OutstandingHtlc,
        queue: &BTreeSet<&HtlcId>,
    ) -> bool {
        let is_proposable = entry.proposal.is_some() && !entry.is_gone;
        match entry.stage {
            HtlcStage::NoSpace | HtlcStage::Discounted => is_proposable,
            HtlcStage::Queued => is_proposable && queue.contains(htlc),
            HtlcStage::Proposed(id) => {
                let is_in_flight = matches!(self.proposals.get(&id),
                    Some(PendingProposal::Htlcs { stream: number, htlcs }) if *number == stream.number && htlcs.contains(htlc));
                is_proposable && is_in_flight && entry.proposed && !stream.unverified.contains_key(htlc)
            }
            HtlcStage::Waiting
            | HtlcStage::Screening(_)
            | HtlcStage::Barred
            | HtlcStage::DiscountUnknown
            | HtlcStage::Held
            | HtlcStage::Rejected { .. } => true,
        }
    }

    /// Returns whether the rules at the top of `core.rs` allow this response. Without an outstanding HTLC, none is sent.
    pub(super) fn may_answer(&self, htlc: HtlcId, action: &ResponseAction, state: &State) -> bool {
        let Some(stream) = &self.stream else { return true };
        let Some(entry) = stream.outstanding.get(&htlc) else { return true };
        let recorded = state.receiving.htlc(&self.key(htlc)).map(|known| known.verdict);
        let may_leave = stream.barrier_passed && !entry.on_chain;
        match (action, recorded) {
            // The state lacks an archived HTLC.
            (ResponseAction::Settle { .. }, None | Some(Some(Verdict::Settle))) => {
                stream.barrier_passed || stream.degraded
            }
            (ResponseAction::Fail(_), Some(Some(Verdict::Fail(_)))) => may_leave,
            (ResponseAction::Fail(_) | ResponseAction::Reject { .. }, None) => {
                may_leave && !entry.proposed && self.quorum && stream.up.is_some()
            }
            (ResponseAction::Resume | ResponseAction::GuardedResume, None) => may_leave && !entry.proposed,
            (ResponseAction::FailStale, _) => may_leave && entry.is_gone,
            _ => false,
        }
    }
}
