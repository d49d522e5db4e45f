//! Which front node pays: fees, direct channels, the proxy's cap on the SQL store, and a node that is down.

use super::payouts::{Order, PayingSetup, Payouts, SEND, TRACK, bake_paying, payments, succeeded};
use super::{Backend, CAPACITY, Lnd, TIMEOUT, rpc, wait_until};
use mux_proto::lnrpc;
use mux_proto::routerrpc::SendPaymentRequest;
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_front_node::TAG_RECORD;
use secp256k1::{SECP256K1, SecretKey};
use serde_json::Value;
use std::time::{Duration, Instant};
use tonic::Code;

async fn set_base_fee(lnd: &Lnd, base_fee_msat: i64) {
    let update = rpc::PolicyUpdate { global: true, base_fee_msat, time_lock_delta: 80, max_htlc_msat: 0 };
    let _: rpc::EmptyMessage = lnd.client.call("/lnrpc.Lightning/UpdateChannelPolicy", update).await.unwrap();
}

/// Returns an order for an invoice without route hints.
async fn invoice_of(payee: &Lnd, value: i64) -> Order {
    let request = rpc::Invoice { value, ..Default::default() };
    let rpc::CreatedInvoice { payment_request, .. } =
        payee.client.call("/lnrpc.Lightning/AddInvoice", request).await.unwrap();
    Order::of(payment_request)
}

/// Waits until a front node's estimate of the fee to the shop fits.
async fn wait_fee(setup: &Payouts, at: usize, fits: impl Fn(i64) -> bool) {
    use mux_proto::routerrpc::{RouteFeeRequest, RouteFeeResponse};
    let dest = hex::decode(&setup.network.payers[1].pubkey).unwrap().into();
    let request = RouteFeeRequest { dest, amt_sat: 1_000, ..Default::default() };
    let estimate = || async {
        let found =
            setup.network.fronts[at].client.call("/routerrpc.Router/EstimateRouteFee", request.clone()).await;
        found.ok().filter(|found: &RouteFeeResponse| fits(found.routing_fee_msat))
    };
    wait_until("the node knows the fee", estimate).await;
}

/// Waits until the JSON output of a command fits.
async fn wait_output(setup: &Payouts, command: &[&str], what: &str, fits: &(dyn Fn(&Value) -> bool + Sync)) {
    let arguments = [&["--json"][..], command].concat();
    let look = || async {
        let output = setup.network.cluster.muxcli(0, &arguments).await.ok()?;
        serde_json::from_str::<Value>(&output.out).ok().filter(|json| fits(json))
    };
    Box::pin(wait_until(what, look)).await;
}

/// Waits until nothing can be sent, and a node has this problem and this error.
async fn wait_problem(setup: &Payouts, problem: &str, error: &str) {
    let has_it =
        |node: &Value| node["problem"] == problem && node["last_error"].as_str().unwrap().contains(error);
    let fits = |status: &Value| {
        status["largest_payment_msat"] == 0 && status["nodes"].as_array().unwrap().iter().any(has_it)
    };
    wait_output(setup, &["payment", "status"], problem, &fits).await;
}

/// Returns a paying macaroon whose root key LND has deleted.
async fn revoked_macaroon(lnd: &Lnd) -> Vec<u8> {
    let permission = |call: &str| lnrpc::MacaroonPermission { entity: "uri".into(), action: call.into() };
    let permissions = [SEND, TRACK, "/lnrpc.Lightning/ListPayments"].map(permission).to_vec();
    let bake = lnrpc::BakeMacaroonRequest { permissions, root_key_id: 77, allow_external_permissions: true };
    let baked: lnrpc::BakeMacaroonResponse =
        lnd.client.call("/lnrpc.Lightning/BakeMacaroon", bake).await.unwrap();
    let delete = lnrpc::DeleteMacaroonIdRequest { root_key_id: 77 };
    let response: lnrpc::DeleteMacaroonIdResponse =
        lnd.client.call("/lnrpc.Lightning/DeleteMacaroonID", delete).await.unwrap();
    assert!(response.deleted);
    hex::decode(baked.macaroon).unwrap()
}

