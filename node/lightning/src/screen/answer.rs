use super::InterceptedHtlc;
use crate::htlc::Failure;
use crate::keys::ClusterKeys;
use crate::onion::{FailureKey, FailureMessage, peel};
use mux_raft::machine::model::FailReason;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::Msat;

/// How a recorded reason sounds. The same at every replica and at every replay: it depends on nothing but
/// the reason and the HTLC. `outgoing_amount_msat` is the HTLC's amount as its payer knows it.
///
/// A trouble of ours sounds like a set that stayed incomplete: payers try again, and blame nobody on the way.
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

/// As [`answer_for`], for an HTLC whose failure key is not at hand (a replay): peels its onion again.
#[must_use]
pub fn answer_recorded(keys: &ClusterKeys, htlc: &InterceptedHtlc<'_>, reason: FailReason) -> Failure {
    match peel(keys.node_secret(), &htlc.hash, htlc.onion) {
        Ok(peeled) => answer_for(reason, htlc.outgoing_amount_msat, &peeled.failure_key),
        // Recorded HTLCs were peeled before, so this is another onion under the same circuit key: not
        // LND as we know it. The answer has to be a failure all the same.
        Err(error) => Failure::Code(error.into()),
    }
}
