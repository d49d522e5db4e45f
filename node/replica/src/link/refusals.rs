//! The HTLCs that a link recently failed back, so that an operator can see why a payment attempt was refused. The
//! Raft log does not keep them: most never reach it.

use super::core::{HtlcResponse, ResponseAction};
use mux_raft::machine::model::FailReason;
use mux_raft::types::PaymentHash;
use muxd_lightning::screen::RejectCause;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

const KEPT_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum RefusalCause {
    Decided(FailReason),
    Invalid(RejectCause),
}

#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct RefusedHtlc {
    hash: PaymentHash,
    pub time_ms: u64,
    pub amount_msat: u64,
    pub cause: RefusalCause,
}

/// One link's latest refusals. Clones refer to the same list.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentRefusals(Arc<Mutex<VecDeque<RefusedHtlc>>>);

impl RecentRefusals {
    /// Records the response if it fails an HTLC back to its payer.
    pub(super) fn record(&self, response: &HtlcResponse, now_ms: impl FnOnce() -> u64) {
        let cause = match response.action {
            ResponseAction::Fail(reason) => RefusalCause::Decided(reason),
            ResponseAction::Reject { cause, .. } => RefusalCause::Invalid(cause),
            _ => return,
        };
        let Ok(hash) = PaymentHash::try_from(&response.request.payment_hash[..]) else { return };
        let mut kept = self.0.lock();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        let amount_msat = response.request.outgoing_amount_msat;
        kept.push_back(RefusedHtlc { hash, time_ms: now_ms(), amount_msat, cause });
    }

    pub(super) fn of(&self, hash: &PaymentHash) -> Vec<RefusedHtlc> {
        self.0.lock().iter().filter(|refused| refused.hash == *hash).copied().collect()
    }
}
