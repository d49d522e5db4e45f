use super::htlc::InterceptedHtlc;
use super::inbound_fee::InboundFee;
use crate::blinding::LastHop;
use crate::htlc::{Failure, FrontNodeCode};
use crate::keys::ClusterKeys;
use crate::onion::blinded_payload::{BlindedFault, BlindedPayload};
use crate::onion::{FailureKey, FailureMessage, FinalPayload, PaymentData, PeelError, peel};
use mux_machine::machine::command::ProposedHtlc;
use mux_machine::machine::model::FrontNodePolicy;
use mux_machine::machine::model::parts::{CustomRecords, PayerNotes};
use mux_machine::types::{BlockHeight, Msat};

/// The result of the stateless validation of an HTLC.
#[derive(Debug)]
pub enum Screened {
    /// The HTLC does not use one of the cluster's virtual scids, so it must be resumed.
    Foreign,
    /// The HTLC is invalid. It must be failed back unless it is already in the Raft log.
    Reject {
        /// The failure to send.
        failure: Failure,
        /// The cause, for log output and metrics.
        cause: RejectCause,
    },
    /// The HTLC is on chain, and is either invalid or not for the virtual node. The link must not respond, because LND
    /// closes the interceptor stream on FAIL or RESUME for an on-chain HTLC.
    Silent,
    /// The HTLC is valid, and the state machine decides it. It may be on chain ([`ProposedHtlc::on_chain`]).
    Offer(Box<ProposedHtlc>),
}

/// Why an HTLC was rejected. The cause is for operators and is not sent to the payer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RejectCause {
    /// The onion has the wrong length.
    OnionLength,
    /// The onion has an unknown version.
    OnionVersion,
    /// The onion's ephemeral key is invalid.
    OnionKey,
    /// The onion's HMAC is wrong.
    OnionHmac,
    /// The onion asks the virtual node to forward the HTLC.
    NotFinal,
    /// The onion's payload is invalid.
    Payload,
    /// The onion asks for more than the outgoing amount.
    OnionAmount,
    /// The onion asks for a later expiry than the outgoing one.
    OnionExpiry,
    /// The incoming amount is less than the outgoing amount plus the fee. This includes Taproot Assets no-op HTLCs,
    /// which pay the front node nothing.
    IncomingAmount,
    /// The incoming expiry is less than the outgoing expiry plus the CLTV delta.
    IncomingExpiry,
    /// The outgoing amount or the payment's total amount is zero.
    ZeroAmount,
    /// The payment uses keysend or AMP.
    Spontaneous,
    /// The payload has no payment secret.
    NoPaymentData,
    /// The payment hash is unknown or the payment secret is wrong. This is usually a probe.
    SecretNotGenuine,
}

impl RejectCause {
    /// Returns the cause as a metric label value.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::OnionLength => "onion_length",
            Self::OnionVersion => "onion_version",
            Self::OnionKey => "onion_key",
            Self::OnionHmac => "onion_hmac",
            Self::NotFinal => "not_final",
            Self::Payload => "payload",
            Self::OnionAmount => "onion_amount",
            Self::OnionExpiry => "onion_expiry",
            Self::IncomingAmount => "incoming_amount",
            Self::IncomingExpiry => "incoming_expiry",
            Self::ZeroAmount => "zero_amount",
            Self::Spontaneous => "spontaneous",
            Self::NoPaymentData => "no_payment_data",
            Self::SecretNotGenuine => "secret_not_genuine",
        }
    }
}

/// A failed check, and the failure that the payer gets for it.
enum FailedCheck {
    Onion(PeelError),
    Message(RejectCause, FailureMessage),
    /// Reported as `incorrect_or_unknown_payment_details`.
    IncorrectDetails(RejectCause),
}

impl FailedCheck {
    fn cause(&self) -> RejectCause {
        match self {
            Self::Onion(PeelError::Length(_)) => RejectCause::OnionLength,
            Self::Onion(PeelError::Version(_)) => RejectCause::OnionVersion,
            Self::Onion(PeelError::Key) => RejectCause::OnionKey,
            Self::Onion(PeelError::Hmac) => RejectCause::OnionHmac,
            Self::Message(cause, _) | Self::IncorrectDetails(cause) => *cause,
        }
    }
}

