//! Fails new payments back while the cluster has no disk space for them, without an entry in the Raft log.

use super::offers::{TEMPORARY_AFTER_MS, is_lost_log_over};
use super::stream::{OfferStage, OutstandingHtlc};
use super::{HtlcId, LinkCore, MonotonicMs, ResponseAction};
use mux_raft::machine::State;
use mux_raft::machine::model::FailReason;

fn is_refused(offer: &OutstandingHtlc, state: &State) -> bool {
    offer.proposal.as_ref().is_some_and(|proposal| state.disk_refusal_of_htlc(proposal).is_some())
}

impl LinkCore {
    /// Queues a validated HTLC for the Raft log, unless it begins a payment that the cluster refuses.
    pub(super) fn admit(&mut self, htlc: HtlcId, state: &State) {
        let Some(offer) = self.stream.as_ref().and_then(|stream| stream.offers.get(&htlc)) else { return };
        // Only the Raft log may decide an HTLC that this cluster, or the one before a restore, may have accepted.
        let is_refused = is_refused(offer, state)
            && !offer.on_chain
            && !offer.proposed
            && (self.is_new(htlc, offer.is_first) || is_lost_log_over(state));
        let Some(stream) = &mut self.stream else { return };
        match stream.offers.get_mut(&htlc) {
            Some(offer) if is_refused => offer.stage = OfferStage::NoSpace,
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
        let Some(offer) = stream.offers.get(&htlc) else { return };
        if !is_refused(offer, state) {
            stream.enqueue(htlc);
        } else if may_fail && now.saturating_sub(offer.since) >= TEMPORARY_AFTER_MS {
            tracing::warn!(circuit_key = %key, payment_hash = %offer.hash, "failing an HTLC back: disk space is low");
            self.answer(htlc, ResponseAction::Fail(FailReason::MppTimeout), state, now);
        }
    }
}
