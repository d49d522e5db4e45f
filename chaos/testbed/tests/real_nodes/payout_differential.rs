//! Sends the same requests to LND and to a replica, each for a new invoice, and compares the answers.

use super::payouts::{Order, Payouts, SEND, TRACK, payments, succeeded};
use super::{Backend, RpcClient, TIMEOUT, free_ports, rpc, wait_until};
use bitcoin::bech32::Fe32;
use bitcoin::secp256k1::{Secp256k1, SecretKey};
use lightning_invoice::{
    PaymentSecret, RawBolt11Invoice, RawTaggedField, SignedRawBolt11Invoice, TaggedField,
};
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, CancelInvoiceMsg, SettleInvoiceMsg};
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{self, Payment, PaymentFailureReason};
use mux_proto::routerrpc::{
    ForwardHtlcInterceptResponse, ResolveHoldForwardAction, SendPaymentRequest, TrackPaymentRequest,
    TrackPaymentsRequest,
};
use mux_raft::types::Preimage;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

const AMOUNT_SAT: i64 = 100_000;

type Change = Box<dyn Fn(&mut SendPaymentRequest)>;

async fn start(backend: Backend) -> Payouts {
    let setup = Box::pin(Payouts::start(backend.without_delay(), None)).await;
    assert!(setup.network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    setup.network.fronts[0].wait_in_graph(&setup.network.payers[0], &setup.network.payers[1]).await;
    setup
}

/// Returns alice's client and a replica's.
fn both(setup: &Payouts) -> [&RpcClient; 2] {
    [&setup.network.fronts[0].client, &setup.clients[0]]
}

async fn invoice(setup: &Payouts, request: lnrpc::Invoice) -> Order {
    let added = setup.network.payers[1].client.call("/lnrpc.Lightning/AddInvoice", request).await;
    let lnrpc::AddInvoiceResponse { payment_request, .. } = added.unwrap();
    let mut order = Order::of(payment_request);
    order.request.fee_limit_sat = 1_000;
    order
}

fn of_value(value: i64) -> lnrpc::Invoice {
    lnrpc::Invoice { value, ..Default::default() }
}

/// Removes what differs between two payments of equal invoices, and what docs/sending.md lists as different.
fn comparable(mut payment: Payment) -> Payment {
    if payment.status() != PaymentStatus::InFlight {
        payment.htlcs.retain(|htlc| htlc.status() == HtlcStatus::Succeeded);
    }
    for htlc in &mut payment.htlcs {
        (htlc.attempt_id, htlc.attempt_time_ns, htlc.resolve_time_ns) = (0, 0, 0);
        htlc.preimage = vec![0; htlc.preimage.len()].into();
        htlc.route.iter_mut().for_each(|route| route.source_pub_key.clear());
        for hop in htlc.route.iter_mut().flat_map(|route| &mut route.hops) {
            hop.mpp_record.iter_mut().for_each(|record| record.payment_addr.clear());
        }
    }
    let has_preimage = payment.payment_preimage.contains(|digit| digit != '0');
    Payment {
        payment_hash: String::new(),
        payment_preimage: has_preimage.to_string(),
        payment_request: String::new(),
        payment_index: 0,
        creation_date: 0,
        creation_time_ns: 0,
        first_hop_custom_records: Default::default(),
        ..payment
    }
}

async fn explanation(setup: &Payouts, order: &Order) -> String {
    let shown: Value =
        serde_json::from_str(&setup.muxcli(true, &["payment", "show", &order.hash]).await.out).unwrap();
    shown["failure"].as_str().unwrap().to_owned()
}

/// Returns changes that set each field to its limits, beyond them, and in between.
fn changes(setup: &Payouts, chan_id: u64) -> Vec<(String, Change)> {
    let mut changes: Vec<(String, Change)> = Vec::new();
    macro_rules! vary {
        ($($field:ident: $values:expr),* $(,)?) => {$(
            for value in $values {
                let name = format!("{} = {value:?}", stringify!($field));
                changes.push((name, Box::new(move |request| request.$field = Clone::clone(&value))));
            }
        )*};
    }
    let key = |lnd: &super::Lnd| bytes::Bytes::from(hex::decode(&lnd.pubkey).unwrap());
    let (hub, shop) = (&setup.network.payers[0], &setup.network.payers[1]);
    let record = |kind: u64| [(kind, bytes::Bytes::from_static(b"note"))].into();
    let hint = |node_id: &str| {
        let hop = lnrpc::HopHint {
            node_id: node_id.into(),
            chan_id: 7,
            fee_base_msat: 900_000,
            ..Default::default()
        };
        vec![lnrpc::RouteHint { hop_hints: vec![hop] }]
    };
    vary! {
        amt: [-1, 1],
        amt_msat: [-1, 1, i64::MAX],
        dest: [key(shop)],
        payment_hash: [bytes::Bytes::from(vec![1; 32])],
        final_cltv_delta: [80],
        payment_addr: [bytes::Bytes::from(vec![1; 32])],
        dest_features: [vec![30]],
        timeout_seconds: [5, 61, i32::MAX],
        fee_limit_sat: [i64::MIN, -1, 0, 1, 2, i64::MAX / 1_000, i64::MAX],
        fee_limit_msat: [1],
        outgoing_chan_ids: [vec![chan_id], vec![1], vec![1, chan_id]],
        cltv_limit: [-1, 1, 83, 100, 163, 2_016, 2_017, i32::MAX],
        route_hints: [hint(&hub.pubkey), hint("no key")],
        dest_custom_records: [record(0), record(65_535), record(65_536), record(65_537), record(i64::MAX.unsigned_abs())],
        first_hop_custom_records: [record(65_535), record(65_537), record(u64::MAX)],
        last_hop_pubkey: [key(hub), key(shop), bytes::Bytes::from_static(&[2])],
        allow_self_payment: [true],
        max_parts: [1, 1_000, u32::MAX],
        no_inflight_updates: [false],
        max_shard_size_msat: [1, 25_000_000, u64::MAX / 16],
        amp: [true],
        time_pref: [-1.5, -1.0, 1.0, 1.5],
        cancelable: [true],
    }
    for fee_limit_msat in [-1, 1_099, 1_100, i64::MAX] {
        let change = move |request: &mut SendPaymentRequest| {
            (request.fee_limit_sat, request.fee_limit_msat) = (0, fee_limit_msat)
        };
        changes.push((format!("only fee_limit_msat = {fee_limit_msat}"), Box::new(change)));
    }
    let too_large = |request: &mut SendPaymentRequest| {
        request.dest_custom_records.insert(65_537, vec![1; 1_250].into());
    };
    changes.push(("a record that does not fit into the onion".into(), Box::new(too_large)));
    changes.push(("upper case".into(), Box::new(|request| request.payment_request.make_ascii_uppercase())));
    changes.push(("a cut invoice".into(), Box::new(|request| request.payment_request.truncate(90))));
    changes
}

scenario!([lnd_0_22_sqlite]: every_send_request_field_gets_the_same_response_as_from_lnd);
async fn every_send_request_field_gets_the_same_response_as_from_lnd(backend: Backend) {
    let setup = start(backend).await;
    let chan_id = setup.network.fronts[0].channels().await[0].chan_id;
    let cases = changes(&setup, chan_id).into_iter().map(|(name, change)| (name, AMOUNT_SAT, change));
    let amounts = [(0, 0), (-1, 0), (0, 1_000), (5, 0), (5, 5), (100_000_000, 0)].map(|(amt, amt_msat)| {
        let change: Change = Box::new(move |request| (request.amt, request.amt_msat) = (amt, amt_msat));
        (format!("no amount, {amt} sat and {amt_msat} msat"), 0, change)
    });
    let (mut differences, mut explained) = (Vec::new(), 0);
    for (name, value, change) in cases.chain(amounts) {
        let mut orders = [invoice(&setup, of_value(value)).await, invoice(&setup, of_value(value)).await];
        orders.iter_mut().for_each(|order| change(&mut order.request));
        let answer = async |at: usize| {
            let answer = timeout(TIMEOUT, orders[at].send(both(&setup)[at])).await.expect(&name);
            answer.map(comparable).map_err(|status| (status.code(), status.message().to_owned()))
        };
        match (answer(0).await, answer(1).await) {
            (lnd, ours) if lnd == ours => {}
            // An error would keep the user's funds locked, so the cluster records LND's refusal as a failure.
            (Err((_, why)), Ok(ours))
                if ours.failure_reason() == PaymentFailureReason::FailureReasonError
                    && explanation(&setup, &orders[1]).await.contains(&why) =>
            {
                explained += 1;
            }
            // The texts contain the two invoices' checksums.
            (Err((lnd, _)), Err((ours, why)))
                if name == "a cut invoice" && lnd == ours && why.starts_with("checksum failed") => {}
            (lnd, ours) => differences.push(format!("{name}:\n  LND:  {lnd:?}\n  ours: {ours:?}")),
        }
    }
    assert!(differences.is_empty() && explained > 0, "{}", differences.join("\n"));
    setup.network.end().await;
}

/// Changes an invoice, and signs it with another key.
fn altered(order: &Order, change: impl FnOnce(&mut RawBolt11Invoice)) -> Order {
    let (mut raw, ..) = order.request.payment_request.parse::<SignedRawBolt11Invoice>().unwrap().into_parts();
    change(&mut raw);
    let key = SecretKey::from_slice(&[7; 32]).unwrap();
    let signed = raw.sign(|hash| Ok::<_, ()>(Secp256k1::new().sign_ecdsa_recoverable(hash, &key))).unwrap();
    Order {
        hash: order.hash.clone(),
        request: SendPaymentRequest { payment_request: signed.to_string(), ..order.request.clone() },
    }
}

async fn blinded(setup: &Payouts) -> Order {
    let config =
        lnrpc::BlindedPathConfig { min_num_real_hops: Some(1), num_hops: Some(1), ..Default::default() };
    let request = lnrpc::Invoice { is_blinded: true, blinded_path_config: Some(config), ..of_value(1_000) };
    invoice(setup, request).await
}

scenario!([lnd_0_22_sqlite]: unusual_invoices_are_decoded_and_paid_as_by_lnd_unless_lnd_hangs);
async fn unusual_invoices_are_decoded_and_paid_as_by_lnd_unless_lnd_hangs(backend: Backend) {
    let setup = start(backend).await;
    let (ordinary, hidden) = (invoice(&setup, of_value(1_000)).await, blinded(&setup).await);
    let leading_zero = altered(&ordinary, |raw| {
        raw.data
            .tagged_fields
            .retain(|field| !matches!(field, RawTaggedField::KnownSemantics(TaggedField::Features(_))));
        let field = "9qyqsgq".chars().map(|group| Fe32::from_char(group).unwrap()).collect();
        raw.data.tagged_fields.push(RawTaggedField::UnknownSemantics(field));
    });
    for order in [&hidden, &leading_zero] {
        let request = lnrpc::PayReqString { pay_req: order.request.payment_request.clone() };
        let decode = async |at: usize| -> lnrpc::PayReq {
            both(&setup)[at].call("/lnrpc.Lightning/DecodePayReq", request.clone()).await.unwrap()
        };
        let (lnd, shown) = (decode(0).await, setup.muxcli(true, &["decode", &request.pay_req]).await);
        assert_eq!(decode(1).await, lnd);
        let shown: Value = serde_json::from_str(&shown.out).unwrap();
        assert_eq!(shown["payee"], lnd.destination);
        assert_eq!(shown["blinded_paths"].as_array().unwrap().len(), lnd.blinded_paths.len());
    }
    let paid = setup.muxcli(true, &["pay", "--yes", &hidden.request.payment_request]).await;
    assert!(paid.done() && succeeded(&hidden.track(both(&setup)[0]).await.unwrap()), "{paid:?}");
    let amp = invoice(&setup, lnrpc::Invoice { is_amp: true, ..of_value(1_000) }).await;
    let refused = setup.muxcli(true, &["pay", "--yes", &amp.request.payment_request]).await;
    assert!(!refused.done() && refused.err.contains("AMP invoice"), "{refused:?}");

    let mut with_record = blinded(&setup).await;
    with_record.request.dest_custom_records.insert(65_537, vec![1].into());
    assert_eq!(with_record.send(both(&setup)[1]).await.unwrap().status(), PaymentStatus::Failed);
    assert!(explanation(&setup, &with_record).await.contains("over blinded paths"));

    setup.network.step("LND never ends these payments");
    let with_secret = altered(&blinded(&setup).await, |raw| {
        raw.data
            .tagged_fields
            .retain(|field| !matches!(field, RawTaggedField::KnownSemantics(TaggedField::Features(_))));
        let features = "9qrsgq".chars().map(|group| Fe32::from_char(group).unwrap()).collect();
        raw.data.tagged_fields.push(RawTaggedField::UnknownSemantics(features));
        raw.data.tagged_fields.push(TaggedField::PaymentSecret(PaymentSecret([1; 32])).into());
    });
    let mut high_type = invoice(&setup, of_value(1_000)).await;
    high_type.request.dest_custom_records.insert(u64::MAX, vec![1].into());
    let mut no_channel = altered(&ordinary, |_| {});
    let hop = lnrpc::HopHint { node_id: setup.network.payers[0].pubkey.clone(), ..Default::default() };
    no_channel.request.route_hints.push(lnrpc::RouteHint { hop_hints: vec![hop] });
    let cases = [(with_secret, "blinded paths"), (high_type, "2^63"), (no_channel, "id 0")];
    for (mut order, why) in cases {
        order.request.timeout_seconds = 1;
        assert_eq!(order.send(both(&setup)[1]).await.unwrap().status(), PaymentStatus::Failed);
        assert!(explanation(&setup, &order).await.contains(why), "{why}");
        let direct = timeout(Duration::from_secs(3), order.send(both(&setup)[0])).await;
        assert!(
            direct.is_err(),
            "LND now ends this payment, so the cluster need not refuse it: {why}: {direct:?}"
        );
    }
    setup.network.end().await;
}

/// Returns the first update with an HTLC, and then the final one.
async fn next_state(updates: &mut rpc::Subscription<Payment>, hash: &str, is_final: bool) -> Payment {
    loop {
        let update = updates.next().await.unwrap();
        let is_open = update.status() == PaymentStatus::InFlight;
        if update.payment_hash == hash
            && if is_final { !is_open } else { is_open && !update.htlcs.is_empty() }
        {
            return comparable(update);
        }
    }
}

/// Pays a hold invoice, and returns what each call shows while it is held and after it is settled or cancelled.
async fn states(setup: &Payouts, sender: &RpcClient, other: &RpcClient, settles: bool) -> Vec<Payment> {
    let (shop, preimage) = (&setup.network.payers[1].client, Preimage(rand::random()));
    let payment_hash = bytes::Bytes::from(preimage.payment_hash().0.to_vec());
    let request = AddHoldInvoiceRequest { hash: payment_hash.clone(), value: 1_000, ..Default::default() };
    let AddHoldInvoiceResp { payment_request, .. } =
        shop.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await.unwrap();
    let order = Order::of(payment_request);
    let mut streams = vec![
        sender.subscribe(SEND, SendPaymentRequest { no_inflight_updates: false, ..order.request.clone() }),
    ];
    let mut seen = vec![next_state(&mut streams[0], &order.hash, false).await];
    let track = TrackPaymentRequest { payment_hash: payment_hash.clone(), no_inflight_updates: false };
    streams.push(other.subscribe(TRACK, track));
    streams.push(other.subscribe("/routerrpc.Router/TrackPayments", TrackPaymentsRequest::default()));
    for updates in &mut streams[1..] {
        seen.push(next_state(updates, &order.hash, false).await);
    }
    let listed = async || {
        comparable(payments(other).await.into_iter().find(|one| one.payment_hash == order.hash).unwrap())
    };
    seen.push(listed().await);
    // The SQL store puts more words in front.
    assert!(order.send(other).await.unwrap_err().message().ends_with("payment is in transition"));
    let end = || async {
        let settle = SettleInvoiceMsg { preimage: preimage.0.to_vec().into() };
        let cancel = CancelInvoiceMsg { payment_hash: payment_hash.clone() };
        let ended: Result<rpc::EmptyMessage, _> = match settles {
            true => shop.call("/invoicesrpc.Invoices/SettleInvoice", settle).await,
            false => shop.call("/invoicesrpc.Invoices/CancelInvoice", cancel).await,
        };
        ended.ok()
    };
    wait_until("the shop has the HTLC", end).await;
    for updates in &mut streams {
        seen.push(next_state(updates, &order.hash, true).await);
    }
    seen.extend([listed().await, comparable(order.track(other).await.unwrap())]);
    seen
}

scenario!([lnd_0_22_sqlite]: every_subscription_reports_the_same_payment_states_as_lnd);
async fn every_subscription_reports_the_same_payment_states_as_lnd(backend: Backend) {
    let setup = start(backend).await;
    let [alice, replica] = both(&setup);
    for settles in [true, false] {
        let lnd = Box::pin(states(&setup, alice, alice, settles)).await;
        assert_eq!(Box::pin(states(&setup, replica, &setup.clients[1], settles)).await, lnd);
    }
    setup.network.end().await;
}

/// Ends a `cancelable` call while the hub holds its first HTLC. The hub then fails that HTLC, and would forward any other.
async fn leave_during_an_htlc(setup: &Payouts, client: &RpcClient, amount_sat: i64) -> Order {
    let (hub, (answers, queued)) = (&setup.network.payers[0], tokio::sync::mpsc::channel(1));
    let send = async {
        // LND has registered the interceptor once it has answered a later call.
        hub.info().await;
        let order = invoice(setup, of_value(amount_sat)).await;
        let request =
            SendPaymentRequest { cancelable: true, no_inflight_updates: false, ..order.request.clone() };
        let mut updates = client.subscribe(SEND, request);
        next_state(&mut updates, &order.hash, false).await;
        order
    };
    let (htlcs, order) = tokio::join!(biased; hub.client.intercept(ReceiverStream::new(queued)), send);
    let mut htlcs = htlcs.unwrap();
    let incoming_circuit_key = htlcs.message().await.unwrap().unwrap().incoming_circuit_key;
    // Neither LND nor the cluster shows a cancel before the HTLC is resolved.
    assert!(
        timeout(Duration::from_secs(2), order.track(client)).await.is_err(),
        "the HTLC is still in flight"
    );
    let action = ResolveHoldForwardAction::Fail.into();
    answers
        .send(ForwardHtlcInterceptResponse { incoming_circuit_key, action, ..Default::default() })
        .await
        .unwrap();
    tokio::select! {
        ended = order.track(client) => assert!(!succeeded(&ended.unwrap())),
        next = htlcs.message() => panic!("another HTLC left after the cancel: {next:?}"),
    }
    order
}

scenario!([lnd_0_22_bbolt, lnd_0_22_sqlite, lnd_0_21_bbolt]: a_canceled_payment_ends_as_on_lnd_with_and_without_a_proxy);
async fn a_canceled_payment_ends_as_on_lnd_with_and_without_a_proxy(backend: Backend) {
    let mut setup = Box::pin(Payouts::start(backend.without_delay(), Some((1_000_000, 10_000_000)))).await;
    setup.network.cluster.wait_newest_level(TIMEOUT).await.unwrap();
    for front in &setup.network.fronts {
        front.wait_in_graph(&setup.network.payers[0], &setup.network.payers[1]).await;
    }
    let [alice, replica] = both(&setup);
    let order = Box::pin(leave_during_an_htlc(&setup, alice, 160_000)).await;
    let lnd = comparable(order.track(alice).await.unwrap());
    assert_eq!(lnd.failure_reason(), PaymentFailureReason::FailureReasonCanceled);
    // LND remembers the amount that has failed, so the next one is lower.
    for (payer, other, amount_sat) in [(0, "bob", 40_000), (1, "alice", 160_000)] {
        setup.network.muxcli(&format!("front-node disable {other}")).await;
        let order = Box::pin(leave_during_an_htlc(&setup, replica, amount_sat)).await;
        for client in [&setup.clients[1], &setup.network.fronts[payer].client] {
            let ended = comparable(order.track(client).await.unwrap());
            assert_eq!(
                Payment { value: lnd.value, value_sat: lnd.value_sat, value_msat: lnd.value_msat, ..ended },
                lnd
            );
        }
        setup.network.muxcli(&format!("front-node enable {other}")).await;
    }
    setup.network.end().await;
}

/// Posts a body to `/v2/router/send`, and returns the final status and fee, or `None` after an error.
async fn post(address: SocketAddr, cert: &Path, client: &RpcClient, body: &str) -> Option<(Value, Value)> {
    let macaroon = format!("Grpc-Metadata-macaroon: {}", client.macaroon.as_ref().unwrap().to_str().unwrap());
    let mut curl = tokio::process::Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--noproxy",
        "*",
        "--header",
        &macaroon,
        "--data-binary",
        body,
        "--cacert",
    ]);
    let output = curl.arg(cert).arg(format!("https://{address}/v2/router/send")).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let last: Value =
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().last().unwrap().unwrap();
    last.get("result").map(|payment| (payment["status"].clone(), payment["fee_msat"].clone()))
}

