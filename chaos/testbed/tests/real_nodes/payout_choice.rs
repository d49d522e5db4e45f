//! Which front node pays: fees, direct channels, the proxy's cap on the SQL store, and a node that is down.

use super::payouts::{Order, PayingSetup, Payouts, SEND, TRACK, bake_paying, payments, succeeded};
use super::{Backend, CAPACITY, Lnd, TIMEOUT, rpc, wait_until};
use mux_proto::lndapi::lnrpc;
use serde_json::Value;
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
    use mux_proto::lndapi::routerrpc::{RouteFeeRequest, RouteFeeResponse};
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
