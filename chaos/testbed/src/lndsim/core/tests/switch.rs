//! Tests of the interceptor slot, HTLC delivery, responses, and failures that the client is not notified of.

use super::*;
use mux_proto::{
    lnrpc::failure::FailureCode,
    routerrpc::{FailureDetail, HtlcInfo, LinkFailEvent},
};

#[test]
fn a_second_interceptor_is_refused_with_lnds_error_until_the_first_disconnects() {
    let mut fixture = Fixture::new();
    let first = fixture.connect();
    let refused = fixture.apply(Input::StreamOpened(StreamId(77))).unwrap_err();
    assert_eq!(refused.to_string(), "interceptor already exists");
    fixture.apply(Input::StreamClosed(first)).unwrap();
    fixture.connect();
    assert_eq!(fixture.core.state().streams_refused, 1);
}

#[test]
fn a_new_stream_receives_nothing_until_the_first_htlc() {
    let (mut fixture, _) = Fixture::connected();
    fixture.mine(3);
    assert!(fixture.take_deliveries().is_empty() && fixture.closed.is_empty());
    let key = fixture.add(1);
    let request = fixture.deliveries[0].clone();
    assert_eq!(fixture.take_deliveries(), [key]);
    assert_eq!(request.auto_fail_height, i32::try_from(EXPIRY - 19).unwrap());
    assert_eq!(request.onion_blob.len(), 1366);
}

#[test]
fn a_half_open_connection_holds_the_slot_until_the_node_notices() {
    let (mut fixture, stream) = Fixture::connected();
    let cut = ctl::CutStreamsRequest { hold_slot_ms: 5_000, ..Default::default() };
    fixture.command(Command::CutStreams(cut));
    fixture.apply(Input::StreamClosed(stream)).unwrap();
    let key = fixture.add(1);
    assert!(fixture.take_deliveries().is_empty(), "a dead client should receive no HTLC");
    fixture.now_ms += 4_999;
    assert_eq!(fixture.apply(Input::StreamOpened(StreamId(50))), Err(Rejected::SlotTaken));
    fixture.now_ms += 1;
    assert_eq!(fixture.core.next_deadline_ms(), Some(fixture.now_ms));
    fixture.apply(Input::Tick).unwrap();
    fixture.connect();
    assert_eq!(fixture.take_deliveries(), [key], "the held HTLC should go to the next client");
}

#[test]
fn held_htlcs_are_replayed_in_random_order_at_reconnect() {
    let (mut fixture, stream) = Fixture::connected();
    let keys: Vec<HtlcKey> = (0..40).map(|n| fixture.add(n)).collect();
    fixture.take_deliveries();
    fixture.apply(Input::StreamClosed(stream)).unwrap();
    fixture.connect();
    let mut replayed = fixture.take_deliveries();
    assert_ne!(replayed, keys, "the replay order should be random");
    replayed.sort();
    assert_eq!(replayed, keys);
    assert!(fixture.entry(keys[0]).offers == 2);
}

#[test]
fn without_an_interceptor_new_htlcs_fail_and_replayed_htlcs_are_held() {
    let (mut fixture, stream, held) = Fixture::with_held_htlc();
    fixture.apply(Input::StreamClosed(stream)).unwrap();
    fixture.now_ms += 70;
    let new = fixture.add(2);
    assert_eq!(fixture.failed_with(new), Some(Code::TemporaryChannelFailure));
    assert_eq!((fixture.entry(new).unheld_ms, fixture.entry(held).unheld_ms), (Some(70), None));
    fixture.crash();
    assert_eq!(fixture.core.state().held_htlcs, 1, "a replayed HTLC is held without a client");
    fixture.take_deliveries();
    fixture.connect();
    assert_eq!(fixture.take_deliveries(), [held]);
}

#[test]
fn without_require_interceptor_a_disconnect_resumes_the_held_htlcs() {
    let mut fixture = Fixture::new();
    fixture.flags(ctl::SetFlagsRequest { require_interceptor: Some(false), ..Default::default() });
    let stream = fixture.connect();
    let key = fixture.add(1);
    fixture.apply(Input::StreamClosed(stream)).unwrap();
    assert_eq!(fixture.failed_with(key), Some(Code::UnknownNextPeer), "no such channel");
    let alone = fixture.add(2);
    assert_eq!(fixture.failed_with(alone), Some(Code::UnknownNextPeer));
}

