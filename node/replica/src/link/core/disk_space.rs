//! Fails new payments back while the cluster has no disk space for them, without proposing them to the Raft log.

use super::intercepted::{TEMPORARY_AFTER_MS, is_lost_log_over};
use super::stream::{HtlcStage, OutstandingHtlc};
use super::{HtlcId, LinkCore, MonotonicMs, ResponseAction};
use mux_raft::machine::State;
use mux_raft::machine::model::FailReason;

fn is_refused(entry: &OutstandingHtlc, state: &State) -> bool {
    entry.proposal.as_ref().is_some_and(|proposal| state.disk_refusal_of_htlc(proposal).is_some())
}

impl LinkCore {
    /// Queues a validated HTLC for the Raft log, unless it begins a payment that the cluster refuses.
    pub(super) fn admit(&mut self, htlc: HtlcId, state: &State) {
        let Some(entry) = self.stream.as_ref().and_then(|stream| stream.outstanding.get(&htlc)) else {
            return;
        };
        // Only the Raft log may decide an HTLC that this cluster, or the one before a restore, may have accepted.
        let is_refused = is_refused(entry, state)
            && !entry.on_chain
            && !entry.proposed
            && (self.is_new(htlc, entry.is_first) || is_lost_log_over(state));
        let Some(stream) = &mut self.stream else { return };
        match stream.outstanding.get_mut(&htlc) {
            Some(entry) if is_refused => entry.stage = HtlcStage::NoSpace,
            _ => stream.enqueue(htlc),
        }
    }

    /// Fails a refused HTLC back after a delay, if `may_fail`. Payers hold `mpp_timeout` against no node, but retry at
    /// once. In the meantime, space can become free, or another link can record a part of the same payment.
    pub(super) fn advance_without_space(
        &mut self,
        htlc: HtlcId,
        may_fail: bool,
        state: &State,
        now: MonotonicMs,
    ) {
        let key = self.key(htlc);
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get(&htlc) else { return };
        let (hash, is_due) = (entry.hash, now.saturating_sub(entry.since) >= TEMPORARY_AFTER_MS);
        if !is_refused(entry, state) {
            stream.enqueue(htlc);
        } else if may_fail && is_due && self.ensure_refused(htlc, state) {
            tracing::warn!(circuit_key = %key, payment_hash = %hash, "failing an HTLC back: disk space is low");
            self.answer(htlc, ResponseAction::Fail(FailReason::MppTimeout), state, now);
        }
    }
}