/// Validates an HTLC that is not in the Raft log.
///
/// `policy_of` returns the front node's current or former policy for a virtual scid. `height` is the front node's block
/// height. Callers should wait until it is known: `incorrect_or_unknown_payment_details` contains the height, and is
/// replaced by `mpp_timeout` without one.
#[must_use]
pub fn screen(
    keys: &ClusterKeys,
    htlc: &InterceptedHtlc<'_>,
    policy_of: impl Fn(u64) -> Option<FrontNodePolicy>,
    height: Option<BlockHeight>,
) -> Screened {
    screen_with_records(keys, htlc, policy_of, height).0
}

/// Validates an HTLC like [`screen`], and also returns the custom records in the onion of a valid HTLC.
pub(super) fn screen_with_records(
    keys: &ClusterKeys,
    htlc: &InterceptedHtlc<'_>,
    policy_of: impl Fn(u64) -> Option<FrontNodePolicy>,
    height: Option<BlockHeight>,
) -> (Screened, PayerNotes) {
    let (on_chain, none) = (htlc.is_on_chain(), PayerNotes::default());
    let Some(policy) = policy_of(htlc.scid) else {
        return (if on_chain { Screened::Silent } else { Screened::Foreign }, none);
    };
    let (rejection, failure_key) = match peel(keys.node_secret(), &htlc.hash, htlc.onion) {
        Err(error @ PeelError::Hmac) => {
            return match check_blinded(keys, htlc, &policy) {
                Ok((proposed, records)) => (Screened::Offer(Box::new(proposed)), records),
                Err(_) if on_chain => (Screened::Silent, none),
                Err(cause) => (Screened::Reject { failure: Failure::Code(error.into()), cause }, none),
            };
        }
        Err(error) => (FailedCheck::Onion(error), None),
        Ok(peeled) => {
            let checked = match &peeled.payload {
                _ if !peeled.is_final => {
                    Err(FailedCheck::Message(RejectCause::NotFinal, FailureMessage::UnknownNextPeer))
                }
                Err(error) => Err(FailedCheck::Message(
                    RejectCause::Payload,
                    FailureMessage::InvalidOnionPayload { tlv_type: error.tlv_type, offset: error.offset },
                )),
                Ok(payload) => check_payload(keys, htlc, &policy, payload),
            };
            match checked {
                Ok(proposed) => {
                    let records = peeled.payload.map(|payload| payload.custom).unwrap_or_default();
                    return (
                        Screened::Offer(Box::new(proposed)),
                        PayerNotes { records: CustomRecords(records), offer_payment: None },
                    );
                }
                Err(rejection) => (rejection, Some(peeled.failure_key)),
            }
        }
    };
    if on_chain {
        return (Screened::Silent, none);
    }
    let failure = build_failure(&rejection, failure_key.as_ref(), htlc, height);
    (Screened::Reject { failure, cause: rejection.cause() }, none)
}

/// Validates an HTLC that may have arrived over a blinded path. Its only record has the details of the BOLT 12 offer.
fn check_blinded(
    keys: &ClusterKeys,
    htlc: &InterceptedHtlc<'_>,
    policy: &FrontNodePolicy,
) -> Result<(ProposedHtlc, PayerNotes), RejectCause> {
    let hop = LastHop::derive(keys, &htlc.hash, htlc.scid);
    let blinded =
        BlindedPayload::peel(&hop.onion_key, &htlc.hash, htlc.onion).map_err(|fault| match fault {
            BlindedFault::OtherKey => RejectCause::OnionHmac,
            BlindedFault::NotFinal => RejectCause::NotFinal,
            BlindedFault::Payload => RejectCause::Payload,
        })?;
    let (secret, payment) = hop.open(&blinded.encrypted_data).ok_or(RejectCause::SecretNotGenuine)?;
    let payload = FinalPayload {
        amt_to_forward: blinded.amt_to_forward,
        outgoing_cltv: blinded.outgoing_cltv,
        payment_data: Some(PaymentData { secret, total_msat: blinded.total_msat }),
        payment_metadata: None,
        has_keysend_preimage: false,
        has_amp: false,
        custom: Vec::new(),
    };
    // In a blinded path, the front node derives the outgoing amount from the incoming one and the whole fee. A discount
    // that the payer has deducted is then missing from the outgoing amount, but must count as missing from the fee.
    let backed_msat = blinded.amt_to_forward.min(htlc.incoming_amount_msat);
    let htlc = InterceptedHtlc { outgoing_amount_msat: htlc.outgoing_amount_msat.max(backed_msat), ..*htlc };
    let checked = check_payload(keys, &htlc, policy, &payload).map_err(|failed| failed.cause())?;
    Ok((checked, PayerNotes { offer_payment: Some(payment), ..PayerNotes::default() }))
}