#[test]
fn an_unknown_or_repeated_key_kills_the_stream() {
    let (mut fixture, stream) = Fixture::connected();
    let (key, other) = (fixture.add(1), fixture.add(2));
    fixture.settle(stream, key, 1);
    assert!(fixture.closed.is_empty());
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.stream_error(), "forward does not exist: (Chan ID=500:1:0, HTLC ID=0)");
    fixture.settle(stream, other, 2);
    assert_eq!(fixture.stage(other), ctl::Stage::Locked, "responses after an invalid one are dropped");
    fixture.take_deliveries();
    let stream = fixture.connect();
    assert_eq!(fixture.take_deliveries(), [other]);
    fixture.settle(stream, HtlcKey { chan_id: 3 << 40, htlc_id: 9 }, 2);
    assert_eq!(fixture.stream_error(), "forward does not exist: (Chan ID=3:0:0, HTLC ID=9)");
    assert_eq!(fixture.core.state().streams_killed, 2);
}

#[test]
fn every_invalid_response_gets_lnds_error_and_leaves_the_htlc_held() {
    use tonic::Code::{InvalidArgument, Unknown};
    type Change = fn(&mut ForwardHtlcInterceptResponse);
    let fail = |response: &mut ForwardHtlcInterceptResponse| response.action = 1;
    let cases: [(Change, tonic::Code, &str); 9] = [
        (
            |r| r.incoming_circuit_key = None,
            InvalidArgument,
            "CircuitKey missing from ForwardHtlcInterceptResponse",
        ),
        (|_| {}, Unknown, "missing preimage"),
        (|r| r.preimage = vec![1; 31].into(), Unknown, "invalid preimage length of 31, want 32"),
        (|r| r.preimage = vec![9; 32].into(), Unknown, "preimage does not match hash"),
        (|r| r.action = 17, InvalidArgument, "unrecognized resolve action 17"),
        (
            |r| (r.action, r.failure_message) = (1, vec![0; 291].into()),
            InvalidArgument,
            "failure message length invalid",
        ),
        (
            |r| (r.action, r.failure_message, r.failure_code) = (1, vec![0; 292].into(), 15),
            InvalidArgument,
            "failure message and failure code are mutually exclusive",
        ),
        (
            |r| (r.action, r.failure_code) = (1, 12),
            InvalidArgument,
            "unsupported failure code: FEE_INSUFFICIENT",
        ),
        (
            |r| {
                r.action = 3;
                r.out_wire_custom_records.insert(65_535, vec![1].into());
            },
            InvalidArgument,
            "failed to validate custom records",
        ),
    ];
    let (mut fixture, mut stream, key) = Fixture::with_held_htlc();
    for (change, code, text) in cases {
        fixture.answer(stream, key, change);
        let (killed, error) = fixture.closed.pop().expect(text);
        assert_eq!((killed, error.code, error.text.as_str()), (stream, code, text));
        fixture.take_deliveries();
        stream = fixture.connect();
        assert_eq!(fixture.take_deliveries(), [key], "still held after {text}");
    }
    fixture.answer(stream, key, fail);
    assert_eq!(fixture.failed_with(key), Some(Code::TemporaryChannelFailure), "code 0");
}

#[test]
fn a_failure_message_of_292_bytes_reaches_the_payer_as_the_virtual_nodes_failure() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.answer(stream, key, |r| (r.action, r.failure_message) = (1, vec![7; 292].into()));
    assert_eq!(fixture.outcome(key), Some(Resolution::Fail(Failure::VirtualNode(vec![7; 292]))));
    assert_eq!(fixture.resolution(key), Some((false, true)));
    assert!(
        fixture.events.iter().any(|(at, event)| *at == key && matches!(event, Event::ForwardFailEvent(_)))
    );
}

