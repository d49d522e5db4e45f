//! Handles HTLCs that lack a part of the hint's fee, and so depend on their channel's inbound discount.
//!
//! Unlike the other checks, that one can give another result later. If a replay were accepted while LND still has the
//! earlier FAIL, the cluster would count an HTLC that its payer gets back. Below the feature level that records
//! `refusals`, only a first delivery therefore gets the discount, and the payer of a possible replay must retry.

use super::intercepted::is_lost_log_over;
use super::stream::{HtlcStage, OutstandingHtlc};
use super::{HtlcId, LinkCore, MonotonicMs, ResponseAction};
use mux_raft::machine::State;
use mux_raft::machine::model::FailReason;
use mux_raft::types::CircuitKey;

/// Returns whether the HTLC is validated without the hint's fee, so that a changed discount cannot reject it. Either
/// it may have passed that check before, or it is on chain: LND has then dropped the channel's policy, and the state
/// machine accepts the HTLC only for a payment from before a restore.
pub(super) fn is_fee_waived(key: &CircuitKey, entry: &OutstandingHtlc, state: &State) -> bool {
    entry.proposed || entry.has_fee_waiver || entry.on_chain || state.receiving.htlc(key).is_some()
}

impl LinkCore {
    /// Returns whether an HTLC whose discount is too small may be failed back now. If the cluster before a restore may
    /// have accepted it under a larger discount, validates it again without the fee: its other parts may be settled.
    pub(super) fn may_reject_underpaid(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) -> bool {
        let key = self.key(htlc);
        let Some(entry) = self.stream.as_ref().and_then(|stream| stream.outstanding.get(&htlc)) else {
            return false;
        };
        let hash = entry.hash;
        if entry.has_fee_waiver || self.is_new(htlc, entry.is_first) {
            return self.ensure_refused(htlc, state);
        }
        if !state.sets().may_lack_accepted_htlc(&key, hash) {
            return !state.sets().awaits_earlier_htlcs(&key.node, hash) && self.ensure_refused(htlc, state);
        }
        if let Some(entry) = self.stream.as_mut().and_then(|stream| stream.outstanding.get_mut(&htlc)) {
            entry.has_fee_waiver = true;
        }
        self.screen(htlc, state, now);
        false
    }

    /// Takes the next step for an HTLC whose discount covers the missing fee, or could not be read. The caller waits
    /// until LND has confirmed the HTLC, which also shows whether it is new.
    pub(super) fn advance_discounted(
        &mut self,
        htlc: HtlcId,
        may_fail: bool,
        state: &State,
        now: MonotonicMs,
    ) {
        let Some(entry) = self.stream.as_ref().and_then(|stream| stream.outstanding.get(&htlc)) else {
            return;
        };
        let (is_covered, is_new) = (entry.stage == HtlcStage::Discounted, self.is_new(htlc, entry.is_first));
        // The cluster before a restore may have accepted the HTLC, so only the Raft log may fail it.
        let may_be_accepted = !is_new && !is_lost_log_over(state);
        let hash = entry.hash;
        if is_covered {
            self.admit(htlc, state);
        } else if may_be_accepted {
            self.screen(htlc, state, now);
        } else if may_fail && self.ensure_refused(htlc, state) {
            tracing::warn!(
                circuit_key = %self.key(htlc), payment_hash = %hash,
                "failing an HTLC back: cannot confirm its inbound discount, because LND did not return its channel's policy"
            );
            self.answer(htlc, ResponseAction::Fail(FailReason::MppTimeout), state, now);
        }
    }
}
