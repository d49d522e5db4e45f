//! The ledger against the front nodes' channel balances. Each front node has one channel, so none forwards.

use super::payments::{front_nodes_of, hash_of};
use super::payouts::{Order, PayingSetup, Payouts, succeeded};
use super::{Backend, CAPACITY, Cln, Network, SendPayment, TIMEOUT, proxy, rpc};
use lightning_invoice::Bolt11Invoice;
use mux_proto::lnrpc::PaymentFailureReason;
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, InvoiceState};
use mux_raft::types::Preimage;
use mux_testbed::cluster::{ReplicaClient, until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

// These amounts are not whole satoshis, so that any rounding shows.
const HINT_FEE_MSAT: u32 = 1_501;
/// Three quarters of what the hub can send to each front node.
const PART_MSAT: u64 = 6_000_000_007;
const HOLD_MSAT: u64 = 400_000_123;
const TRANSFER_MSAT: u64 = 30_000_456;
/// Retention keeps an invoice until its HTLCs have expired.
const BLOCKS_TO_EXPIRY: u32 = 300;

scenario!(all: each_front_nodes_total_equals_the_change_of_its_channel_balances);
async fn each_front_nodes_total_equals_the_change_of_its_channel_balances(backend: Backend) {
    // CLN neither pays nor carries hold invoices, so it joins the two LND nodes.
    let of_lnds = if backend.is_cln() { backend.of_peers() } else { backend };
    let paying = PayingSetup { hint_fee_msat: HINT_FEE_MSAT, ..PayingSetup::default() };
    let mut setup = Box::pin(Payouts::start_with(of_lnds, paying)).await;
    if backend.is_cln() {
        Box::pin(add_cln(&mut setup.network, backend)).await;
    }
    setup.network.cluster.wait_newest_level(TIMEOUT).await.unwrap();
    let network = &setup.network;
    let store = network.clients()[0].with_macaroon(&add_application(&setup, "store").await).unwrap();
    let mut desk = network.replica_as_lnd(1);
    let macaroon = std::fs::read(add_application(&setup, "desk").await).unwrap();
    desk.macaroon = Some(hex::encode(macaroon).parse().unwrap());
    let before = balances(network).await;

    let received_msat = Box::pin(receive(network, &store)).await + TRANSFER_MSAT;
    let (sent_msat, fees_msat) = Box::pin(send(&setup, &desk, &store)).await;

    network.step("the ledger matches both applications and every front node");
    let file = network.cluster.dir().join("ledger.csv");
    let ledger = network.muxcli(&format!("ledger export --output {}", file.display())).await;
    for (column, of_desk, of_store) in [
        ("received_msat", 0, i64::try_from(received_msat).unwrap()),
        ("sent_msat", sent_msat, 0),
        ("routing_fee_msat", fees_msat, 0),
        ("lost_msat", 0, 0),
    ] {
        let expected = BTreeMap::from([("desk", of_desk), ("store", of_store)]);
        assert_eq!(totals(&ledger, "application", column), expected, "{column}");
    }
    assert!(totals(&ledger, "front_node", "hint_fee_msat").values().all(|msat| *msat > 0), "{ledger:#}");
    let net = totals(&ledger, "front_node", "net_msat");
    let changes = || async {
        let after = balances(network).await;
        after.into_iter().map(|(name, msat)| (name, msat - before[name])).collect::<BTreeMap<_, _>>()
    };
    let is_equal = || async { (changes().await == net).then_some(()) };
    if until("the balances match", TIMEOUT, is_equal).await.is_err() {
        assert_eq!(changes().await, net, "{ledger:#}");
    }
    println!("the change of the channel balances, in msat: {net:?}");

    network.step("the statement has the same totals, and the rows mark the transfer");
    let statement = network.muxcli("ledger statement").await;
    assert_eq!(totals(&statement, "front_node", "closing_msat"), net);
    assert_sent_rows(network, &rows(network).await);
    if !backend.is_cln() {
        Box::pin(assert_retention_keeps_amounts(&mut setup.network, &statement)).await;
    }
    setup.network.end().await;
}

/// Returns the rows of the whole ledger.
pub(super) async fn rows(network: &Network) -> Vec<Value> {
    let file = network.cluster.dir().join("ledger.jsonl");
    network.muxcli(&format!("ledger export --output {}", file.display())).await;
    std::fs::read_to_string(file).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn assert_sent_rows(network: &Network, rows: &[Value]) {
    let sent: Vec<_> = rows.iter().filter(|row| row["kind"] == "sent").collect();
    assert_eq!(sent.len(), 2, "{rows:#?}");
    assert_eq!(sent[0]["payee"], network.payers[1].pubkey.as_str());
    for row in &sent {
        let preimage = hex::decode(row["preimage"].as_str().unwrap()).unwrap();
        assert_eq!(row["payment_hash"], Preimage(preimage.try_into().unwrap()).payment_hash().to_string());
    }
    for row in rows {
        assert_eq!(row["internal"] == "yes", row["payment_hash"] == sent[1]["payment_hash"], "{row}");
    }
}

async fn assert_retention_keeps_amounts(network: &mut Network, statement: &Value) {
    network.step("an application is removed, and retention removes the paid invoices three days later");
    let mut expected = rows(network).await;
    for row in &mut expected {
        (row["description"], row["payee"]) = (Value::from(""), Value::from(""));
    }
    network.muxcli("app remove store --yes").await;
    for at in 0..network.cluster.replicas.len() {
        let replica = &mut network.cluster.replicas[at];
        replica.process.kill().await.unwrap();
        replica.start_as.wall_offset_ms = 3 * 86_400_000;
        network.cluster.restart_replica(at).unwrap();
    }
    let (network, cluster) = (&*network, &network.cluster);
    let confirm = || async {
        cluster.muxcli(0, &["cluster", "confirm-time", "--force"]).await.ok()?.done().then_some(())
    };
    until("the time is confirmed", TIMEOUT, confirm).await.unwrap();
    // With stale heights, retention would keep some invoices for another period.
    network.mine(BLOCKS_TO_EXPIRY).await;
    let height = network.fronts[0].info().await.block_height;
    let knows_height = || async {
        let status = cluster.replicas[0].client.status().await.ok()?;
        status.front_nodes.iter().all(|front| front.synced && front.block_height == height).then_some(())
    };
    until("the cluster knows the blocks", TIMEOUT, knows_height).await.unwrap();
    network.muxcli("settings --keep-finished 1").await;
    let is_pruned = || async {
        let listed = network.muxcli("invoice list").await;
        listed["invoices"]
            .as_array()?
            .iter()
            .all(|invoice| invoice["amount_received_msat"] == 0)
            .then_some(())
    };
    until("the paid invoices are pruned", TIMEOUT, is_pruned).await.unwrap();
    // An outgoing payment can lose its details a tick later.
    let is_reduced = || async { (rows(network).await == expected).then_some(()) };
    if until("the rows have no personal data", TIMEOUT, is_reduced).await.is_err() {
        assert_eq!(rows(network).await, expected);
    }
    assert_eq!(&network.muxcli("ledger statement").await, statement);
}

/// Adds the front node carol, with a channel from the hub.
async fn add_cln(network: &mut Network, backend: Backend) {
    let (dir, executable) = (network.dir.0.path().to_owned(), network.cluster.options().executable.clone());
    let carol = Cln::start(backend, &dir, "carol", &network.chain, Some(&executable), &[]).await;
    network.proxies.push(proxy::start_for_cln(&executable, &dir, &carol).await);
    network.cln_fronts.push(carol);
    let (hub, carol, proxy) = (&network.payers[0], &network.cln_fronts[0], &network.proxies[0]);
    let sat_by_address = [(carol.address().await, CAPACITY)].into();
    network
        .publish(hub, "/lnrpc.Lightning/SendMany", &rpc::SendMany { sat_by_address, sat_per_vbyte: 10 })
        .await;
    network.mine(1).await;
    network.open_channel(hub, carol, rpc::OpenChannel::to(&carol.pubkey, CAPACITY / 2)).await;
    network.mine(6).await;
    carol.wait_channels(1).await;
    let (cert, macaroon) = proxy.cln_credentials();
    let (cert, macaroon) = (cert.display(), macaroon.display());
    let access = format!("--endpoint {} --lnd-cert {cert} --lnd-macaroon {macaroon}", proxy.address);
    let add = format!("front-node add {} --alias carol --fee-base-msat {HINT_FEE_MSAT}", carol.pubkey);
    network.muxcli(&format!("{add} {access}")).await;
    network.wait_ready().await;
}

/// Returns the path of the new application's macaroon.
pub(super) async fn add_application(setup: &Payouts, name: &str) -> PathBuf {
    let dir = setup.network.cluster.dir();
    let add = ["app", "add", name, "--per-payment=1btc", "--per-day=1btc", "--dir", dir.to_str().unwrap()];
    let added = setup.muxcli(false, &add).await;
    assert!(added.done(), "{added:?}");
    dir.join(format!("{name}.macaroon"))
}

/// Returns an invoice with a route hint for every front node.
async fn invoice(network: &Network, store: &ReplicaClient, amount_msat: u64) -> AddInvoiceResponse {
    let names_all = || async {
        let added = store.add_invoice(AddInvoiceRequest { amount_msat, ..Default::default() }).await.ok()?;
        let hints = added.payment_request.parse::<Bolt11Invoice>().unwrap().route_hints();
        (hints.len() == network.front_nodes().count()).then_some(added)
    };
    until("an invoice names every front node", TIMEOUT, names_all).await.unwrap()
}

/// Returns the amount that the hub has paid to the store.
async fn receive(network: &Network, store: &ReplicaClient) -> u64 {
    let (hub, nodes) = (&network.payers[0], network.front_nodes().count());
    for front in network.front_nodes() {
        hub.wait_in_graph(hub, front).await;
    }
    network.step("a payment arrives in parts through every front node");
    let amount_msat = PART_MSAT * nodes as u64;
    let large = invoice(network, store, amount_msat).await;
    let request = SendPayment { max_shard_size_msat: PART_MSAT, ..SendPayment::to(&large) };
    let payment = hub.client.pay(request).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    assert_eq!(front_nodes_of(&network.wait_state(hash_of(&large), InvoiceState::Settled).await), nodes);

    if !network.backend.carries_holds() {
        return amount_msat;
    }
    network.step("one accepted hold invoice is settled, and another is cancelled");
    for settles in [true, false] {
        let preimage = Preimage(rand::random());
        let payment_hash = preimage.payment_hash().0.to_vec().into();
        let request = AddInvoiceRequest { amount_msat: HOLD_MSAT, payment_hash, ..Default::default() };
        let held = store.add_invoice(request).await.unwrap();
        let decide = Box::pin(async {
            network.wait_state(hash_of(&held), InvoiceState::Accepted).await;
            if settles {
                store.settle_with(&preimage).await.unwrap();
                network.wait_state(hash_of(&held), InvoiceState::Settled).await;
            } else {
                store.cancel(hash_of(&held), &held.payment_request).await.unwrap();
            }
        });
        let (payment, ()) = tokio::join!(hub.client.pay(SendPayment::to(&held)), decide);
        assert_eq!(payment.unwrap().succeeded(), settles);
    }
    amount_msat + HOLD_MSAT
}

/// Returns the amount and the routing fees that the desk has paid.
async fn send(setup: &Payouts, desk: &rpc::Client, store: &ReplicaClient) -> (i64, i64) {
    let network = &setup.network;
    for (node, other) in [(0, 1), (1, 0)] {
        network.fronts[node].wait_in_graph(&network.fronts[other], &network.payers[0]).await;
    }
    network.step("one application pays a node behind the hub, and then the other application");
    let transfer = invoice(network, store, TRANSFER_MSAT).await;
    let (mut sent_msat, mut fees_msat) = (0, 0);
    for order in [setup.order(21_000).await, Order::of(transfer.payment_request.clone())] {
        let payment = order.send(desk).await.unwrap();
        assert!(succeeded(&payment) && payment.fee_msat > 0, "{payment:?}");
        sent_msat += payment.value_msat;
        fees_msat += payment.fee_msat;
    }
    network.wait_state(hash_of(&transfer), InvoiceState::Settled).await;

    network.step("an outgoing payment fails at its payee");
    let cancelled = invoice(network, store, TRANSFER_MSAT).await;
    store.cancel(hash_of(&cancelled), &cancelled.payment_request).await.unwrap();
    let failed = Order::of(cancelled.payment_request).send(desk).await.unwrap();
    let expected = PaymentFailureReason::FailureReasonIncorrectPaymentDetails;
    assert_eq!(failed.failure_reason(), expected, "{failed:?}");
    (sent_msat, fees_msat)
}

async fn balances(network: &Network) -> BTreeMap<&'static str, i64> {
    let mut all = BTreeMap::new();
    for lnd in &network.fronts {
        all.insert(lnd.name, i64::try_from(lnd.balance_msat().await).unwrap());
    }
    for cln in &network.cln_fronts {
        all.insert(cln.name, i64::try_from(cln.balance_msat().await).unwrap());
    }
    all
}

/// Returns one column of an export's totals, by `application` or by `front_node`.
fn totals<'a>(ledger: &'a Value, group: &str, column: &str) -> BTreeMap<&'a str, i64> {
    let rows = ledger[format!("{group}s")].as_array().unwrap();
    rows.iter().map(|row| (row[group].as_str().unwrap(), row[column].as_i64().unwrap())).collect()
}
