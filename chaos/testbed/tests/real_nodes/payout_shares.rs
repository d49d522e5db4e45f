//! One application can neither lock liquidity without a budget, nor learn a balance, nor take a channel's HTLC slots.

use crate::network::payouts::{Order, Payouts, SEND, payments, succeeded};
use crate::network::{Backend, RpcClient, wait_until};
use futures::future::join_all;
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, CancelInvoiceMsg};
use mux_proto::lnrpc::{EstimateFeeRequest, EstimateFeeResponse, Payment, PaymentFailureReason as Reason};
use mux_proto::routerrpc::{RouteFeeRequest, RouteFeeResponse};
use mux_testbed::real::CAPACITY;
use std::path::Path;
use tonic::Code;

const ESTIMATE: &str = "/routerrpc.Router/EstimateRouteFee";

pub(super) fn with_macaroon(mut client: RpcClient, file: &Path) -> RpcClient {
    client.macaroon = Some(hex::encode(std::fs::read(file).unwrap()).parse().unwrap());
    client
}

/// Adds an application, and returns its client of each replica.
pub(super) async fn add_application(setup: &Payouts, name: &str, flags: &[&str]) -> Vec<RpcClient> {
    let dir = setup.network.cluster.dir();
    let arguments = [&["app", "add", name, "--dir", dir.to_str().unwrap()], flags].concat();
    let added = match flags {
        [] => setup.network.cluster.muxcli(0, &arguments).await.unwrap(),
        _budget => setup.muxcli(false, &arguments).await,
    };
    assert!(added.done(), "{added:?}");
    let file = dir.join(format!("{name}.macaroon"));
    setup.clients.iter().map(|client| with_macaroon(client.clone(), &file)).collect()
}

/// Returns an order for an invoice of the hub, which holds its HTLCs.
async fn held_order(setup: &Payouts, value: i64) -> Order {
    let request = AddHoldInvoiceRequest {
        hash: rand::random::<[u8; 32]>().to_vec().into(),
        value,
        ..Default::default()
    };
    let added = setup.network.payers[0].client.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await;
    let AddHoldInvoiceResp { payment_request, .. } = added.unwrap();
    Order::of(payment_request)
}

async fn estimate(client: &RpcClient, request: RouteFeeRequest) -> Result<Reason, String> {
    let found = client.call::<_, RouteFeeResponse>(ESTIMATE, request).await;
    found.map(|found| found.failure_reason()).map_err(|status| status.message().to_owned())
}

