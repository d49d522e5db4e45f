//! The pure rules of sending: when an attempt has ended, and whether another may follow.

use super::records::failure;
use mux_raft::invariants::precondition;
use mux_raft::machine::sending::{
    Attempt, AttemptRequest, AttemptTag, Failure, FailureReason, Outcome, OutgoingPayment, Success,
};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{NodePubkey, PaymentHash};
use std::time::Duration;

/// How long LND accepts a request's macaroon. LND's clock may be ahead of the replica's by almost this much.
pub(super) const VALID_MS: u64 = 10_000;

/// The longest time for which one attempt sends HTLCs. It bounds the wait for a cutoff.
const TIMEOUT_S_MAX: u16 = 60;

/// The time by which a request's gRPC deadline follows its timeout, so that LND can report the timeout.
const REPORT_MS: u64 = 1_000;

/// How late LND's timers may fire, and how far its clock may jump back, without breaking the cutoff.
const MARGIN_MS: u64 = 10_000;

/// The longest time from the creation of a request to its cutoff.
pub(super) const CUTOFF_MS_MAX: u64 = VALID_MS + TIMEOUT_S_MAX as u64 * 1_000 + REPORT_MS + MARGIN_MS;

/// Creates the request of an attempt that has `left_ms` of the caller's timeout.
pub(super) fn plan(node: NodePubkey, tag: AttemptTag, now_ms: u64, left_ms: u64) -> AttemptRequest {
    let timeout_s = u16::try_from(left_ms.div_ceil(1_000)).unwrap_or(u16::MAX).clamp(1, TIMEOUT_S_MAX);
    let expires_at_ms = now_ms.saturating_add(VALID_MS);
    let fence_ms = expires_at_ms.saturating_add(u64::from(timeout_s) * 1_000 + REPORT_MS + MARGIN_MS);
    AttemptRequest { node, tag, expires_at_ms, timeout_s, fence_ms }
}

/// Returns a request's gRPC deadline. LND starts it before it checks the macaroon, and checks it before each HTLC.
pub(super) fn deadline(request: &AttemptRequest) -> Duration {
    precondition!(!request.only_tracks(), "such a request is never sent");
    Duration::from_secs(request.timeout_s.into()) + Duration::from_millis(REPORT_MS)
}

/// What was known about an attempt's request before LND's record was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestDelivery {
    /// The request may still reach LND.
    Pending,
    /// The request was refused, or never sent.
    Refused(Failure),
    /// LND's clock has passed the request's cutoff.
    CutOff,
}

/// LND's record of a payment hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PaymentRecord {
    /// `None` if the cluster did not send the payment.
    pub(super) tag: Option<AttemptTag>,
    pub(super) status: RecordStatus,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecordStatus {
    InFlight {
        has_htlc: bool,
    },
    Succeeded(Success),
    Failed(Failure),
    /// The record is not one that LND can produce.
    Invalid,
}

/// What a record proves about an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The attempt has ended.
    Ended(Outcome),
    /// An HTLC is in flight.
    Confirmed,
    /// The request may still arrive. Read the record again after the cutoff.
    NeedsCutoff,
    /// The attempt stays open for this reason.
    Unclear(&'static str),
}

/// Decides what LND's record, or its absence, proves. `is_seen` says that LND once had a record with the tag, and
/// `is_of_payment` that the record is of any attempt of this payment.
pub(super) fn judge(
    hash: &PaymentHash,
    tag: AttemptTag,
    is_seen: bool,
    is_of_payment: bool,
    fate: &RequestDelivery,
    record: Option<PaymentRecord>,
) -> Verdict {
    let is_own = record.as_ref().is_some_and(|record| record.tag == Some(tag));
    match record.map(|record| record.status) {
        Some(RecordStatus::Succeeded(success)) if success.preimage.payment_hash() == *hash => {
            Verdict::Ended(Outcome::Succeeded(Success { is_foreign: !is_of_payment, ..success }))
        }
        Some(RecordStatus::Succeeded(_) | RecordStatus::Invalid) => {
            Verdict::Unclear("LND's record is invalid")
        }
        Some(RecordStatus::InFlight { has_htlc: true }) => Verdict::Confirmed,
        Some(RecordStatus::InFlight { has_htlc: false }) => {
            Verdict::Unclear("LND has neither sent an HTLC nor failed the payment; restarting LND ends it")
        }
        // The attempt's only request is used up.
        Some(RecordStatus::Failed(failure)) if is_own || planted(Mutant::SendBelievesOldFailure) => {
            Verdict::Ended(Outcome::Failed(failure))
        }
        // LND also deletes payments that succeeded, if it is told to.
        Some(RecordStatus::Failed(_)) | None if is_seen => {
            Verdict::Unclear("LND's record of the payment was deleted or replaced")
        }
        Some(RecordStatus::Failed(_)) | None => match fate {
            RequestDelivery::Refused(why) => Verdict::Ended(Outcome::Failed(why.clone())),
            RequestDelivery::Pending if !planted(Mutant::SendSkipsFence) => Verdict::NeedsCutoff,
            RequestDelivery::Pending | RequestDelivery::CutOff => Verdict::Ended(Outcome::Failed(failure(
                FailureReason::Fenced,
                "the request did not reach the front node",
            ))),
        },
    }
}

/// Returns whether another attempt may follow this failure of a payment's open attempt.
pub(super) fn is_retryable(payment: &OutgoingPayment, reason: FailureReason) -> bool {
    match reason {
        FailureReason::Timeout
        | FailureReason::NoRoute
        | FailureReason::InsufficientBalance
        | FailureReason::Canceled
        | FailureReason::Refused => true,
        // The call may have ended before the payment was committed, and its caller may have been told NOT_FOUND since.
        FailureReason::Fenced => payment.attempts.len() > 1,
        FailureReason::Error
        | FailureReason::IncorrectDetails
        | FailureReason::OverBudget
        | FailureReason::Resolved
        | FailureReason::CanceledByCaller => false,
    }
}

/// Panics unless the attempts of a payment in flight follow the rules above.
pub(super) fn check_invariants(payment: &OutgoingPayment) {
    for (at, Attempt { request, .. }) in payment.attempts.iter().enumerate() {
        if request.only_tracks() {
            continue;
        }
        let deadline_ms =
            request.expires_at_ms.saturating_add(u64::from(request.timeout_s) * 1_000 + REPORT_MS);
        let is_cut_off = request.timeout_s <= TIMEOUT_S_MAX && request.fence_ms > deadline_ms;
        assert!(is_cut_off, "no HTLC leaves after the cutoff: {request:?}");
        let earlier = &payment.attempts[..at];
        let is_new = earlier.iter().all(|attempt| attempt.request.tag != request.tag);
        assert!(is_new, "a tag identifies one attempt in LND's record: {payment:?}");
        // `Error` also stands for the failure of one blinded path.
        let may_follow = |Failure { reason, .. }: &Failure| match reason {
            FailureReason::IncorrectDetails | FailureReason::OverBudget | FailureReason::Resolved => false,
            FailureReason::Fenced => at > 1,
            _ => true,
        };
        let follows = earlier.last().is_none_or(|attempt| attempt.failure.as_ref().is_some_and(may_follow));
        assert!(follows, "no attempt follows a failure that the caller may know of: {payment:?}");
    }
}

#[cfg(test)]
pub(super) mod tests;
