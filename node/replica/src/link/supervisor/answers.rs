//! Converts the core's responses to HTLC resolutions for LND. This is the only place where a link derives preimages.

use crate::link::core::{HtlcResponse, ResponseAction};
use mux_raft::types::{PaymentHash, PaymentSecret, Preimage};
use muxd_front_node::guarded_resume;
use muxd_lightning::htlc::{Failure, HtlcAction, HtlcChanges, Resolution};
use muxd_lightning::onion::FAILURE_PACKET_BYTES;
use muxd_lightning::screen::HtlcScreener;

/// The preimage of a decided HTLC cannot be obtained, because the seed is different or the record is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no valid preimage for a decided HTLC: the seed is different or the invoice record is damaged")]
pub(in crate::link) struct MissingPreimageError;

/// Builds the resolution. `ResponseAction::Fail` needs slow elliptic-curve operations, so do not build it on an async thread.
pub(super) fn response(
    answer: &HtlcResponse,
    screener: &dyn HtlcScreener,
) -> Result<Resolution, MissingPreimageError> {
    let fail = |failure| HtlcAction::Fail(Some(failure));
    let action = match &answer.action {
        ResponseAction::Resume => HtlcAction::Resume(HtlcChanges::default()),
        ResponseAction::GuardedResume => guarded_resume(&answer.request),
        ResponseAction::FailStale => fail(Failure::Message(Box::new([0; FAILURE_PACKET_BYTES]))),
        ResponseAction::Fail(reason) => fail(screener.failure(&answer.request, *reason)),
        ResponseAction::Reject { failure, cause: _ } => fail(failure.clone()),
        ResponseAction::Settle { hash, secret, preimage: stored } => {
            HtlcAction::Settle(preimage(hash, secret, stored.as_ref(), screener)?)
        }
    };
    Ok(Resolution::new(answer.htlc, action))
}

/// Returns the preimage of a decided invoice: the one stored in the Raft log, or else the one derived from its payment
/// secret.
pub(in crate::link) fn preimage(
    hash: &PaymentHash,
    secret: &PaymentSecret,
    stored: Option<&Preimage>,
    screener: &dyn HtlcScreener,
) -> Result<Preimage, MissingPreimageError> {
    let preimage = match stored {
        Some(stored) => Some(screener.callers_preimage(hash, stored)),
        None => screener.preimage(hash, secret),
    };
    // Check the preimage again, because a wrong one makes LND end the stream.
    preimage.filter(|preimage| preimage.payment_hash() == *hash).ok_or(MissingPreimageError)
}
