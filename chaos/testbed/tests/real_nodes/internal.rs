//! Internal payments on a cluster with one front node, where no route leads from the cluster to itself.

use super::ledger::{add_application, rows};
use super::offers::RELAY_ALL;
use super::payouts::{Order, Payouts, succeeded};
use super::{Backend, Network, rpc};
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, SettleInvoiceMsg};
use mux_proto::mux::v1::InvoiceState;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Instant;

async fn start(backend: Backend) -> Payouts {
    // LNbits cannot decode invoices for simnet.
    let backend = Backend { network: "regtest", ..backend.without_delay() };
    let network = Network::without_channels(backend, (&["peer"], &[]), (&["alice"], &[RELAY_ALL])).await;
    let setup = Box::pin(Payouts::with_one_channel(network)).await;
    setup.network.muxcli("settings --internal-payments true").await;
    setup
}

fn client(setup: &Payouts, replica: usize, macaroon: &Path) -> rpc::Client {
    let mut client = setup.network.replica_as_lnd(replica);
    client.macaroon = Some(hex::encode(std::fs::read(macaroon).unwrap()).parse().unwrap());
    client
}

async fn order_at(payee: &rpc::Client) -> Order {
    let added =
        payee.call("/lnrpc.Lightning/AddInvoice", rpc::Invoice { value: 3_000, ..Default::default() });
    let rpc::CreatedInvoice { payment_request, .. } = added.await.unwrap();
    Order::of(payment_request)
}

async fn assert_books(setup: &Payouts) {
    setup.network.step("the ledger equals the channel, and the check of the books finds no difference");
    setup.assert_ledger_equals_channel().await;
    let report = setup.network.muxcli("books check").await;
    assert_eq!((&report["differences"], &report["gaps"]), (&json!([]), &json!([])), "{report:#}");
}

scenario!([lnd_0_22_bbolt]: one_application_pays_anothers_wrapped_invoice_and_offer);
async fn one_application_pays_anothers_wrapped_invoice_and_offer(backend: Backend) {
    let setup = Box::pin(start(backend)).await;
    let network = &setup.network;
    let files = [add_application(&setup, "wallet").await, add_application(&setup, "swap").await];
    let [wallet, swap] = [0, 1].map(|at| client(&setup, at, &files[at]));

    network.step("the wallet pays a hold invoice, whose owner gets the preimage by paying the peer");
    let outside = setup.order_at_peer().await;
    let hash = hex::decode(&outside.hash).unwrap().into();
    let request = AddHoldInvoiceRequest { hash, value: 3_100, ..Default::default() };
    let added = swap.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await;
    let AddHoldInvoiceResp { payment_request, .. } = added.unwrap();
    let wrapped = Order::of(payment_request);
    let forward = Box::pin(async {
        network.wait_state(outside.hash.parse().unwrap(), InvoiceState::Accepted).await;
        let payment = outside.send(&swap).await.unwrap();
        assert!(succeeded(&payment), "{payment:?}");
        let request = SettleInvoiceMsg { preimage: hex::decode(payment.payment_preimage).unwrap().into() };
        let rpc::EmptyMessage {} = swap.call("/invoicesrpc.Invoices/SettleInvoice", request).await.unwrap();
    });
    let (payment, ()) = tokio::join!(wrapped.send(&wallet), forward);
    assert!(payment.as_ref().is_ok_and(succeeded), "{payment:?}");
    for (payer, order, sat) in [(&wallet, &wrapped, 3_100), (&swap, &outside, 3_000)] {
        assert_eq!(order.track(payer).await.unwrap().value_sat, sat, "each payer sees its own payment");
        assert_eq!(order.send(payer).await.unwrap_err().message(), "invoice is already paid");
    }

    network.step("the wallet pays the other application's offer");
    let offer = network.muxcli("offer add 500sat --description Tea --app swap").await;
    let offer = offer["offer"].as_str().unwrap();
    network.muxcli(&format!("pay {offer} --yes --macaroon {}", files[0].display())).await;

    assert_books(&setup).await;
    let describe = |row: &Value| {
        let columns = ["application", "sent_msat", "received_msat", "front_node", "internal"];
        columns.map(|column| row[column].to_string().replace('"', "")).join(",")
    };
    let mut booked: Vec<_> = rows(network).await.iter().map(describe).collect();
    booked.sort();
    let expected = [
        "swap,0,3100000,,yes",
        "swap,0,500000,,yes",
        "swap,3000000,0,alice,no",
        "wallet,3100000,0,,yes",
        "wallet,500000,0,,yes",
    ];
    assert_eq!(booked, expected);
    setup.network.end().await;
}

scenario!([lnd_0_22_bbolt]: lnbits_and_nutshell_pay_each_other_and_ln_service_reads_both_sides);
async fn lnbits_and_nutshell_pay_each_other_and_ln_service_reads_both_sides(backend: Backend) {
    let setup = Box::pin(start(backend)).await;
    let (cluster, peer) = (&setup.network.cluster, &setup.network.payers[0]);
    let replicas = cluster.replicas.iter().map(
        |one| json!({ "id": one.id, "grpc": one.grpc, "metrics": one.metrics, "tls_cert": cluster.tls_cert }),
    );
    let endpoints = json!({
        "dir": cluster.dir(),
        "replicas": Vec::from_iter(replicas),
        "sending": { "budget_admin_macaroon": cluster.budget_admin_macaroon().unwrap() },
        "peer": { "url": peer.grpc, "tls_cert": peer.tls_cert, "macaroon": peer.macaroon_file() },
    });
    let mut python = tokio::process::Command::new("python3");
    python.args(["-B", "../applications/internal.py", env!("CARGO_BIN_EXE_demo"), &endpoints.to_string()]);
    assert!(python.status().await.unwrap().success());
    assert_books(&setup).await;
    setup.network.end().await;
}

scenario!([lnd_0_22_bbolt]: figures_of_internal_and_routed_payments);
/// The routed payments take the shortest route that exists: one channel, without a network delay.
async fn figures_of_internal_and_routed_payments(backend: Backend) {
    const ROUNDS: usize = 90;
    let setup = Box::pin(start(backend)).await;
    let (alice, peer) = (&setup.network.fronts[0], &setup.network.payers[0]);
    let payee = client(&setup, 0, &add_application(&setup, "payee").await);
    let macaroon = add_application(&setup, "payer").await;
    let payers = [0, 1, 2].map(|replica| client(&setup, replica, &macaroon));
    let mut kinds = ["internal", "routed", "routed by LND alone"].map(|name| (name, Vec::new()));
    for payer in payers.iter().cycle().take(ROUNDS) {
        let pairs = [(payer, &payee), (payer, &peer.client), (&alice.client, &peer.client)];
        for ((from, to), (_, times)) in pairs.into_iter().zip(&mut kinds) {
            let order = order_at(to).await;
            setup.wait_idle().await;
            let started = Instant::now();
            assert!(succeeded(&order.send(from).await.unwrap()));
            times.push(started.elapsed());
        }
    }
    let [internal, routed, _] = kinds.map(|(name, mut times)| {
        times.sort_unstable();
        println!("{name}: p50 {:.1?}, p90 {:.1?}", times[ROUNDS / 2], times[ROUNDS * 9 / 10]);
        times[ROUNDS / 2]
    });
    assert!(5 * internal <= routed, "an internal payment takes more than a fifth of the time");
    setup.network.end().await;
}
