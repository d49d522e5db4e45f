//! From the core's answers to resolutions. Preimages pass through here and nowhere else.

use crate::link::core::{Action, Answer};
use mux_raft::types::{PaymentHash, PaymentSecret, Preimage};
use muxd_front_node::guarded_resume;
use muxd_lightning::htlc::{Changes, Failure, HtlcAction, Resolution};
use muxd_lightning::onion::FAILURE_PACKET_BYTES;
use muxd_lightning::screen::HtlcScreener;

/// A decided HTLC whose preimage cannot be had: another seed, or a damaged record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no preimage for a decided HTLC")]
pub(super) struct NoPreimage;

/// Builds the resolution. Slow for failures (elliptic curves): not for async threads.
pub(super) fn response(answer: &Answer, screener: &dyn HtlcScreener) -> Result<Resolution, NoPreimage> {
    let fail = |failure| HtlcAction::Fail(Some(failure));
    let action = match &answer.action {
        Action::Resume => HtlcAction::Resume(Changes::default()),
        Action::GuardedResume => guarded_resume(&answer.request),
        Action::Bury => fail(Failure::Message(Box::new([0; FAILURE_PACKET_BYTES]))),
        Action::Fail(reason) => fail(screener.failure(&answer.request, *reason)),
        Action::Reject { failure, cause: _ } => fail(failure.clone()),
        Action::Settle { hash, secret, preimage: stored } => {
            HtlcAction::Settle(preimage(hash, secret, stored.as_ref(), screener)?)
        }
    };
    Ok(Resolution::new(answer.htlc, action))
}

/// The preimage of a decided invoice: the one stored in the Raft log, or else the one derived from its payment secret.
pub(super) fn preimage(
    hash: &PaymentHash,
    secret: &PaymentSecret,
    stored: Option<&Preimage>,
    screener: &dyn HtlcScreener,
) -> Result<Preimage, NoPreimage> {
    let preimage = match stored {
        Some(stored) => Some(screener.callers_preimage(hash, stored)),
        None => screener.preimage(hash, secret),
    };
    // LND ends the stream for a wrong one, so it is checked here once more.
    preimage.filter(|preimage| preimage.payment_hash() == *hash).ok_or(NoPreimage)
}