/// Validates the payload in the same order as an ordinary final node: first against the HTLC, then against the invoice.
fn check_payload(
    keys: &ClusterKeys,
    htlc: &InterceptedHtlc<'_>,
    policy: &FrontNodePolicy,
    payload: &FinalPayload,
) -> Result<ProposedHtlc, FailedCheck> {
    if payload.amt_to_forward > htlc.outgoing_amount_msat {
        let htlc_msat = htlc.outgoing_amount_msat;
        let message = FailureMessage::FinalIncorrectHtlcAmount { htlc_msat };
        return Err(FailedCheck::Message(RejectCause::OnionAmount, message));
    }
    if payload.outgoing_cltv > htlc.outgoing_expiry {
        let cltv_expiry = htlc.outgoing_expiry;
        let message = FailureMessage::FinalIncorrectCltvExpiry { cltv_expiry };
        return Err(FailedCheck::Message(RejectCause::OnionExpiry, message));
    }
    check_hop(htlc, policy).map_err(FailedCheck::IncorrectDetails)?;
    if htlc.outgoing_amount_msat == Msat::ZERO {
        return Err(FailedCheck::IncorrectDetails(RejectCause::ZeroAmount));
    }
    if payload.has_keysend_preimage || payload.has_amp {
        return Err(FailedCheck::IncorrectDetails(RejectCause::Spontaneous));
    }
    let Some(data) = &payload.payment_data else {
        return Err(FailedCheck::IncorrectDetails(RejectCause::NoPaymentData));
    };
    if data.total_msat == Msat::ZERO {
        return Err(FailedCheck::IncorrectDetails(RejectCause::ZeroAmount));
    }
    let terms = keys.secrets().open(&htlc.hash, &data.secret);
    let terms = terms.ok_or(FailedCheck::IncorrectDetails(RejectCause::SecretNotGenuine))?;
    if !InboundFee::default().is_covered(policy, htlc.outgoing_amount_msat, htlc.incoming_amount_msat) {
        let message = FailureMessage::FinalIncorrectHtlcAmount { htlc_msat: htlc.outgoing_amount_msat };
        return Err(FailedCheck::Message(RejectCause::IncomingAmount, message));
    }
    Ok(ProposedHtlc {
        chan_id: htlc.chan_id,
        htlc_id: htlc.htlc_id,
        hash: htlc.hash,
        secret: data.secret.clone(),
        terms,
        total_msat: data.total_msat,
        outgoing_amount_msat: htlc.outgoing_amount_msat,
        incoming_amount_msat: htlc.incoming_amount_msat,
        outgoing_expiry: htlc.outgoing_expiry,
        incoming_expiry: htlc.incoming_expiry,
        auto_fail_height: u32::try_from(htlc.auto_fail_height).unwrap_or(0),
        on_chain: htlc.is_on_chain(),
    })
}

/// Checks the amount without the fee, and the CLTV delta, as the front node would for a real forward.
fn check_hop(htlc: &InterceptedHtlc<'_>, policy: &FrontNodePolicy) -> Result<(), RejectCause> {
    if htlc.incoming_amount_msat < htlc.outgoing_amount_msat {
        return Err(RejectCause::IncomingAmount);
    }
    let needed = htlc.outgoing_expiry.checked_add(BlockHeight::from(policy.cltv_delta));
    if needed.is_none_or(|needed| htlc.incoming_expiry < needed) {
        return Err(RejectCause::IncomingExpiry);
    }
    Ok(())
}

fn build_failure(
    rejection: &FailedCheck,
    key: Option<&FailureKey>,
    htlc: &InterceptedHtlc<'_>,
    height: Option<BlockHeight>,
) -> Failure {
    let message = match *rejection {
        FailedCheck::Onion(error) => return Failure::Code(error.into()),
        FailedCheck::Message(_, message) => message,
        FailedCheck::IncorrectDetails(_) => height.map_or(FailureMessage::MppTimeout, |height| {
            FailureMessage::IncorrectOrUnknownPaymentDetails { htlc_msat: htlc.outgoing_amount_msat, height }
        }),
    };
    // These rejections come from a decrypted onion, so the failure key is always present.
    key.map_or(Failure::Code(FrontNodeCode::InvalidOnionKey), |key| Failure::message(key, &message))
}
