//! From the core's answers to LND's messages. Preimages pass through here and nowhere else.

use crate::link::core::{Action, Answer};
use mux_proto::routerrpc::{CircuitKey, ForwardHtlcInterceptResponse, ResolveHoldForwardAction};
use mux_raft::types::{PaymentHash, PaymentSecret, Preimage};
use muxd_front_node::guarded_resume;
use muxd_lightning::onion::FAILURE_PACKET_BYTES;
use muxd_lightning::screen::{Failure, Screener};

/// A decided HTLC whose preimage cannot be had: another seed, or a damaged record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no preimage for a decided HTLC")]
pub(super) struct NoPreimage;

/// Makes LND's message. Slow for failures (elliptic curves): not for async threads.
pub(super) fn response(
    answer: &Answer,
    screener: &dyn Screener,
) -> Result<ForwardHtlcInterceptResponse, NoPreimage> {
    let key = CircuitKey { chan_id: answer.htlc.chan_id, htlc_id: answer.htlc.htlc_id };
    let empty = ForwardHtlcInterceptResponse {
        incoming_circuit_key: Some(key),
        // Not the zero value, which is SETTLE.
        action: ResolveHoldForwardAction::Fail.into(),
        ..ForwardHtlcInterceptResponse::default()
    };
    let fail = |failure: Failure| match failure {
        Failure::Message(packet) => {
            ForwardHtlcInterceptResponse { failure_message: packet.to_vec().into(), ..empty.clone() }
        }
        Failure::Code(code) => {
            ForwardHtlcInterceptResponse { failure_code: code.lnd().into(), ..empty.clone() }
        }
    };
    match &answer.action {
        Action::Resume => {
            Ok(ForwardHtlcInterceptResponse { action: ResolveHoldForwardAction::Resume.into(), ..empty })
        }
        Action::GuardedResume => Ok(guarded_resume(&answer.request)),
        Action::Bury => Ok(fail(Failure::Message(Box::new([0; FAILURE_PACKET_BYTES])))),
        Action::Fail(reason) => Ok(fail(screener.failure(&answer.request, *reason))),
        Action::Reject { failure, cause: _ } => Ok(fail(failure.clone())),
        Action::Settle { hash, secret, preimage: stored } => {
            let preimage = preimage(hash, secret, stored.as_ref(), screener)?;
            Ok(ForwardHtlcInterceptResponse {
                action: ResolveHoldForwardAction::Settle.into(),
                preimage: preimage.0.to_vec().into(),
                ..empty
            })
        }
    }
}

/// The preimage of a decided invoice: the one stored in the Raft log, or else the one derived from its payment secret.
pub(super) fn preimage(
    hash: &PaymentHash,
    secret: &PaymentSecret,
    stored: Option<&Preimage>,
    screener: &dyn Screener,
) -> Result<Preimage, NoPreimage> {
    let preimage = match stored {
        Some(stored) => Some(screener.callers_preimage(hash, stored)),
        None => screener.preimage(hash, secret),
    };
    // LND ends the stream for a wrong one, so it is checked here once more.
    preimage.filter(|preimage| preimage.payment_hash() == *hash).ok_or(NoPreimage)
}