scenario!(lnd: the_proxys_spending_cap_includes_the_routing_fees_paid);
async fn the_proxys_spending_cap_includes_the_routing_fees_paid(backend: Backend) {
    let paying = PayingSetup { cap_sat: Some((50_000, 100_000)), ..Default::default() };
    let mut setup = Box::pin(Payouts::start_with(backend, paying)).await;
    set_base_fee(&setup.network.payers[0], 40_000_000).await;
    wait_fee(&setup, 0, |fee_msat| fee_msat == 40_000_000).await;
    // The default budget exceeds the nodes' liquidity, which raises an alarm.
    assert!(setup.muxcli(false, &["budget", "set", "payouts", "--per-payment", "100000sat"]).await.done());
    wait_output(&setup, &["status"], "both probes succeed", &|status| status["sending"]["state"] == "ok")
        .await;
    assert!(setup.network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    // With the default fee limit of 5%, this amount costs 50,000 sat.
    let is_capped = |status: &Value| status["largest_payment_msat"] == 47_619_000;
    wait_output(&setup, &["payment", "status"], "the largest payment fits the cap", &is_capped).await;
    for number in 0..20 {
        if number == 10 {
            setup.network.proxies[0].hand_over(TIMEOUT).await.unwrap();
        }
        let mut order = invoice_of(&setup.network.payers[1], 1_000).await;
        order.request.fee_limit_sat = 41_000;
        assert_eq!(succeeded(&order.send(&setup.clients[0]).await.unwrap()), number < 2, "{number}");
    }

    setup.network.step("the cap counts the fees that were paid, not their limits");
    let mut order = invoice_of(&setup.network.payers[0], 18_000).await;
    order.request.fee_limit_sat = 0;
    assert!(succeeded(&order.send(&setup.clients[0]).await.unwrap()));
    wait_problem(&setup, "its proxy's cap is reached", "").await;

    setup.network.step("the status names a revoked macaroon without a payment");
    let alice = &setup.network.fronts[0];
    let (revoked, error) = (Box::pin(revoked_macaroon(alice)).await, "root key with id 77");
    std::fs::write(Box::pin(bake_paying(&setup.network, alice)).await, &revoked).unwrap();
    wait_problem(&setup, "the paying macaroon of its proxy is invalid", error).await;
    std::fs::write(setup.paying_macaroon(0), &revoked).unwrap();
    wait_problem(&setup, "it refuses the replicas' paying macaroon", error).await;
    setup.network.end().await;
}

scenario!(lnd: the_cheapest_node_pays_and_a_direct_channel_pools_liquidity);
async fn the_cheapest_node_pays_and_a_direct_channel_pools_liquidity(backend: Backend) {
    let setup = Box::pin(Payouts::start(backend, None)).await;
    let network = &setup.network;
    let ([alice, bob], [hub, shop]) = (&network.fronts[..], &network.payers[..]) else { unreachable!() };
    // The shop funds a channel to bob, who stays the poorer node.
    let push_sat = CAPACITY / 100 + 50_000;
    network
        .open_channel(shop, bob, rpc::OpenChannel { push_sat, ..rpc::OpenChannel::to(&bob.pubkey, CAPACITY) })
        .await;
    network.mine(6).await;
    wait_fee(&setup, 1, |fee_msat| fee_msat == 0).await;
    let is_free = || async {
        let payment = invoice_of(shop, 10).await.send(&setup.clients[0]).await.unwrap();
        (succeeded(&payment) && payment.fee_msat == 0).then_some(())
    };
    wait_until("the payee's direct peer pays", is_free).await;
    let status: Value = serde_json::from_str(&setup.muxcli(true, &["payment", "status"]).await.out).unwrap();
    let largest_sat = status["largest_payment_msat"].as_i64().unwrap() / 1_000;
    assert_eq!(largest_sat, CAPACITY / 2 - CAPACITY / 100, "{status}");

    network.step("neither node can pay 10,000,000 sat to the hub alone");
    let mut order = invoice_of(hub, 10_000_000).await;
    order.request.fee_limit_sat = 1_000;
    assert!(!succeeded(&order.send(&setup.clients[0]).await.unwrap()));
    assert!(!succeeded(&order.track(&alice.client).await.unwrap()));
    network.step("with a direct channel, alice sends parts through bob");
    network.open_channel(alice, bob, rpc::OpenChannel::to(&bob.pubkey, CAPACITY / 2)).await;
    network.mine(6).await;
    alice.wait_in_graph(bob, hub).await;
    alice.wait_in_graph(alice, bob).await;
    let mut order = invoice_of(hub, 10_000_000).await;
    order.request.fee_limit_sat = 1_000;
    let payment = order.send(&setup.clients[0]).await.unwrap();
    let first_hops: Vec<_> =
        payment.htlcs.iter().map(|htlc| &htlc.route.as_ref().unwrap().hops[0].pub_key).collect();
    assert!(succeeded(&payment) && first_hops.contains(&&bob.pubkey), "{payment:?}");
    assert_eq!(
        payments(&alice.client)
            .await
            .iter()
            .filter(|one| one.payment_hash == order.hash && succeeded(one))
            .count(),
        1
    );
    setup.network.end().await;
}

scenario!(lnd: lookups_succeed_while_an_exclusive_node_is_down_and_include_its_earlier_payments);
async fn lookups_succeed_while_an_exclusive_node_is_down_and_include_its_earlier_payments(backend: Backend) {
    let mut setup = Box::pin(Payouts::start(backend, None)).await;
    let (earlier, new) = (setup.order(1_000).await, setup.order(1_000).await);
    let direct = earlier.send(&setup.network.fronts[0].client).await.unwrap();
    // LND lists this payment under an id that is not the hash of its preimage.
    let request = lnrpc::Invoice { value: 1_000, is_amp: true, ..Default::default() };
    let added = setup.network.payers[0].client.call("/lnrpc.Lightning/AddInvoice", request).await;
    let lnrpc::AddInvoiceResponse { payment_request, .. } = added.unwrap();
    let mut amp = Order::of(payment_request);
    amp.request.amp = true;
    assert!(succeeded(&amp.send(&setup.network.fronts[0].client).await.unwrap()));
    let declared = setup.muxcli(false, &["payment", "exclusive", "alice"]).await;
    assert!(declared.out.contains("\"adopted\": 1"), "{declared:?}");
    setup.network.fronts[0].stop().await;
    let adopted = earlier.track(&setup.clients[1]).await.unwrap();
    assert_eq!((adopted.payment_preimage, adopted.fee_msat), (direct.payment_preimage, direct.fee_msat));
    assert_eq!(earlier.send(&setup.clients[1]).await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(new.track(&setup.clients[1]).await.unwrap_err().code(), Code::NotFound);
    assert!(succeeded(&new.send(&setup.clients[1]).await.unwrap()));
    setup.network.fronts[0].restart().await;
    setup.network.end().await;
}

async fn shown(setup: &Payouts, order: &Order) -> Value {
    serde_json::from_str(&setup.muxcli(true, &["payment", "show", &order.hash]).await.out).unwrap()
}

scenario!(lnd: a_failed_payout_names_the_hop_or_the_limit_and_one_without_a_request_is_capped);
async fn a_failed_payout_names_the_hop_or_the_limit_and_one_without_a_request_is_capped(backend: Backend) {
    let setup = Box::pin(Payouts::start(backend, Some((5_000, 100_000)))).await;
    let (network, client) = (&setup.network, &setup.clients[0]);
    let [hub, shop] = &network.payers[..] else { unreachable!() };
    wait_fee(&setup, 0, |_| true).await;
    wait_fee(&setup, 1, |_| true).await;
    assert!(network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    for amt in [4_000, 6_000] {
        let mut order = invoice_of(shop, amt).await;
        let invoice = parse_foreign_invoice(&std::mem::take(&mut order.request.payment_request)).unwrap();
        order.request = SendPaymentRequest {
            dest: invoice.payee.serialize().to_vec().into(),
            payment_hash: invoice.hash.0.to_vec().into(),
            payment_addr: invoice.payment_secret().unwrap().0.to_vec().into(),
            final_cltv_delta: 80,
            dest_features: vec![9, 15, 17],
            amt,
            ..order.request
        };
        assert_eq!(succeeded(&order.send(client).await.unwrap()), amt == 4_000);
        let shown = shown(&setup, &order).await;
        assert_eq!(shown["destination"], shop.pubkey);
        assert_eq!(shown["remedy"].as_str().unwrap().contains("raise the cap"), amt == 6_000, "{shown}");
    }

    network.step("only the ninth route hint is usable");
    let hint = |node_id: String| {
        let hop = lnrpc::HopHint { node_id, chan_id: 7 << 40, cltv_expiry_delta: 40, ..Default::default() };
        lnrpc::RouteHint { hop_hints: vec![hop] }
    };
    let key = |byte| SecretKey::from_slice(&[byte; 32]).unwrap().public_key(SECP256K1).to_string();
    let route_hints = (1..9).map(key).chain([shop.pubkey.clone()]).map(hint).collect();
    let query = lnrpc::QueryRoutesRequest { pub_key: key(9), amt: 1_000, route_hints, ..Default::default() };
    let found: lnrpc::QueryRoutesResponse = client.call("/lnrpc.Lightning/QueryRoutes", query).await.unwrap();
    assert_eq!(found.routes.len(), 1);

    network.step("the hub lacks liquidity, and then asks for more than the budget allows");
    assert!(network.cluster.muxcli(0, &["front-node", "enable", "bob"]).await.unwrap().done());
    assert!(succeeded(&invoice_of(shop, CAPACITY / 10 * 9).await.send(&hub.client).await.unwrap()));
    for (amount_sat, cause) in
        [(CAPACITY / 5, "TEMPORARY_CHANNEL_FAILURE at hop 1 of 2"), (1_000, "the budget's fee limit")]
    {
        let mut order = invoice_of(shop, amount_sat).await;
        (order.request.fee_limit_sat, order.request.max_parts) = (100_000, 1);
        assert!(!succeeded(&order.send(client).await.unwrap()));
        let attempts = shown(&setup, &order).await["attempts"].to_string();
        assert!(attempts.contains(cause) && attempts.contains("sending.payment_max_sat"), "{attempts}");
        set_base_fee(hub, 60_000_000).await;
        wait_fee(&setup, 1, |fee_msat| fee_msat >= 60_000_000).await;
    }
    setup.network.end().await;
}

scenario!(lnd: a_slow_node_neither_fails_nor_charges_a_hash_that_it_has_paid_or_is_paying);
async fn a_slow_node_neither_fails_nor_charges_a_hash_that_it_has_paid_or_is_paying(backend: Backend) {
    let mut setup = Box::pin(Payouts::start(backend, None)).await;
    let (mut paid, paying) = (setup.order(1_000).await, setup.order(1_000).await);
    let (alice, client) = (setup.network.fronts[0].client.clone(), setup.clients[0].clone());
    assert!(setup.network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    // A wrong `payment resolve --failed` leaves such a record.
    paid.request.first_hop_custom_records.insert(TAG_RECORD, vec![7; 16].into());
    assert!(succeeded(&paid.send(&alice).await.unwrap()));
    paid.request.first_hop_custom_records.clear();

    setup.network.step("another client's payment is in flight, and the chain backend stalls");
    setup.network.payers[1].process.pause().unwrap();
    let (other, order) = (alice.clone(), paying.clone());
    let other = tokio::spawn(async move { order.send(&other).await });
    let has_htlc = || async {
        payments(&alice).await.pop().filter(|one| one.payment_hash == paying.hash && !one.htlcs.is_empty())
    };
    wait_until("alice has sent an HTLC", has_htlc).await;
    setup.network.fronts_chain.process.pause().unwrap();
    wait_problem(&setup, "its chain backend does not respond", "").await;

    setup.network.fronts[0].process.pause().unwrap();
    let faults = async {
        let both_are_sent = |status: &Value| status["in_flight"] == 2;
        wait_output(&setup, &["payment", "status"], "both payments are committed", &both_are_sent).await;
        setup.network.fronts[0].process.resume().unwrap();
        wait_output(&setup, &["payment", "status"], "one has ended", &|status| status["in_flight"] == 1)
            .await;
        setup.network.fronts_chain.process.resume().unwrap();
        setup.network.payers[1].process.resume().unwrap();
    };
    let (first, second, ()) = tokio::join!(paid.send(&client), paying.send(&client), Box::pin(faults));
    assert_eq!([first, second].map(|sent| sent.unwrap_err().code()), [Code::AlreadyExists; 2]);
    assert!(succeeded(&other.await.unwrap().unwrap()));
    let is_free = |status: &Value| status["budgets"][0]["spent_msat"] == 0 && status["failed"] == 0;
    wait_output(&setup, &["payment", "status"], "nothing has failed or is charged", &is_free).await;
    setup.network.end().await;
}

/// Returns the mean time of a payout through alice, whose proxy is reloaded now and then.
async fn mean_payout(setup: &mut Payouts) -> Duration {
    let mut total = Duration::ZERO;
    for number in 0..=120 {
        if number % 30 == 0 {
            setup.network.proxies[0].hand_over(TIMEOUT).await.unwrap();
        }
        let is_ready = |status: &Value| status["largest_payment_msat"] != 0;
        wait_output(setup, &["payment", "status"], "alice can pay", &is_ready).await;
        let (order, started) = (setup.order(10).await, Instant::now());
        assert!(succeeded(&order.send(&setup.clients[0]).await.unwrap()));
        // The first payment warms the caches.
        total += started.elapsed() * u32::from(number > 0);
    }
    total / 120
}

scenario!([lnd_0_22_sqlite]: figures_of_payouts_through_a_node_with_a_million_old_payments);
async fn figures_of_payouts_through_a_node_with_a_million_old_payments(backend: Backend) {
    let backend = Backend { round_trip: Duration::ZERO, ..backend };
    let mut setup = Box::pin(Payouts::start(backend, Some((5_000, 1_000_000)))).await;
    assert!(setup.network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    let new = Box::pin(mean_payout(&mut setup)).await;
    setup.network.fronts[0].stop().await;
    let file = setup.network.fronts[0].tls_cert.with_file_name("data/graph/simnet/lnd.sqlite");
    let history =
        "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 1000000)
        INSERT INTO payments (amount_msat, created_at, payment_identifier, fail_reason)
        SELECT 1000, datetime('now', '-2 years', n || ' seconds'), randomblob(32), 1 FROM numbers";
    assert_eq!(rusqlite::Connection::open(file).unwrap().execute(history, []).unwrap(), 1_000_000);
    setup.network.fronts[0].restart().await;
    let front = &setup.network.fronts[0];
    super::wait_until("the channel is usable", || async {
        (front.usable_channels().await > 0).then_some(())
    })
    .await;
    let old = Box::pin(mean_payout(&mut setup)).await;
    println!("a payout takes {new:.1?} through a new node, and {old:.1?} through an old one");
    assert!(old < new.mul_f64(1.2));
    setup.network.end().await;
}
