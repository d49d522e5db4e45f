//! Converts between LND's interceptor messages and the backend-neutral types in [`muxd_lightning::htlc`].
//!
//! Links use the adapter as LND's client. The proxy also uses it in the opposite direction, because it serves LND's API.

#[cfg(test)]
mod tests;

use mux_machine::types::Preimage;
use mux_proto::lnrpc::failure::FailureCode;
use mux_proto::routerrpc::{
    self, CircuitKey, ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, ResolveHoldForwardAction,
    htlc_event::Event,
};
use muxd_lightning::htlc::{
    Failure, FrontNodeCode, HtlcAction, HtlcChanges, HtlcEvent, HtlcEventKind, HtlcId, HtlcRequest,
    Resolution,
};
use prost::Message as _;
use std::mem::take;
use tonic::Status;

/// The lowest TLV type of a custom record.
const CUSTOM_RECORD_MIN: u64 = 65_536;

/// Converts LND's request without validating it. [`request_to_lnd`] restores every field.
#[must_use]
pub(crate) fn request_from_lnd(request: ForwardHtlcInterceptRequest) -> HtlcRequest {
    HtlcRequest {
        id: request.incoming_circuit_key.map(id_from_lnd),
        payment_hash: request.payment_hash,
        incoming_amount_msat: request.incoming_amount_msat,
        incoming_expiry: request.incoming_expiry,
        outgoing_amount_msat: request.outgoing_amount_msat,
        outgoing_expiry: request.outgoing_expiry,
        outgoing_requested_chan_id: request.outgoing_requested_chan_id,
        outgoing_requested_node_id: request.outgoing_requested_node_id,
        onion_blob: request.onion_blob,
        auto_fail_height: request.auto_fail_height,
        custom_records: request.custom_records,
        in_wire_custom_records: request.in_wire_custom_records,
        was_failed_back: false,
    }
}

/// Converts a request for a client of the proxy.
#[must_use]
pub fn request_to_lnd(request: HtlcRequest) -> ForwardHtlcInterceptRequest {
    ForwardHtlcInterceptRequest {
        incoming_circuit_key: request.id.map(id_to_lnd),
        payment_hash: request.payment_hash,
        incoming_amount_msat: request.incoming_amount_msat,
        incoming_expiry: request.incoming_expiry,
        outgoing_amount_msat: request.outgoing_amount_msat,
        outgoing_expiry: request.outgoing_expiry,
        outgoing_requested_chan_id: request.outgoing_requested_chan_id,
        outgoing_requested_node_id: request.outgoing_requested_node_id,
        onion_blob: request.onion_blob,
        auto_fail_height: request.auto_fail_height,
        custom_records: request.custom_records,
        in_wire_custom_records: request.in_wire_custom_records,
    }
}

/// Validates and converts the answer of a proxy client.
///
/// # Errors
/// The status with which LND would end the client's stream for this answer.
pub fn resolution_from_lnd(mut answer: ForwardHtlcInterceptResponse) -> Result<Resolution, Status> {
    // Each field is moved out of `answer` when it is converted. The remainder becomes `passthrough`.
    let Some(key) = answer.incoming_circuit_key.take() else {
        return Err(Status::invalid_argument("CircuitKey missing from ForwardHtlcInterceptResponse"));
    };
    let number = take(&mut answer.action);
    let action = match ResolveHoldForwardAction::try_from(number) {
        Ok(ResolveHoldForwardAction::Settle) => HtlcAction::Settle(take_preimage(&mut answer)?),
        Ok(ResolveHoldForwardAction::Fail) => HtlcAction::Fail(take_failure(&mut answer)?),
        Ok(ResolveHoldForwardAction::Resume) => HtlcAction::Resume(HtlcChanges::default()),
        Ok(ResolveHoldForwardAction::ResumeModified) => HtlcAction::Resume(take_changes(&mut answer)?),
        Err(_) => return Err(Status::invalid_argument(format!("unrecognized resolve action {number}"))),
    };
    Ok(Resolution { id: id_from_lnd(key), action, passthrough: answer.encode_to_vec().into() })
}

