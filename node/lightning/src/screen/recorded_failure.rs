use super::InterceptedHtlc;
use crate::htlc::Failure;
use crate::keys::ClusterKeys;
use crate::onion::{FailureKey, FailureMessage, peel};
use mux_machine::machine::model::FailReason;
use mux_machine::mutant::{Mutant, planted};
use mux_machine::types::Msat;

/// Builds the failure for a reason that is recorded in the Raft log. The result depends only on the reason and the
/// HTLC, so it is the same on every replica and for every replay. `outgoing_amount_msat` is the HTLC's amount as the
/// payer knows it.
///
/// A temporary problem in the cluster is reported as `mpp_timeout`, after which payers retry without penalizing the
/// route.
#[must_use]
pub fn answer_for(reason: FailReason, outgoing_amount_msat: Msat, key: &FailureKey) -> Failure {
    match reason {
        FailReason::IncorrectDetails { height, cause: _ } => Failure::message(
            key,
            &FailureMessage::IncorrectOrUnknownPaymentDetails { htlc_msat: outgoing_amount_msat, height },
        ),
        FailReason::Temporary { cause: _ } if planted(Mutant::BadWords) => {
            Failure::message(key, &FailureMessage::TemporaryNodeFailure)
        }
        FailReason::MppTimeout | FailReason::Temporary { cause: _ } => {
            Failure::message(key, &FailureMessage::MppTimeout)
        }
    }
}

/// Builds the failure like [`answer_for`], but first peels the onion again to get the failure key. Used for replays.
#[must_use]
pub fn answer_recorded(keys: &ClusterKeys, htlc: &InterceptedHtlc<'_>, reason: FailReason) -> Failure {
    match peel(keys.node_secret(), &htlc.hash, htlc.onion) {
        Ok(peeled) => answer_for(reason, htlc.outgoing_amount_msat, &peeled.failure_key),
        // The node key does not decrypt the onion of a blinded HTLC, so its failure is the same for every reason.
        Err(error) => Failure::Code(error.into()),
    }
}
