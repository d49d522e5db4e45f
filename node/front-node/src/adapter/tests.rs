use super::*;
use ResolveHoldForwardAction::{Fail, Resume, ResumeModified, Settle};
use bytes::Bytes;
use tonic::Code;

type InterceptResponse = ForwardHtlcInterceptResponse;

const KEY: CircuitKey = CircuitKey { chan_id: 1, htlc_id: 2 };
const ID: HtlcId = HtlcId { chan_id: 1, htlc_id: 2 };

fn bytes(len: usize) -> Bytes {
    vec![7; len].into()
}

fn answer(action: ResolveHoldForwardAction) -> InterceptResponse {
    InterceptResponse {
        incoming_circuit_key: Some(KEY),
        action: action.into(),
        ..InterceptResponse::default()
    }
}

fn fail(code: impl Into<i32>) -> InterceptResponse {
    InterceptResponse { failure_code: code.into(), ..answer(Fail) }
}

#[test]
fn requests_round_trip_even_if_they_are_malformed() {
    for (incoming_circuit_key, hash_len) in [(Some(KEY), 32), (Some(KEY), 31), (None, 0)] {
        let request = ForwardHtlcInterceptRequest {
            incoming_circuit_key,
            payment_hash: bytes(hash_len),
            incoming_amount_msat: 3,
            incoming_expiry: 4,
            outgoing_amount_msat: 5,
            outgoing_expiry: 6,
            outgoing_requested_chan_id: 7,
            outgoing_requested_node_id: bytes(33),
            onion_blob: bytes(1_366),
            auto_fail_height: -8,
            custom_records: [(65_536, bytes(1))].into(),
            in_wire_custom_records: [(65_544, bytes(2))].into(),
        };
        let converted = request_from_lnd(request.clone());
        assert_eq!(converted.id, incoming_circuit_key.and(Some(ID)));
        assert_eq!(request_to_lnd(converted), request);
    }
}

#[test]
fn resolutions_round_trip() {
    let code = |code| HtlcAction::Fail(Some(Failure::Code(code)));
    let message = HtlcAction::Fail(Some(Failure::Message(Box::new([7; 292]))));
    let changes = HtlcChanges {
        in_amount_msat: 3,
        out_amount_msat: 4,
        out_wire_custom_records: [(65_536, bytes(1))].into(),
    };
    let out_wire_custom_records = changes.out_wire_custom_records.clone();
    let modified = InterceptResponse {
        in_amount_msat: 3,
        out_amount_msat: 4,
        out_wire_custom_records,
        ..answer(ResumeModified)
    };
    for (wire, action) in [
        (InterceptResponse { preimage: bytes(32), ..answer(Settle) }, HtlcAction::Settle(Preimage([7; 32]))),
        (InterceptResponse { failure_message: bytes(292), ..answer(Fail) }, message),
        (answer(Fail), HtlcAction::Fail(None)),
        (fail(FailureCode::InvalidOnionVersion), code(FrontNodeCode::InvalidOnionVersion)),
        (fail(FailureCode::InvalidOnionHmac), code(FrontNodeCode::InvalidOnionHmac)),
        (fail(FailureCode::InvalidOnionKey), code(FrontNodeCode::InvalidOnionKey)),
        (answer(Resume), HtlcAction::Resume(HtlcChanges::default())),
        (modified, HtlcAction::Resume(changes)),
    ] {
        let resolution = Resolution::new(ID, action);
        assert_eq!(resolution_from_lnd(wire.clone()).unwrap(), resolution);
        assert_eq!(resolution_to_lnd(resolution), wire);
    }
}

#[test]
fn fields_that_the_action_does_not_use_are_relayed_and_have_no_effect() {
    let unused = |answer| InterceptResponse {
        preimage: bytes(32),
        out_amount_msat: 4,
        out_wire_custom_records: [(1, bytes(1))].into(),
        ..answer
    };
    for (wire, action) in [
        (
            InterceptResponse { failure_message: bytes(5), failure_code: 99, ..answer(Settle) },
            HtlcAction::Settle(Preimage([7; 32])),
        ),
        (fail(FailureCode::TemporaryChannelFailure), HtlcAction::Fail(None)),
        (answer(Resume), HtlcAction::Resume(HtlcChanges::default())),
    ] {
        let wire = unused(wire);
        let resolution = resolution_from_lnd(wire.clone()).unwrap();
        assert_eq!(resolution.action, action);
        assert_eq!(resolution_to_lnd(resolution), wire);
    }
}

#[test]
fn invalid_answers_get_lnds_errors() {
    let rejected = |answer, code, message: &str| {
        let status = resolution_from_lnd(answer).unwrap_err();
        assert_eq!((status.code(), status.message()), (code, message));
    };
    rejected(answer(Settle), Code::Unknown, "missing preimage");
    rejected(
        InterceptResponse { preimage: bytes(31), ..answer(Settle) },
        Code::Unknown,
        "invalid preimage length of 31, want 32",
    );
    let invalid = |answer, message| rejected(answer, Code::InvalidArgument, message);
    invalid(InterceptResponse::default(), "CircuitKey missing from ForwardHtlcInterceptResponse");
    invalid(InterceptResponse { action: 4, ..answer(Resume) }, "unrecognized resolve action 4");
    invalid(
        InterceptResponse { failure_message: bytes(291), ..answer(Fail) },
        "failure message length invalid",
    );
    invalid(
        InterceptResponse { failure_message: bytes(292), ..fail(FailureCode::InvalidOnionHmac) },
        "failure message and failure code are mutually exclusive",
    );
    invalid(fail(99), "unsupported failure code: 99");
    invalid(
        InterceptResponse { out_wire_custom_records: [(65_535, bytes(0))].into(), ..answer(ResumeModified) },
        "failed to validate custom records: custom records entry with TLV type below min: 65536",
    );
}

#[test]
fn only_final_and_forward_fail_events_report_an_outcome() {
    let end = |settled, offchain| {
        (
            Some(Event::FinalHtlcEvent(routerrpc::FinalHtlcEvent { settled, offchain })),
            HtlcEventKind::Final { settled, offchain },
        )
    };
    for (event, kind) in [
        end(true, false),
        end(false, true),
        (Some(Event::ForwardFailEvent(Default::default())), HtlcEventKind::ForwardFailed),
        (Some(Event::SettleEvent(Default::default())), HtlcEventKind::Other),
        (Some(Event::LinkFailEvent(Default::default())), HtlcEventKind::Other),
        (None, HtlcEventKind::Other),
    ] {
        let event =
            routerrpc::HtlcEvent { incoming_channel_id: 1, incoming_htlc_id: 2, event, ..Default::default() };
        assert_eq!(event_from_lnd(&event), HtlcEvent { id: ID, kind });
    }
}