/// Converts a resolution to LND's message.
#[must_use]
pub(crate) fn resolution_to_lnd(resolution: Resolution) -> ForwardHtlcInterceptResponse {
    let mut answer = ForwardHtlcInterceptResponse::decode(resolution.passthrough).unwrap_or_default();
    answer.incoming_circuit_key = Some(id_to_lnd(resolution.id));
    let action = match resolution.action {
        HtlcAction::Settle(preimage) => {
            answer.preimage = preimage.0.to_vec().into();
            ResolveHoldForwardAction::Settle
        }
        HtlcAction::Fail(failure) => {
            match failure {
                Some(Failure::Message(packet)) => answer.failure_message = packet.to_vec().into(),
                Some(Failure::Code(code)) => answer.set_failure_code(match code {
                    FrontNodeCode::InvalidOnionVersion => FailureCode::InvalidOnionVersion,
                    FrontNodeCode::InvalidOnionHmac => FailureCode::InvalidOnionHmac,
                    FrontNodeCode::InvalidOnionKey => FailureCode::InvalidOnionKey,
                }),
                None => {}
            }
            ResolveHoldForwardAction::Fail
        }
        HtlcAction::Resume(changes) if changes == HtlcChanges::default() => ResolveHoldForwardAction::Resume,
        HtlcAction::Resume(changes) => {
            answer.in_amount_msat = changes.in_amount_msat;
            answer.out_amount_msat = changes.out_amount_msat;
            answer.out_wire_custom_records = changes.out_wire_custom_records;
            ResolveHoldForwardAction::ResumeModified
        }
    };
    answer.set_action(action);
    answer
}

/// Converts an event from `SubscribeHtlcEvents`.
#[must_use]
pub fn event_from_lnd(event: &routerrpc::HtlcEvent) -> HtlcEvent {
    let kind = match &event.event {
        Some(Event::FinalHtlcEvent(end)) => {
            HtlcEventKind::Final { settled: end.settled, offchain: end.offchain }
        }
        Some(Event::ForwardFailEvent(_)) => HtlcEventKind::ForwardFailed,
        // These events prove no final resolution. LND sends even `SettleEvent` before the peer commits to it.
        Some(
            Event::SettleEvent(_)
            | Event::ForwardEvent(_)
            | Event::LinkFailEvent(_)
            | Event::SubscribedEvent(_),
        )
        | None => HtlcEventKind::Other,
    };
    HtlcEvent { id: HtlcId { chan_id: event.incoming_channel_id, htlc_id: event.incoming_htlc_id }, kind }
}

fn id_from_lnd(key: CircuitKey) -> HtlcId {
    HtlcId { chan_id: key.chan_id, htlc_id: key.htlc_id }
}

fn id_to_lnd(id: HtlcId) -> CircuitKey {
    CircuitKey { chan_id: id.chan_id, htlc_id: id.htlc_id }
}

fn take_preimage(answer: &mut ForwardHtlcInterceptResponse) -> Result<Preimage, Status> {
    let bytes = take(&mut answer.preimage);
    bytes[..].try_into().map(Preimage).map_err(|_| match bytes.len() {
        0 => Status::unknown("missing preimage"),
        len => Status::unknown(format!("invalid preimage length of {len}, want 32")),
    })
}

fn take_failure(answer: &mut ForwardHtlcInterceptResponse) -> Result<Option<Failure>, Status> {
    let message = take(&mut answer.failure_message);
    if !message.is_empty() {
        return match (answer.failure_code, message[..].try_into()) {
            (0, Ok(packet)) => Ok(Some(Failure::Message(Box::new(packet)))),
            (0, Err(_)) => Err(Status::invalid_argument("failure message length invalid")),
            _ => Err(Status::invalid_argument("failure message and failure code are mutually exclusive")),
        };
    }
    let unsupported = |code: &str| Status::invalid_argument(format!("unsupported failure code: {code}"));
    let code = match FailureCode::try_from(answer.failure_code) {
        // LND treats code 0 like TEMPORARY_CHANNEL_FAILURE. `passthrough` preserves which of the two the client sent.
        _ if answer.failure_code == 0 => return Ok(None),
        Ok(FailureCode::TemporaryChannelFailure) => return Ok(None),
        Ok(FailureCode::InvalidOnionVersion) => FrontNodeCode::InvalidOnionVersion,
        Ok(FailureCode::InvalidOnionHmac) => FrontNodeCode::InvalidOnionHmac,
        Ok(FailureCode::InvalidOnionKey) => FrontNodeCode::InvalidOnionKey,
        Ok(code) => return Err(unsupported(code.as_str_name())),
        Err(_) => return Err(unsupported(&answer.failure_code.to_string())),
    };
    answer.failure_code = 0;
    Ok(Some(Failure::Code(code)))
}

fn take_changes(answer: &mut ForwardHtlcInterceptResponse) -> Result<HtlcChanges, Status> {
    if answer.out_wire_custom_records.keys().any(|kind| *kind < CUSTOM_RECORD_MIN) {
        return Err(Status::invalid_argument(format!(
            "failed to validate custom records: custom records entry with TLV type below min: {CUSTOM_RECORD_MIN}"
        )));
    }
    Ok(HtlcChanges {
        in_amount_msat: take(&mut answer.in_amount_msat),
        out_amount_msat: take(&mut answer.out_amount_msat),
        out_wire_custom_records: take(&mut answer.out_wire_custom_records),
    })
}