#[test]
fn a_failure_code_reaches_the_payer_as_the_front_nodes_failure() {
    let codes = [
        (15, Code::TemporaryChannelFailure, 0x1007),
        (8, Code::InvalidOnionVersion, 0xc004),
        (9, Code::InvalidOnionHmac, 0xc005),
        (10, Code::InvalidOnionKey, 0xc006),
    ];
    for (number, code, bolt4) in codes {
        let (mut fixture, stream, key) = Fixture::with_held_htlc();
        fixture.answer(stream, key, |r| (r.action, r.failure_code) = (1, number));
        assert_eq!(fixture.outcome(key), Some(Resolution::Fail(Failure::FrontNode(code))));
        let Some(ctl::outcome::Result::Failed(failure)) = fixture.entry(key).outcome.unwrap().result else {
            panic!("not failed")
        };
        assert_eq!(failure.bolt4_code, bolt4);
        assert_eq!(failure.speaker(), ctl::htlc_failure::Speaker::FrontNode);
    }
}

#[test]
fn a_held_htlc_is_failed_silently_at_expiry_minus_19_and_a_later_answer_kills_the_stream() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.mine_to(EXPIRY - 20);
    assert_eq!(fixture.stage(key), ctl::Stage::Locked);
    fixture.mine(1);
    assert_eq!(fixture.failed_with(key), Some(Code::TemporaryChannelFailure));
    assert_eq!((fixture.take_deliveries().len(), fixture.closed.len()), (1, 0), "LND fails it silently");
    fixture.settle(stream, key, 1);
    assert!(fixture.stream_error().starts_with("forward does not exist"));
    assert!(!fixture.entry(key).preimage_revealed);
}

#[test]
fn an_htlc_with_fewer_than_22_blocks_left_fails_without_being_intercepted() {
    let (mut fixture, _) = Fixture::connected();
    fixture.mine_to(EXPIRY - 22);
    let just = fixture.add(1);
    assert_eq!(fixture.take_deliveries(), [just]);
    fixture.mine(1);
    let late = fixture.add(2);
    assert_eq!(fixture.failed_with(late), Some(Code::ExpiryTooSoon));
    let far = fixture.add_with(ctl::AddHtlcRequest { incoming_expiry: u32::MAX, ..Fixture::request(3) });
    assert_eq!(fixture.failed_with(far), Some(Code::ExpiryTooFar));
    assert!(fixture.take_deliveries().is_empty());
}

#[test]
fn a_peer_flap_in_the_last_22_blocks_fails_a_held_htlc_without_notifying_the_client() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.mine_to(EXPIRY - 21);
    assert_eq!(fixture.stage(key), ctl::Stage::Locked);
    fixture.flap();
    assert_eq!(fixture.failed_with(key), Some(Code::ExpiryTooSoon));
    assert_eq!(fixture.final_events(key), [(false, true)]);
    assert_eq!(fixture.core.state().held_htlcs, 1, "the HTLC should stay in the held set");
    fixture.settle(stream, key, 1);
    assert!(fixture.closed.is_empty(), "a spurious response should not close the stream");
    assert!(!fixture.entry(key).preimage_revealed && fixture.settle_events(key) == 0);
    assert_eq!(fixture.resolution(key), Some((false, true)));
}

#[test]
fn a_settle_closes_the_stream_if_the_nodes_own_failure_is_already_in_the_mailbox() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.limit(ctl::Stage::Mailbox);
    fixture.mine_to(EXPIRY - 21);
    fixture.flap();
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.stream_error(), "mailbox already has packet");
    fixture.limit(ctl::Stage::Final);
    assert_eq!(fixture.failed_with(key), Some(Code::ExpiryTooSoon));
}

#[test]
fn a_late_settle_for_an_htlc_that_the_node_failed_is_silently_ignored() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.command(Command::FailHtlc(ctl::FailHtlcRequest { chan_id: key.chan_id, htlc_id: key.htlc_id }));
    assert_eq!(fixture.resolution(key), Some((false, true)));
    fixture.settle(stream, key, 1);
    assert!(fixture.closed.is_empty());
    assert_eq!(fixture.failed_with(key), Some(Code::TemporaryChannelFailure));
}

