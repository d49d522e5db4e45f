//! Checks our definitions against LND's wire format. The bytes here are built from the field numbers and types in LND's
//! own `lnrpc/**/*.proto`, not from ours. A wrong field number would fail silently, and a wrong type would terminate
//! the stream.

use mux_proto::chainrpc::BlockEpoch;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use mux_proto::lnrpc::{
    Chain, Channel, ChannelCloseSummary, ChannelConstraints, ChannelEventUpdate, CloseChannelRequest,
    CloseStatusUpdate, ClosedChannelsResponse, GetInfoResponse, GetStateResponse, Htlc, ListChannelsResponse,
    LookupHtlcResolutionRequest, LookupHtlcResolutionResponse, PendingUpdate, WalletState,
    close_status_update::Update, failure::FailureCode,
};
use mux_proto::lnrpc::{ChannelPoint, channel_point::FundingTxid};
use mux_proto::routerrpc::htlc_event::{Event, EventType};
use mux_proto::routerrpc::{
    CircuitKey, FailureDetail, FinalHtlcEvent, ForwardEvent, ForwardFailEvent, ForwardHtlcInterceptRequest,
    ForwardHtlcInterceptResponse, HtlcEvent, HtlcInfo, LinkFailEvent, ResolveHoldForwardAction, SettleEvent,
    SubscribedEvent,
};
use prost::Message;

/// Encodes a varint field: a number, a boolean or an enum value.
fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

