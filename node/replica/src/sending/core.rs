//! The pure rules of sending: when an attempt has ended, and where to try next.

use super::queue::{RESTRICTED, WAITED};
use mux_raft::invariants::precondition;
use mux_raft::machine::sending::{
    Attempt, AttemptRequest, AttemptTag, Failure, FailureReason, Outcome, OutgoingPayment, Success,
};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::PROXY_STOPS;
use std::cmp::Reverse;
use std::time::Duration;

pub(super) const UNREACHABLE: &str = "the front node is unreachable";

/// The explanation of a first attempt that was never sent. Later attempts recognize it by its text.
pub(super) const TOO_SLOW: &str = "the front node did not answer in time";

/// The explanation of an attempt that only tracked another client's payment. Later attempts recognize it by its text.
pub(super) const OTHER_CLIENT: &str = "another client's payment of the invoice failed on the front node";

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
    precondition!(!is_adopted(request), "an adopted request is never sent again");
    Duration::from_secs(request.timeout_s.into()) + Duration::from_millis(REPORT_MS)
}

/// What was known about an attempt's request before LND's record was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestDelivery {
    /// The request may still reach LND.
    Pending,
    /// LND answered the request with this error.
    Refused(String),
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

/// Decides what LND's record, or its absence, proves. `is_seen` says that LND once had a record with the tag.
pub(super) fn judge(
    (hash, tag): (&PaymentHash, AttemptTag),
    is_seen: bool,
    fate: &RequestDelivery,
    record: Option<PaymentRecord>,
) -> Verdict {
    let is_own = record.as_ref().is_some_and(|record| record.tag == Some(tag));
    let is_cluster = record.as_ref().is_some_and(|record| record.tag.is_some());
    let failed =
        |reason, detail: &str| Verdict::Ended(Outcome::Failed(super::records::failure(reason, detail)));
    match record.map(|record| record.status) {
        Some(RecordStatus::Succeeded(success)) if success.preimage.payment_hash() == *hash => {
            Verdict::Ended(Outcome::Succeeded(Success { is_foreign: !is_cluster, ..success }))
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
            RequestDelivery::Refused(why) => failed(FailureReason::Refused, why),
            RequestDelivery::Pending if !planted(Mutant::SendSkipsFence) => Verdict::NeedsCutoff,
            RequestDelivery::Pending | RequestDelivery::CutOff => {
                failed(FailureReason::Fenced, "the request did not reach the front node")
            }
        },
    }
}

/// A paying node that has just answered a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) node: NodePubkey,
    /// Whether its chain backend has just answered too.
    pub(super) is_confirmed: bool,
    /// What the node can send, less its payments in flight, and whether that covers the amount.
    pub(super) sendable_msat: u64,
    pub(super) has_balance: bool,
    /// The estimated routing fee, if the node is known to have a route.
    pub(super) fee_msat: Option<u64>,
    /// Whether the node's record of the hash is in flight or has succeeded.
    pub(super) has_payment: bool,
}

impl Candidate {
    /// A node that has not answered yet.
    pub(super) const fn unknown(node: NodePubkey) -> Self {
        Self {
            node,
            is_confirmed: false,
            sendable_msat: 0,
            has_balance: false,
            fee_msat: None,
            has_payment: false,
        }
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
        | FailureReason::Resolved => false,
    }
}

/// Chooses the node for the attempt after `failed`: by health, then the least tried, then by fee and balance.
///
/// The balance is a few seconds old, so it excludes no node. LND refuses at once if it is too low.
pub(super) fn choose(candidates: &[Candidate], failed: &[Attempt]) -> Option<NodePubkey> {
    // No other node may pay a hash that a client of this node is paying. The attempt will track that payment.
    if let Some(paying) = candidates.iter().find(|candidate| candidate.has_payment) {
        return Some(paying.node);
    }
    let was_unsent = |attempt: &Attempt| {
        attempt
            .failure
            .as_ref()
            .is_some_and(|failure| [WAITED, TOO_SLOW, OTHER_CLIENT].contains(&&*failure.detail))
    };
    let at = |node| failed.iter().filter(move |attempt| attempt.request.node == node && !was_unsent(attempt));
    let was_interrupted = |attempt: &Attempt| {
        attempt.failure.as_ref().is_some_and(|Failure { reason, detail }| match reason {
            FailureReason::Refused => {
                detail == UNREACHABLE || detail == RESTRICTED || detail.ends_with(PROXY_STOPS)
            }
            _ => matches!(reason, FailureReason::Timeout | FailureReason::Canceled),
        })
    };
    let usable = candidates.iter().filter(|candidate| at(candidate.node).all(was_interrupted));
    let best = usable.min_by_key(|one| {
        let cost = (!one.has_balance, one.fee_msat.unwrap_or(u64::MAX), Reverse(one.sendable_msat));
        (!one.is_confirmed, at(one.node).count(), cost)
    });
    best.map(|candidate| candidate.node)
}

/// Panics unless the attempts of a payment in flight follow the rules above.
pub(super) fn check_invariants(payment: &OutgoingPayment) {
    for (at, Attempt { request, .. }) in payment.attempts.iter().enumerate() {
        if is_adopted(request) {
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

/// Returns whether the cluster before a restore sent this request, whose times are therefore unknown.
const fn is_adopted(request: &AttemptRequest) -> bool {
    request.timeout_s == 0
}

#[cfg(test)]
mod tests;