#[test]
fn a_link_flap_does_not_replay_a_held_htlc() {
    let (mut fixture, stream) = Fixture::connected();
    let (held, answered) = (fixture.add(1), fixture.add(2));
    fixture.limit(ctl::Stage::Mailbox);
    fixture.settle(stream, answered, 2);
    fixture.take_deliveries();
    fixture.flap();
    assert!(fixture.take_deliveries().is_empty(), "neither HTLC should be replayed");
    assert_eq!((fixture.stage(held), fixture.stage(answered)), (ctl::Stage::Locked, ctl::Stage::Mailbox));
}

#[test]
fn resuming_an_htlc_for_a_virtual_scid_fails_it_with_unknown_next_peer() {
    let (mut fixture, stream, key) = Fixture::with_held_htlc();
    fixture.resume(stream, key);
    assert_eq!(fixture.failed_with(key), Some(Code::UnknownNextPeer));
    let info = HtlcInfo {
        incoming_timelock: EXPIRY,
        outgoing_timelock: EXPIRY - 80,
        incoming_amt_msat: 1_001_000,
        outgoing_amt_msat: 1_000_000,
    };
    let event = LinkFailEvent {
        info: Some(info),
        wire_failure: FailureCode::UnknownNextPeer.into(),
        failure_detail: FailureDetail::NoDetail.into(),
        failure_string: "UnknownNextPeer".to_owned(),
    };
    assert!(fixture.events.contains(&(key, Event::LinkFailEvent(event))), "{:?}", fixture.events);
}

#[test]
fn a_forward_with_insufficient_balance_emits_a_link_failure() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 0);
    let stream = fixture.connect();
    let key =
        fixture.add_with(ctl::AddHtlcRequest { outgoing_requested_chan_id: OUT_CHAN, ..Fixture::request(1) });
    fixture.resume(stream, key);
    assert_eq!(fixture.failed_with(key), Some(Code::TemporaryChannelFailure));
    let Some((_, Event::LinkFailEvent(event))) = fixture.events.first() else {
        panic!("{:?}", fixture.events)
    };
    assert_eq!(event.failure_detail(), FailureDetail::InsufficientBalance);
    assert_eq!(event.failure_string, "insufficient bandwidth to route htlc");
}

#[test]
fn a_forward_must_pay_a_positive_inbound_fee_and_its_amount_despite_a_discount() {
    for (base_msat, rate_ppm, incoming_amount_msat, is_forwarded) in
        [(5, 1_999, 10_024, true), (5, 1_999, 10_023, false), (-5, 0, 10_000, true), (-5, 0, 9_999, false)]
    {
        let mut fixture = Fixture::new();
        fixture.open(OUT_CHAN, 5_000_000);
        fixture.command(Command::SetInboundFee { chan_id: 0, base_msat, rate_ppm });
        let stream = fixture.connect();
        let outgoing_amount_msat = 10_000;
        let key = fixture.add_with(ctl::AddHtlcRequest {
            incoming_amount_msat,
            outgoing_amount_msat,
            ..Fixture::forward()
        });
        fixture.resume(stream, key);
        assert_eq!(fixture.failed_with(key).is_none(), is_forwarded, "{incoming_amount_msat}");
    }
}

#[test]
fn a_resumed_htlc_is_forwarded_and_settles_from_downstream() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 5_000_000);
    let stream = fixture.connect();
    let key = fixture.add_with(Fixture::forward());
    fixture.resume(stream, key);
    assert_eq!(fixture.resolution(key), Some((true, true)));
    assert_eq!(fixture.entry(key).forwarded_chan_id, OUT_CHAN);
    assert!(fixture.events.iter().any(|(_, event)| matches!(event, Event::ForwardEvent(_))));
}

