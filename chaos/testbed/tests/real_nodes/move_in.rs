//! An application moves from a front node to the cluster while its invoices are open.

use super::ledger::add_application;
use super::payouts::{Order, Payouts, succeeded};
use super::{Backend, Network, PERMISSIONS, free_ports, rpc, wait_until};
use mux_proto::invoicesrpc::{
    AddHoldInvoiceRequest, AddHoldInvoiceResp, CancelInvoiceMsg, SettleInvoiceMsg,
    SubscribeSingleInvoiceRequest,
};
use mux_proto::lnrpc::invoice::InvoiceState;
use mux_proto::lnrpc::{self, AddInvoiceResponse, Invoice, InvoiceSubscription};
use mux_proto::mux::v1::{OutgoingPayment, PayRequest};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::types::Preimage;
use serde_json::json;
use std::path::Path;
use tonic::{Code, Status};

const SETTLE: &str = "/invoicesrpc.Invoices/SettleInvoice";
const CANCEL: &str = "/invoicesrpc.Invoices/CancelInvoice";
const LOOKUP: &str = "/lnrpc.Lightning/LookupInvoice";
const TAKE_OVER: [&str; 4] = ["app", "take-over", "shop", "alice"];

async fn network(backend: Backend) -> Network {
    // LNbits cannot decode invoices for simnet.
    let backend = Backend { network: "regtest", ..backend.without_delay() };
    Network::without_channels(backend, (&["peer"], &[]), (&["alice"], &[])).await
}

/// Gives the replicas a macaroon with the permissions of `muxd setup --take-over`.
async fn permit_takeover(network: &mut Network) {
    network
        .bake(&network.fronts[0], &[PERMISSIONS, muxd_front_node::permissions::TAKE_OVER.methods].concat())
        .await;
    for at in 0..network.cluster.replicas.len() {
        network.cluster.replicas[at].process.kill().await.unwrap();
        network.cluster.restart_replica(at).unwrap();
        network.wait_ready().await;
    }
}

fn client(network: &Network, replica: usize, macaroon: &Path) -> rpc::Client {
    let mut client = network.replica_as_lnd(replica);
    client.macaroon = Some(hex::encode(std::fs::read(macaroon).unwrap()).parse().unwrap());
    client
}

async fn add(payee: &rpc::Client) -> Order {
    let added =
        payee.call("/lnrpc.Lightning/AddInvoice", Invoice { value: 3_000, ..Default::default() }).await;
    let AddInvoiceResponse { payment_request, .. } = added.unwrap();
    Order::of(payment_request)
}

async fn add_hold(payee: &rpc::Client, preimage: u8) -> Order {
    let hash = Preimage([preimage; 32]).payment_hash().0.to_vec().into();
    let request = AddHoldInvoiceRequest { hash, value: 3_000, ..Default::default() };
    let added = payee.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await;
    let AddHoldInvoiceResp { payment_request, .. } = added.unwrap();
    Order::of(payment_request)
}

fn hash_of(order: &Order) -> Vec<u8> {
    hex::decode(&order.hash).unwrap()
}

async fn pay(network: &Network, order: &Order) -> bool {
    succeeded(&order.send(&network.payers[0].client).await.unwrap())
}

async fn look_up(client: &rpc::Client, order: &Order) -> Result<Invoice, Status> {
    client.call(LOOKUP, lnrpc::PaymentHash { r_hash: hash_of(order).into(), ..Default::default() }).await
}

fn subscribe(client: &rpc::Client, add_index: u64, settle_index: u64) -> rpc::Subscription<Invoice> {
    client.subscribe("/lnrpc.Lightning/SubscribeInvoices", InvoiceSubscription { add_index, settle_index })
}

/// Asserts that the next settlements are those of these invoices, with rising indexes. Returns the last index.
async fn expect(stream: &mut rpc::Subscription<Invoice>, orders: &[&Order]) -> u64 {
    let mut last = 0;
    for order in orders {
        let mut invoice = stream.next().await.unwrap();
        while invoice.state() != InvoiceState::Settled {
            invoice = stream.next().await.unwrap();
        }
        assert_eq!((hex::encode(&invoice.r_hash), invoice.amt_paid_sat), (order.hash.clone(), 3_000));
        assert!(invoice.settle_index > last, "{invoice:?}");
        last = invoice.settle_index;
    }
    last
}