scenario!([lnd_0_22_sqlite]: every_json_spelling_of_a_send_request_gets_the_same_response_as_from_lnd);
async fn every_json_spelling_of_a_send_request_gets_the_same_response_as_from_lnd(backend: Backend) {
    let (mut setup, rest) = (start(backend).await, free_ports()[0]);
    // After two restarts in quick succession, the peer may never reconnect.
    setup.network.fronts[0].arguments.push(format!("--restlisten={rest}").into());
    setup.network.fronts[0].restart_without("--norest").await;
    let is_back = || async { setup.order(1).await.send(&setup.clients[0]).await.ok().filter(succeeded) };
    wait_until("alice pays again", is_back).await;
    let (alice, cluster) = (&setup.network.fronts[0], &setup.network.cluster);
    let chan_id = alice.channels().await[0].chan_id;
    let mut spellings: Vec<_> = [
        "10", "\"10\"", "1e1", "\"1e1\"", "10.0", "\"10.0\"", "100e-1", "10.5", "null", "\"\"", "\"ten\"",
        "true",
    ]
    .into_iter()
    .chain(["9223372036854775807", "\"9223372036854775807\"", "9223372036854775808"])
    .map(|limit| format!("\"fee_limit_sat\": {limit}"))
    .collect();
    spellings.push("\"feeLimitSat\": 10".into());
    let others = [
        r#""timeoutSeconds": "30", "maxParts": 1e0, "noInflightUpdates": true"#,
        r#""timeout_seconds": 3.0e1, "cltv_limit": "1e3", "max_shard_size_msat": "1e6""#,
        r#""time_pref": "0.5""#,
        r#""time_pref": -1e0"#,
        r#""amp": null, "route_hints": null, "dest_custom_records": null, "last_hop_pubkey": null"#,
        r#""route_hints": [], "dest_custom_records": {}, "last_hop_pubkey": "", "outgoing_chan_ids": []"#,
        r#""dest_custom_records": {"65537": "+/8="}"#,
        r#""destCustomRecords": {"65537": "-_8"}"#,
        r#""dest_features": ["TLV_ONION_OPT", 15]"#,
        r#""amp": "true""#,
        &format!(r#""outgoing_chan_ids": [{chan_id}, "{chan_id}"]"#),
    ];
    spellings.extend(others.map(|other| format!("\"fee_limit_sat\": 10, {other}")));
    let ends = [(rest, &alice.tls_cert), (cluster.replicas[0].grpc, &cluster.tls_cert)];
    let mut differences = Vec::new();
    for spelling in spellings {
        let mut answers = Vec::new();
        for ((address, cert), client) in ends.into_iter().zip(both(&setup)) {
            let body = format!(
                "{{\"paymentRequest\": {}, {spelling}}}",
                json!(setup.order(1_000).await.request.payment_request)
            );
            answers.push(post(address, cert, client, &body).await);
        }
        differences.extend((answers[0] != answers[1]).then(|| format!("{spelling}: {answers:?}")));
    }
    assert_eq!(differences, [""; 0]);
    setup.network.end().await;
}