scenario!(lnd: estimates_send_no_htlc_and_reveal_no_balance);
async fn estimates_send_no_htlc_and_reveal_no_balance(backend: Backend) {
    let setup = Box::pin(Payouts::start(backend, Some((100_000, 1_000_000)))).await;
    let (network, alice) = (&setup.network, &setup.network.fronts[0]);
    let till = add_application(&setup, "till", &[]).await.remove(0);
    let desk = add_application(&setup, "desk", &["--per-payment", "5000sat", "--per-day", "5000sat"])
        .await
        .remove(0);
    let probe = |order: Order| RouteFeeRequest {
        payment_request: order.request.payment_request,
        ..Default::default()
    };
    let (large, small) = (probe(held_order(&setup, 4_800_000).await), probe(setup.order(2_000).await));
    assert_eq!(estimate(&till, large.clone()).await, Ok(Reason::FailureReasonInsufficientBalance));
    assert_eq!(estimate(&setup.clients[0], large.clone()).await, Ok(Reason::FailureReasonNone));
    let found: RouteFeeResponse = desk.call(ESTIMATE, small).await.unwrap();
    assert_eq!(found.routing_fee_msat, 1_002, "the hub's fee");

    network.step("the proxy refuses a probe with the replicas' macaroon");
    let replica = with_macaroon(alice.client_at(network.proxies[0].address), &setup.paying_macaroon(0));
    let refusal = replica.call::<_, RouteFeeResponse>(ESTIMATE, large).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal:?}");
    for front in &network.fronts {
        assert_eq!(payments(&front.client).await, [], "LND records its probes as payments");
    }

    network.step("an application gets the same answer below and above the balances");
    let dest = hex::decode(&network.payers[0].pubkey).unwrap();
    let to_hub = |amt_sat| RouteFeeRequest { dest: dest.clone().into(), amt_sat, ..Default::default() };
    assert!(estimate(&setup.clients[0], to_hub(CAPACITY / 4)).await.is_ok());
    assert!(estimate(&setup.clients[0], to_hub(CAPACITY)).await.is_err());
    for (client, lowest) in [(&till, 1), (&desk, 5_001)] {
        for amt_sat in [CAPACITY / 4, CAPACITY] {
            assert_eq!(estimate(client, to_hub(amt_sat)).await, estimate(client, to_hub(lowest)).await);
        }
    }
    let address = network.payers[0].address().await;
    let on_chain = async |client: &RpcClient, sat| {
        let addr_to_amount = [(address.clone(), sat)].into();
        let request = EstimateFeeRequest { addr_to_amount, target_conf: 2, ..Default::default() };
        let found = client.call::<_, EstimateFeeResponse>("/lnrpc.Lightning/EstimateFee", request).await;
        found.map(|found| found.fee_sat).map_err(|status| status.message().to_owned())
    };
    assert!(on_chain(&setup.clients[0], 1 << 50).await.is_err());
    assert_eq!(on_chain(&till, 1 << 50).await, Ok(on_chain(&till, 10_000).await.unwrap()));
    setup.network.end().await;
}

scenario!(lnd: an_application_leaves_htlc_slots_for_a_batch_of_payouts);
async fn an_application_leaves_htlc_slots_for_a_batch_of_payouts(backend: Backend) {
    let setup = Box::pin(Payouts::start(backend.without_delay(), None)).await;
    let (network, alice) = (&setup.network, &setup.network.fronts[0]);
    assert!(network.cluster.muxcli(0, &["front-node", "disable", "bob"]).await.unwrap().done());
    let greedy = add_application(&setup, "greedy", &["--per-payment", "600sat", "--per-day", "600sat"]).await;
    let (mut hashes, mut calls) = (Vec::new(), Vec::new());
    for number in 0..8 {
        let mut order = held_order(&setup, 70).await;
        (order.request.max_parts, order.request.max_shard_size_msat) = (1_000, 1_000);
        (order.request.fee_limit_sat, order.request.timeout_seconds) = (0, 600);
        let client = greedy[number % greedy.len()].clone();
        hashes.push(order.hash);
        calls.push(tokio::spawn(async move { client.last_update::<Payment>(SEND, order.request).await }));
    }
    let pending = || async { alice.channels().await[0].pending_htlcs.len() };
    wait_until("five payments are held", || async { (pending().await >= 350).then_some(()) }).await;

    network.step("another budget's batch exceeds its share of the remaining slots, and is paid");
    let mut batch = Vec::new();
    for _ in 0..20 {
        batch.push(setup.order(160_000).await);
    }
    for _ in 0..80 {
        batch.push(setup.order(1_000).await);
    }
    let sends = batch.iter().zip(setup.clients.iter().cycle()).map(|(order, client)| order.send(client));
    for payment in join_all(sends).await {
        assert!(payment.as_ref().is_ok_and(succeeded), "{payment:?}");
    }
    wait_until("only the five payments are held", || async { (pending().await == 350).then_some(()) }).await;
    assert_eq!(payments(&alice.client).await.len(), 5 + batch.len());

    network.step("all payments end when the payee gives up");
    for hash in hashes {
        let request = CancelInvoiceMsg { payment_hash: hex::decode(hash).unwrap().into() };
        network.payers[0].client.call::<_, ()>("/invoicesrpc.Invoices/CancelInvoice", request).await.unwrap();
    }
    for call in calls {
        assert_ne!(call.await.unwrap().unwrap().failure_reason(), Reason::FailureReasonNone);
    }
    setup.network.end().await;
}