/// Pays a hold invoice of the node, and settles it with this preimage or else cancels it through the cluster.
async fn end_hold(network: &Network, shop: &rpc::Client, order: &Order, preimage: Option<u8>) {
    let request = SubscribeSingleInvoiceRequest { r_hash: hash_of(order).into() };
    let mut updates = shop.subscribe::<Invoice>("/invoicesrpc.Invoices/SubscribeSingleInvoice", request);
    assert_eq!(updates.next().await.unwrap().state(), InvoiceState::Open);
    let end = Box::pin(async {
        assert_eq!(updates.next().await.unwrap().state(), InvoiceState::Accepted);
        let ended: Result<(), Status> = match preimage {
            Some(byte) => shop.call(SETTLE, SettleInvoiceMsg { preimage: vec![byte; 32].into() }).await,
            None => shop.call(CANCEL, CancelInvoiceMsg { payment_hash: hash_of(order).into() }).await,
        };
        ended.unwrap();
        let last = if preimage.is_some() { InvoiceState::Settled } else { InvoiceState::Canceled };
        while updates.next().await.unwrap().state() != last {}
    });
    assert_eq!(tokio::join!(Box::pin(pay(network, order)), end).0, preimage.is_some());
}

scenario!([lnd_0_22_bbolt]: a_moved_application_gets_each_settlement_of_its_old_invoices_once);
async fn a_moved_application_gets_each_settlement_of_its_old_invoices_once(backend: Backend) {
    let mut setup = Box::pin(Payouts::with_one_channel(Box::pin(network(backend)).await)).await;
    let (macaroon, other) = (add_application(&setup, "shop").await, add_application(&setup, "other").await);
    let refused = setup.muxcli(false, &TAKE_OVER).await;
    assert!(!refused.done() && format!("{refused:?}").contains("muxd setup --take-over"), "{refused:?}");
    permit_takeover(&mut setup.network).await;
    let shops = [0, 1, 2].map(|at| client(&setup.network, at, &macaroon));
    let alice = setup.network.fronts[0].client.clone();
    let (seen, second, first) = (add(&alice).await, add(&alice).await, add(&alice).await);
    let (early, late) = (add(&alice).await, add(&alice).await);
    let (settled, canceled) = (add_hold(&alice, 1).await, add_hold(&alice, 2).await);

    setup.network.step("the old cursor gets the settlements from before and after the takeover");
    for order in [&seen, &first, &second] {
        assert!(pay(&setup.network, order).await);
        wait_until("the node has settled", || async {
            look_up(&alice, order).await.ok().filter(|invoice| invoice.state() == InvoiceState::Settled)
        })
        .await;
    }
    let payout = add(&setup.network.payers[0].client).await;
    let paid = payout.send(&alice).await.unwrap();
    assert!(succeeded(&paid), "{paid:?}");
    for _ in 0..2 {
        let taken = setup.muxcli(false, &TAKE_OVER).await;
        assert!(taken.done(), "{taken:?}");
    }
    assert_eq!(payout.track(&shops[2]).await.unwrap().payment_preimage, paid.payment_preimage);
    assert_eq!(payout.send(&shops[2]).await.unwrap_err().code(), Code::AlreadyExists);
    let again = PayRequest { destination: payout.request.payment_request.clone(), ..Default::default() };
    let again: Result<OutgoingPayment, Status> = shops[2].call("/mux.v1.SendingService/Pay", again).await;
    assert_eq!(again.unwrap_err().code(), Code::AlreadyExists);
    let mut stream = subscribe(&shops[1], 0, 1);
    assert_eq!(expect(&mut stream, &[&first, &second]).await, 3);
    assert!(pay(&setup.network, &early).await);
    expect(&mut stream, &[&early]).await;
    let new = add(&shops[0]).await;
    assert!(pay(&setup.network, &new).await);
    expect(&mut stream, &[&new]).await;

    setup.network.step("only the application reaches the invoices, and only the earlier ones");
    let (stranger, later) = (client(&setup.network, 0, &other), add(&alice).await);
    for (caller, order) in [(&stranger, &late), (&shops[0], &later)] {
        assert_eq!(look_up(caller, order).await.unwrap_err().code(), Code::NotFound);
    }
    Box::pin(end_hold(&setup.network, &shops[2], &canceled, None)).await;
    Box::pin(end_hold(&setup.network, &shops[2], &settled, Some(1))).await;
    let cursor = expect(&mut stream, &[&settled]).await;

    setup.network.step("the subscription resumes after its replica is killed, and the takeover ends");
    setup.network.cluster.replicas[1].process.kill().await.unwrap();
    assert!(pay(&setup.network, &late).await);
    wait_until("the takeover has ended", || async {
        let shown = setup.muxcli(false, &["app", "show", "shop"]).await;
        let shown: serde_json::Value = serde_json::from_str(&shown.out).ok()?;
        (shown["takeover"]["open_invoices"] == 0).then_some(())
    })
    .await;
    let last = expect(&mut subscribe(&shops[0], 0, cursor), &[&late]).await;
    assert_eq!(look_up(&shops[2], &late).await.unwrap().settle_index, last);
    assert_eq!(look_up(&shops[2], &first).await.unwrap().settle_index, 2);
    let all = [&seen, &first, &second, &early, &new, &settled, &late];
    assert_eq!(expect(&mut subscribe(&shops[2], 0, 1), &all[1..]).await, last);
    // A lone add index also gets the later settlements of older invoices. The last invoice was added before any was paid.
    for add_index in [1, 7] {
        assert_eq!(expect(&mut subscribe(&shops[2], add_index, 0), &all).await, last);
    }
    setup.network.cluster.restart_replica(1).unwrap();
    setup.network.wait_ready().await;
    Box::pin(repeat_while_the_node_is_down(&mut setup.network, &shops[2], &payout)).await;
    setup.network.end().await;
}