#[test]
fn a_resumed_htlc_is_replayed_after_a_link_flap_and_forwarded_only_once() {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 5_000_000);
    let hold = ctl::set_downstream_request::Behaviour::Hold.into();
    fixture.command(Command::SetDownstream(ctl::SetDownstreamRequest { chan_id: OUT_CHAN, behaviour: hold }));
    let stream = fixture.connect();
    let key = fixture.add_with(Fixture::forward());
    fixture.resume(stream, key);
    assert_eq!(fixture.pending()[0].forwarding_channel, OUT_CHAN);
    fixture.take_deliveries();
    fixture.flap();
    assert_eq!(fixture.take_deliveries(), [key], "a resumed HTLC should be replayed");
    fixture.resume(stream, key);
    let forwards = fixture.events.iter().filter(|(_, event)| matches!(event, Event::ForwardEvent(_)));
    assert_eq!(forwards.count(), 1, "forwarded once");
    let settle = ctl::SetDownstreamRequest { chan_id: OUT_CHAN, behaviour: 1 };
    fixture.command(Command::SetDownstream(settle));
    assert_eq!(fixture.resolution(key), Some((true, true)));
    assert!(fixture.core.state().complaints.is_empty());
}

#[test]
fn a_contradictory_response_is_recorded_as_a_client_error() {
    let (mut fixture, stream) = Fixture::connected();
    fixture.limit(ctl::Stage::Mailbox);
    let (settled, failed) = (fixture.add(1), fixture.add(2));
    fixture.settle(stream, settled, 1);
    fixture.fail(stream, failed);
    fixture.crash();
    let stream = fixture.connect();
    fixture.settle(stream, failed, 2);
    assert!(fixture.core.state().complaints.is_empty(), "a FAIL lost in a crash may be reversed");
    fixture.fail(stream, settled);
    assert_eq!(fixture.core.state().complaints, [format!("{settled}: answered SETTLE, then FAIL")]);
}

#[test]
fn settling_a_failed_htlc_on_chain_is_recorded_as_a_client_error() {
    let mut fixture = Fixture::new();
    fixture.limit(ctl::Stage::Signed);
    let stream = fixture.connect();
    let key = fixture.add(1);
    fixture.fail(stream, key);
    fixture.close(ctl::force_close_request::Commitment::Local);
    fixture.settle(stream, key, 1);
    assert_eq!(fixture.core.state().complaints.len(), 1);
}

#[test]
fn a_client_that_does_not_read_blocks_htlc_delivery_auto_fail_and_responses() {
    let (mut fixture, stream, first) = Fixture::with_held_htlc();
    fixture.reading = false;
    let (second, third) = (fixture.add(2), fixture.add(3));
    assert_eq!(fixture.take_deliveries(), [first, second], "the third HTLC should not be sent");
    assert!(fixture.core.state().blocked_on_send);
    fixture.settle(stream, first, 1);
    fixture.mine_to(EXPIRY - 19);
    assert_eq!(fixture.stage(first), ctl::Stage::Locked, "neither settled nor failed");
    fixture.reading = true;
    fixture.apply(Input::StreamSent(stream)).unwrap();
    assert_eq!(fixture.resolution(first), Some((true, true)), "the settle was queued before the block");
    assert_eq!(fixture.failed_with(second), Some(Code::TemporaryChannelFailure));
    assert_eq!(fixture.failed_with(third), Some(Code::TemporaryChannelFailure));
}

#[test]
fn a_blocked_event_loop_continues_when_the_client_disconnects() {
    let (mut fixture, stream) = Fixture::connected();
    fixture.reading = false;
    let (first, second) = (fixture.add(1), fixture.add(2));
    fixture.apply(Input::StreamClosed(stream)).unwrap();
    fixture.reading = true;
    fixture.take_deliveries();
    fixture.connect();
    let mut delivered = fixture.take_deliveries();
    delivered.sort();
    assert_eq!(delivered, [first, second]);
}

#[test]
fn a_forward_by_node_id_is_delivered_with_u64_max_as_its_outgoing_channel() {
    let (mut fixture, _) = Fixture::connected();
    let request =
        ctl::AddHtlcRequest { outgoing_requested_node_id: vec![2; 33].into(), ..Fixture::request(1) };
    fixture.add_with(request);
    assert_eq!(fixture.deliveries[0].outgoing_requested_chan_id, u64::MAX);
    assert_eq!(fixture.deliveries[0].outgoing_requested_node_id.len(), 33);
}
