//! What a client's answer says, and whether LND would take it. LND ends a client's stream for one that it does not take, with the
//! same words.

use super::{Key, Offer};
use mux_proto::lnrpc::failure::FailureCode;
use mux_proto::routerrpc::{
    ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, ResolveHoldForwardAction,
};
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::sync::Arc;
use tonic::Status;

/// Bytes of an encrypted failure: an HMAC, a message of fixed size and two lengths (BOLT 4).
const FAILURE_MESSAGE_LEN: usize = 292;

/// The first type of a custom record.
const CUSTOM_RECORD_MIN: u64 = 65_536;

/// A client's word on an HTLC.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    /// The preimage is in the answer.
    Settle,
    /// How, is in the answer.
    Fail,
    /// It is not for this client.
    Resume(Changes),
}

/// What clients have changed in an HTLC that goes on. Nothing: what LND offered.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Changes {
    in_amount_msat: u64,
    out_amount_msat: u64,
    out_wire_custom_records: HashMap<u64, bytes::Bytes>,
}

impl Changes {
    /// With those of the next client, whose word is the last on each thing.
    pub(super) fn merge(&mut self, next: Self) {
        let last = |before: &mut u64, next: u64| {
            if next != 0 {
                *before = next;
            }
        };
        last(&mut self.in_amount_msat, next.in_amount_msat);
        last(&mut self.out_amount_msat, next.out_amount_msat);
        self.out_wire_custom_records.extend(next.out_wire_custom_records);
    }

    /// The HTLC as the next client sees it.
    pub(super) fn applied_to(&self, offer: &Offer) -> Offer {
        if self.in_amount_msat == 0 && self.out_amount_msat == 0 {
            return Arc::clone(offer);
        }
        let mut changed = ForwardHtlcInterceptRequest::clone(offer);
        if self.in_amount_msat != 0 {
            changed.incoming_amount_msat = self.in_amount_msat;
        }
        if self.out_amount_msat != 0 {
            changed.outgoing_amount_msat = self.out_amount_msat;
        }
        Arc::new(changed)
    }

    /// What tells LND to go on.
    pub(super) fn into_answer(self, key: Key) -> ForwardHtlcInterceptResponse {
        let action = if self == Self::default() {
            ResolveHoldForwardAction::Resume
        } else {
            ResolveHoldForwardAction::ResumeModified
        };
        ForwardHtlcInterceptResponse {
            incoming_circuit_key: Some(key.into()),
            action: action.into(),
            in_amount_msat: self.in_amount_msat,
            out_amount_msat: self.out_amount_msat,
            out_wire_custom_records: self.out_wire_custom_records,
            ..ForwardHtlcInterceptResponse::default()
        }
    }
}

/// The HTLC that an answer is for.
///
/// # Errors
/// None is named.
pub(super) fn key_of(answer: &ForwardHtlcInterceptResponse) -> Result<Key, Status> {
    let named = answer.incoming_circuit_key.as_ref().map(Key::from);
    named.ok_or_else(|| Status::invalid_argument("CircuitKey missing from ForwardHtlcInterceptResponse"))
}

/// What it says, whether the HTLC is still there or not.
///
/// # Errors
/// LND's.
pub(super) fn read(answer: &ForwardHtlcInterceptResponse) -> Result<Verdict, Status> {
    let Ok(action) = ResolveHoldForwardAction::try_from(answer.action) else {
        return Err(Status::invalid_argument(format!("unrecognized resolve action {}", answer.action)));
    };
    match action {
        ResolveHoldForwardAction::Settle => match answer.preimage.len() {
            32 => Ok(Verdict::Settle),
            0 => Err(Status::unknown("missing preimage")),
            len => Err(Status::unknown(format!("invalid preimage length of {len}, want 32"))),
        },
        ResolveHoldForwardAction::Fail => check_failure(answer).map(|()| Verdict::Fail),
        ResolveHoldForwardAction::Resume => Ok(Verdict::Resume(Changes::default())),
        ResolveHoldForwardAction::ResumeModified => {
            if answer.out_wire_custom_records.keys().any(|kind| *kind < CUSTOM_RECORD_MIN) {
                return Err(Status::invalid_argument(format!(
                    "failed to validate custom records: custom records entry with TLV type below min: {CUSTOM_RECORD_MIN}"
                )));
            }
            Ok(Verdict::Resume(Changes {
                in_amount_msat: answer.in_amount_msat,
                out_amount_msat: answer.out_amount_msat,
                out_wire_custom_records: answer.out_wire_custom_records.clone(),
            }))
        }
    }
}

fn check_failure(answer: &ForwardHtlcInterceptResponse) -> Result<(), Status> {
    if !answer.failure_message.is_empty() {
        return match (answer.failure_code, answer.failure_message.len()) {
            (0, FAILURE_MESSAGE_LEN) => Ok(()),
            (0, _) => Err(Status::invalid_argument("failure message length invalid")),
            _ => Err(Status::invalid_argument("failure message and failure code are mutually exclusive")),
        };
    }
    match FailureCode::try_from(answer.failure_code) {
        _ if answer.failure_code == 0 => Ok(()),
        Ok(
            FailureCode::TemporaryChannelFailure
            | FailureCode::InvalidOnionVersion
            | FailureCode::InvalidOnionHmac
            | FailureCode::InvalidOnionKey,
        ) => Ok(()),
        Ok(code) => {
            Err(Status::invalid_argument(format!("unsupported failure code: {}", code.as_str_name())))
        }
        Err(_) => Err(Status::invalid_argument(format!("unsupported failure code: {}", answer.failure_code))),
    }
}

/// Whether LND can do that with this HTLC.
///
/// # Errors
/// LND's.
pub(super) fn check(
    verdict: &Verdict,
    answer: &ForwardHtlcInterceptResponse,
    offer: &ForwardHtlcInterceptRequest,
    is_on_chain: bool,
) -> Result<(), Status> {
    match verdict {
        Verdict::Settle if Sha256::digest(&answer.preimage)[..] != offer.payment_hash[..] => {
            Err(Status::unknown("preimage does not match hash"))
        }
        Verdict::Fail if is_on_chain => Err(Status::unknown("cannot fail held htlc in the on-chain flow")),
        Verdict::Resume(_) if is_on_chain => {
            Err(Status::unknown("cannot resume held htlc in the on-chain flow"))
        }
        _ => Ok(()),
    }
}

/// LND's word on an HTLC that it does not have.
pub(super) fn unknown(key: Key) -> Status {
    let (block, tx, output) = (key.chan_id >> 40, key.chan_id >> 16 & 0xff_ffff, key.chan_id & 0xffff);
    let id = key.htlc_id;
    Status::unknown(format!("forward does not exist: (Chan ID={block}:{tx}:{output}, HTLC ID={id})"))
}