/// Sends a payout of the first front node again in each possible way.
async fn repeat_while_the_node_is_down(network: &mut Network, shop: &rpc::Client, payout: &Order) {
    network.step("an earlier payout neither fails nor repeats while the node is down");
    let request = SendPaymentRequest {
        payment_request: String::new(),
        dest: hex::decode(&network.payers[0].pubkey).unwrap().into(),
        payment_hash: hash_of(payout).into(),
        payment_addr: look_up(&network.payers[0].client, payout).await.unwrap().payment_addr,
        amt: 3_000,
        ..payout.request.clone()
    };
    let by_hash = Order { request, ..payout.clone() };
    let codes = || async {
        let request =
            PayRequest { destination: payout.request.payment_request.clone(), ..Default::default() };
        let paid: Result<OutgoingPayment, Status> = shop.call("/mux.v1.SendingService/Pay", request).await;
        [paid.err(), payout.send(shop).await.err(), by_hash.send(shop).await.err()]
            .map(|error| error.map(|status| status.code()))
    };
    network.fronts[0].stop().await;
    assert_eq!(codes().await, [Some(Code::Unavailable); 3]);
    assert_eq!(payout.track(shop).await.unwrap_err().code(), Code::Unavailable);
    network.fronts[0].restart().await;
    wait_until("the node answers again", || async {
        (codes().await == [Some(Code::AlreadyExists); 3]).then_some(())
    })
    .await;
    assert!(super::payouts::payments(shop).await.is_empty());
}

scenario!([lnd_0_22_bbolt]: lnbits_moves_from_a_node_to_the_cluster_while_it_is_paid);
async fn lnbits_moves_from_a_node_to_the_cluster_while_it_is_paid(backend: Backend) {
    let (mut network, [rest, _]) = (Box::pin(network(backend)).await, free_ports());
    network.fronts[0].arguments.retain(|argument| argument != "--norest");
    network.fronts[0].restart_with(vec![format!("--restlisten={rest}")]).await;
    let mut setup = Box::pin(Payouts::with_one_channel(network)).await;
    permit_takeover(&mut setup.network).await;
    let Network { cluster, payers, fronts, .. } = &setup.network;
    let (peer, alice) = (&payers[0], &fronts[0]);
    let replicas = cluster.replicas.iter().map(
        |one| json!({ "id": one.id, "grpc": one.grpc, "metrics": one.metrics, "tls_cert": cluster.tls_cert }),
    );
    let endpoints = json!({
        "dir": cluster.dir(),
        "replicas": Vec::from_iter(replicas),
        "sending": { "budget_admin_macaroon": cluster.budget_admin_macaroon().unwrap() },
        "peer": { "url": peer.grpc, "tls_cert": peer.tls_cert, "macaroon": peer.macaroon_file() },
        "node": { "url": rest, "tls_cert": alice.tls_cert, "macaroon": alice.macaroon_file() },
    });
    let mut python = tokio::process::Command::new("python3");
    python.args(["-B", "../applications/move_in.py", env!("CARGO_BIN_EXE_demo"), &endpoints.to_string()]);
    assert!(python.status().await.unwrap().success());
    setup.network.end().await;
}