/// Encodes a length-delimited field: a string, bytes, a message or a map entry.
fn block(field: u64, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [varint(field << 3 | 2), varint(content.len() as u64), content.to_vec()].concat()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn read<M: Message + Default>(fields: &[Vec<u8>]) -> M {
    M::decode(fields.concat().as_slice()).unwrap()
}

fn info_bytes() -> Vec<u8> {
    [number(1, 800), number(2, 720), number(3, 1_001), number(4, 1_000)].concat()
}

fn info() -> Option<HtlcInfo> {
    Some(HtlcInfo {
        incoming_timelock: 800,
        outgoing_timelock: 720,
        incoming_amt_msat: 1_001,
        outgoing_amt_msat: 1_000,
    })
}

#[test]
fn each_kind_of_htlc_event_is_decoded_from_lnds_wire_format() {
    let failed =
        [block(1, info_bytes()), number(2, 15), number(3, 6), block(4, "insufficient bandwidth")].concat();
    let link_fail = LinkFailEvent {
        info: info(),
        wire_failure: FailureCode::TemporaryChannelFailure as i32,
        failure_detail: FailureDetail::InsufficientBalance as i32,
        failure_string: "insufficient bandwidth".into(),
    };
    let kinds = [
        (block(7, block(1, info_bytes())), Event::ForwardEvent(ForwardEvent { info: info() })),
        (block(8, []), Event::ForwardFailEvent(ForwardFailEvent {})),
        (block(9, block(1, [7; 32])), Event::SettleEvent(SettleEvent { preimage: vec![7; 32].into() })),
        (block(10, failed), Event::LinkFailEvent(link_fail)),
        (block(11, []), Event::SubscribedEvent(SubscribedEvent {})),
        (
            block(12, [number(1, 1), number(2, 1)].concat()),
            Event::FinalHtlcEvent(FinalHtlcEvent { settled: true, offchain: true }),
        ),
    ];
    for (bytes, event) in kinds {
        let head = [number(1, 11), number(2, 12), number(3, 13), number(4, 14), number(5, 15), number(6, 3)];
        let expected = HtlcEvent {
            incoming_channel_id: 11,
            outgoing_channel_id: 12,
            incoming_htlc_id: 13,
            outgoing_htlc_id: 14,
            timestamp_ns: 15,
            event_type: EventType::Forward as i32,
            event: Some(event),
        };
        assert_eq!(read::<HtlcEvent>(&[head.concat(), bytes]), expected);
    }
}

#[test]
fn an_intercepted_htlc_is_decoded_from_lnds_wire_format() {
    let record = |key: u64, value: &str| [number(1, key), block(2, value)].concat();
    let request: ForwardHtlcInterceptRequest = read(&[
        block(1, [number(1, 21), number(2, 22)].concat()),
        block(2, [3; 32]),
        number(3, 1_000),
        number(4, 720),
        number(5, 1_001),
        number(6, 800),
        number(7, u64::MAX),
        block(8, record(65_536, "lnd's")),
        block(9, [9; 1_366]),
        number(10, 781),
        block(11, record(65_537, "peer's")),
        block(12, [2; 33]),
    ]);
    let expected = ForwardHtlcInterceptRequest {
        incoming_circuit_key: Some(CircuitKey { chan_id: 21, htlc_id: 22 }),
        payment_hash: vec![3; 32].into(),
        outgoing_amount_msat: 1_000,
        outgoing_expiry: 720,
        incoming_amount_msat: 1_001,
        incoming_expiry: 800,
        outgoing_requested_chan_id: u64::MAX,
        custom_records: [(65_536, "lnd's".into())].into(),
        onion_blob: vec![9; 1_366].into(),
        auto_fail_height: 781,
        in_wire_custom_records: [(65_537, "peer's".into())].into(),
        outgoing_requested_node_id: vec![2; 33].into(),
    };
    assert_eq!(request, expected);
}

#[test]
fn interceptor_responses_are_encoded_in_lnds_wire_format() {
    let key = [number(1, 21), number(2, 22)].concat();
    let answer = |action: ResolveHoldForwardAction| ForwardHtlcInterceptResponse {
        incoming_circuit_key: Some(CircuitKey { chan_id: 21, htlc_id: 22 }),
        action: action as i32,
        ..Default::default()
    };
    let settle = ForwardHtlcInterceptResponse {
        preimage: vec![7; 32].into(),
        ..answer(ResolveHoldForwardAction::Settle)
    };
    // Default values are not encoded, and SETTLE is the zero value.
    assert_eq!(settle.encode_to_vec(), [block(1, &key), block(3, [7; 32])].concat());
    let message = ForwardHtlcInterceptResponse {
        failure_message: vec![8; 292].into(),
        ..answer(ResolveHoldForwardAction::Fail)
    };
    assert_eq!(message.encode_to_vec(), [block(1, &key), number(2, 1), block(4, [8; 292])].concat());
    for (code, lnd) in [
        (FailureCode::InvalidOnionVersion, 8),
        (FailureCode::InvalidOnionHmac, 9),
        (FailureCode::InvalidOnionKey, 10),
        (FailureCode::TemporaryChannelFailure, 15),
    ] {
        let code = ForwardHtlcInterceptResponse {
            failure_code: code as i32,
            ..answer(ResolveHoldForwardAction::Fail)
        };
        assert_eq!(code.encode_to_vec(), [block(1, &key), number(2, 1), number(5, lnd)].concat());
    }
    let resume = answer(ResolveHoldForwardAction::Resume);
    assert_eq!(resume.encode_to_vec(), [block(1, &key), number(2, 2)].concat());
    let modified = ForwardHtlcInterceptResponse {
        in_amount_msat: 5,
        out_amount_msat: 6,
        ..answer(ResolveHoldForwardAction::ResumeModified)
    };
    let expected = [block(1, &key), number(2, 3), number(6, 5), number(7, 6)].concat();
    assert_eq!(modified.encode_to_vec(), expected);
}

#[test]
fn node_info_wallet_state_and_block_epochs_are_decoded_from_lnds_wire_format() {
    let info: GetInfoResponse = read(&[
        block(1, "02ab"),
        block(2, "alice"),
        number(3, 1),
        number(4, 2),
        number(5, 3),
        number(6, 812_345),
        block(8, "00ff"),
        number(9, 1),
        number(99, 1), // a field of a later version
        block(12, "02ab@alice:9735"),
        number(13, 1_700_000_000),
        block(14, "0.21.2-beta commit=v0.21.2-beta"),
        number(15, 4),
        block(16, [block(1, "bitcoin"), block(2, "mainnet")].concat()),
        number(18, 1),
        block(19, [number(1, 25), block(2, block(2, "route-blinding"))].concat()),
        number(21, 1),
        number(22, 1),
        number(23, 1),
    ]);
    let expected = GetInfoResponse {
        identity_pubkey: "02ab".into(),
        alias: "alice".into(),
        num_pending_channels: 1,
        num_active_channels: 2,
        num_peers: 3,
        block_height: 812_345,
        block_hash: "00ff".into(),
        synced_to_chain: true,
        uris: vec!["02ab@alice:9735".into()],
        best_header_timestamp: 1_700_000_000,
        version: "0.21.2-beta commit=v0.21.2-beta".into(),
        num_inactive_channels: 4,
        #[allow(deprecated, reason = "LND still sets it")]
        chains: vec![Chain { chain: "bitcoin".into(), network: "mainnet".into() }],
        synced_to_graph: true,
        features: [(25, mux_proto::lnrpc::Feature { name: "route-blinding".into(), ..Default::default() })]
            .into(),
        require_htlc_interceptor: true,
        store_final_htlc_resolutions: true,
        wallet_synced: true,
        ..Default::default()
    };
    assert_eq!(info, expected);

    let states = [
        (0, WalletState::NonExisting),
        (1, WalletState::Locked),
        (2, WalletState::Unlocked),
        (3, WalletState::RpcActive),
        (4, WalletState::ServerActive),
        (255, WalletState::WaitingToStart),
    ];
    for (lnd, state) in states {
        assert_eq!(read::<GetStateResponse>(&[number(1, lnd)]).state(), state);
    }
    let epoch = BlockEpoch { hash: vec![5; 32].into(), height: 812_346 };
    assert_eq!(read::<BlockEpoch>(&[block(1, [5; 32]), number(2, 812_346)]), epoch);
}

fn channel_bytes() -> Vec<u8> {
    let htlc = [
        number(1, 1),
        number(2, 250),
        block(3, [3; 32]),
        number(4, 800),
        number(5, 22),
        number(6, 12),
        number(7, 14),
        number(8, 1),
    ];
    let limits =
        [number(1, 144), number(2, 10_000), number(3, 354), number(4, 5), number(5, 6), number(6, 483)];
    [
        number(1, 1),
        block(2, "03cd"),
        block(3, "ab:1"),
        number(4, 21),
        number(5, 1_000_000),
        number(6, 400_000),
        number(7, 590_000),
        number(8, 2_810),
        number(11, 250),
        number(14, 77),
        block(15, htlc.concat()),
        number(17, 1),
        number(18, 1),
        number(24, 9),
        block(29, limits.concat()),
        block(30, limits.concat()),
        // Repeated numbers are packed.
        block(31, [varint(17_592_186_044_416), varint(17_592_186_044_417)].concat()),
        number(32, 1),
        number(33, 23),
        number(35, 24),
    ]
    .concat()
}

fn channel() -> Channel {
    let limits = Some(ChannelConstraints {
        csv_delay: 144,
        chan_reserve_sat: 10_000,
        dust_limit_sat: 354,
        max_pending_amt_msat: 5,
        min_htlc_msat: 6,
        max_accepted_htlcs: 483,
    });
    Channel {
        lifetime: 0,
        uptime: 9,
        active: true,
        remote_pubkey: "03cd".into(),
        channel_point: "ab:1".into(),
        chan_id: 21,
        capacity: 1_000_000,
        local_balance: 400_000,
        remote_balance: 590_000,
        commit_fee: 2_810,
        unsettled_balance: 250,
        total_satoshis_received: 0,
        num_updates: 77,
        pending_htlcs: vec![Htlc {
            incoming: true,
            amount: 250,
            hash_lock: vec![3; 32].into(),
            expiration_height: 800,
            htlc_index: 22,
            forwarding_channel: 12,
            forwarding_htlc_index: 14,
            locked_in: true,
        }],
        private: true,
        initiator: true,
        local_constraints: limits,
        remote_constraints: limits,
        alias_scids: vec![17_592_186_044_416, 17_592_186_044_417],
        zero_conf: true,
        zero_conf_confirmed_scid: 23,
        peer_scid_alias: 24,
        ..Default::default()
    }
}

#[test]
fn channels_and_channel_events_are_decoded_from_lnds_wire_format() {
    let listed: ListChannelsResponse = read(&[block(11, channel_bytes())]);
    assert_eq!(listed.channels, [channel()]);

    let point = ChannelPoint {
        output_index: 1,
        funding_txid: Some(FundingTxid::FundingTxidBytes(vec![4; 32].into())),
    };
    let point_bytes = [block(1, [4; 32]), number(3, 1)].concat();
    let pending = PendingUpdate { txid: vec![4; 32].into(), output_index: 1, ..Default::default() };
    let pending_bytes = [block(1, [4; 32]), number(2, 1)].concat();
    let closed_bytes = [block(1, "ab:1"), number(2, 21), number(7, 812_000), number(10, 2)].concat();
    let closed = ChannelCloseSummary {
        channel_point: "ab:1".into(),
        chan_id: 21,
        close_height: 812_000,
        close_type: 2,
        ..Default::default()
    };
    let updated = mux_proto::lnrpc::ChannelCommitUpdate { channel: Some(channel()) };
    let events = [
        (1, channel_bytes(), 0, Changed::OpenChannel(channel()), UpdateType::OpenChannel),
        (2, closed_bytes.clone(), 1, Changed::ClosedChannel(closed.clone()), UpdateType::ClosedChannel),
        (3, point_bytes.clone(), 2, Changed::ActiveChannel(point.clone()), UpdateType::ActiveChannel),
        (4, point_bytes.clone(), 3, Changed::InactiveChannel(point.clone()), UpdateType::InactiveChannel),
        (
            6,
            pending_bytes.clone(),
            4,
            Changed::PendingOpenChannel(pending.clone()),
            UpdateType::PendingOpenChannel,
        ),
        (
            7,
            point_bytes.clone(),
            5,
            Changed::FullyResolvedChannel(point.clone()),
            UpdateType::FullyResolvedChannel,
        ),
        (8, point_bytes, 6, Changed::ChannelFundingTimeout(point), UpdateType::ChannelFundingTimeout),
        (9, block(1, channel_bytes()), 7, Changed::UpdatedChannel(updated), UpdateType::ChannelUpdate),
    ];
    for (field, bytes, number_of_type, channel, kind) in events {
        let event: ChannelEventUpdate = read(&[block(field, bytes), number(5, number_of_type)]);
        assert_eq!(event, ChannelEventUpdate { r#type: kind as i32, channel: Some(channel) });
    }

    assert_eq!(read::<ClosedChannelsResponse>(&[block(1, closed_bytes)]).channels, [closed]);
    let update: CloseStatusUpdate = read(&[block(1, pending_bytes)]);
    assert_eq!(update.update, Some(Update::ClosePending(pending)));
}

#[test]
fn lookup_and_close_requests_are_encoded_in_lnds_wire_format() {
    let lookup = LookupHtlcResolutionRequest { chan_id: 21, htlc_index: 22 };
    assert_eq!(lookup.encode_to_vec(), [number(1, 21), number(2, 22)].concat());
    let answer = LookupHtlcResolutionResponse { settled: true, offchain: true };
    assert_eq!(read::<LookupHtlcResolutionResponse>(&[number(1, 1), number(2, 1)]), answer);
    let point =
        ChannelPoint { output_index: 1, funding_txid: Some(FundingTxid::FundingTxidStr("ab".into())) };
    let close = CloseChannelRequest { channel_point: Some(point), force: true };
    let expected = [block(1, [block(2, "ab"), number(3, 1)].concat()), number(2, 1)].concat();
    assert_eq!(close.encode_to_vec(), expected);
}
