//! Validates an interceptor response as LND's RPC layer does, before it reaches the held set
//! (lnrpc/routerrpc/forward_interceptor.go). Any error closes the stream.

use super::{
    failure::{Code, Failure},
    htlc::HtlcKey,
    output::StreamError,
};
use mux_proto::{
    lnrpc::failure::FailureCode,
    routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction},
};
use mux_raft::types::Preimage;

/// Length of `failure_message` in bytes: 32 for the HMAC, 256 for the message and padding, and two length fields
/// (lnwire/onion_error.go).
const FAILURE_MESSAGE_BYTES: usize = 292;
/// First TLV type of custom records (lnwire/custom_records.go).
const MIN_CUSTOM_RECORD: u64 = 65_536;

/// The action that an interceptor response requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InterceptorAction {
    Settle(Preimage),
    Fail(Failure),
    Resume(AmountOverrides),
}

/// The amounts that RESUME_MODIFIED overrides; 0 leaves one unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AmountOverrides {
    pub(super) incoming_msat: u64,
    pub(super) outgoing_msat: u64,
}

pub(super) fn action_name(response: &ForwardHtlcInterceptResponse) -> String {
    ResolveHoldForwardAction::try_from(response.action)
        .map_or_else(|_| format!("{}", response.action), |action| action.as_str_name().to_owned())
}

pub(super) fn key(response: &ForwardHtlcInterceptResponse) -> Option<HtlcKey> {
    let key = response.incoming_circuit_key.as_ref()?;
    Some(HtlcKey { chan_id: key.chan_id, htlc_id: key.htlc_id })
}

/// Parses a response, or returns the error that LND would return.
pub(super) fn parse(
    response: &ForwardHtlcInterceptResponse,
) -> Result<(HtlcKey, InterceptorAction), StreamError> {
    let key = key(response)
        .ok_or_else(|| StreamError::invalid("CircuitKey missing from ForwardHtlcInterceptResponse"))?;
    let action = match ResolveHoldForwardAction::try_from(response.action) {
        Ok(ResolveHoldForwardAction::Settle) => InterceptorAction::Settle(preimage(&response.preimage)?),
        Ok(ResolveHoldForwardAction::Fail) => InterceptorAction::Fail(failure(response)?),
        Ok(ResolveHoldForwardAction::Resume) => InterceptorAction::Resume(AmountOverrides::default()),
        Ok(ResolveHoldForwardAction::ResumeModified) => {
            if response.out_wire_custom_records.keys().any(|kind| *kind < MIN_CUSTOM_RECORD) {
                return Err(StreamError::invalid("failed to validate custom records"));
            }
            InterceptorAction::Resume(AmountOverrides {
                incoming_msat: response.in_amount_msat,
                outgoing_msat: response.out_amount_msat,
            })
        }
        Err(_) => {
            let text = format!("unrecognized resolve action {}", response.action);
            return Err(StreamError::invalid(text));
        }
    };
    Ok((key, action))
}

fn preimage(bytes: &[u8]) -> Result<Preimage, StreamError> {
    if bytes.is_empty() {
        return Err(StreamError::unknown("missing preimage"));
    }
    let wrong = |_| StreamError::unknown(format!("invalid preimage length of {}, want 32", bytes.len()));
    bytes.try_into().map(Preimage).map_err(wrong)
}

fn failure(response: &ForwardHtlcInterceptResponse) -> Result<Failure, StreamError> {
    let code = response.failure_code;
    if !response.failure_message.is_empty() {
        if code != 0 {
            return Err(StreamError::invalid("failure message and failure code are mutually exclusive"));
        }
        if response.failure_message.len() != FAILURE_MESSAGE_BYTES {
            return Err(StreamError::invalid("failure message length invalid"));
        }
        return Ok(Failure::VirtualNode(response.failure_message.to_vec()));
    }
    match FailureCode::try_from(code) {
        Ok(FailureCode::Reserved | FailureCode::TemporaryChannelFailure) => Ok(Code::TemporaryChannelFailure),
        Ok(FailureCode::InvalidOnionVersion) => Ok(Code::InvalidOnionVersion),
        Ok(FailureCode::InvalidOnionHmac) => Ok(Code::InvalidOnionHmac),
        Ok(FailureCode::InvalidOnionKey) => Ok(Code::InvalidOnionKey),
        Ok(other) => Err(StreamError::invalid(format!("unsupported failure code: {}", other.as_str_name()))),
        Err(_) => Err(StreamError::invalid(format!("unsupported failure code: {code}"))),
    }
    .map(Failure::FrontNode)
}
