//! The manual's example shop sells and refunds while replicas are killed.
//!
//! The refund goes to an LNURL that returns a new invoice each time, so only the idempotency key prevents a second payment.

use super::payouts::{Payouts, payments, succeeded};
use super::{Backend, Network, SendPayment, TIMEOUT, rpc, wait_until};
use axum::{Json, Router, routing::get};
use bitcoin::bech32::{self, Bech32, Hrp};
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, SettleInvoiceMsg};
use mux_raft::types::Preimage;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/shop/shop.py");
const PRICE_MSAT: i64 = 21_000_000;
const METADATA: &str = r#"[["text/plain","A customer"]]"#;

/// Serves an LNURL-pay of this node, and returns it. Invoice number `n` is a hold invoice with the preimage `[n; 32]`.
async fn serve_lnurl(node: rpc::Client) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let terms = json!({
        "tag": "payRequest",
        "callback": format!("{url}invoice"),
        "minSendable": PRICE_MSAT,
        "maxSendable": PRICE_MSAT,
        "metadata": METADATA,
    });
    let count = Arc::new(AtomicU8::new(1));
    let invoice = move || {
        let (node, preimage) = (node.clone(), Preimage([count.fetch_add(1, Ordering::Relaxed); 32]));
        async move {
            let request = AddHoldInvoiceRequest {
                hash: preimage.payment_hash().0.to_vec().into(),
                value_msat: PRICE_MSAT,
                description_hash: Sha256::digest(METADATA).to_vec().into(),
                ..Default::default()
            };
            let added = node.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await;
            let AddHoldInvoiceResp { payment_request, .. } = added.unwrap();
            Json(json!({ "pr": payment_request, "routes": [] }))
        }
    };
    let router = Router::new().route("/", get(Json(terms))).route("/invoice", get(invoice));
    tokio::spawn(async move { axum::serve(listener, router).await });
    bech32::encode::<Bech32>(Hrp::parse("lnurl").unwrap(), url.as_bytes()).unwrap()
}

async fn restart(network: &mut Network, at: usize) {
    network.cluster.restart_replica(at).unwrap();
    network.wait_ready().await;
}

scenario!(lnd: the_example_shop_refunds_once_while_replicas_are_killed);
async fn the_example_shop_refunds_once_while_replicas_are_killed(backend: Backend) {
    let network = Network::without_channels(backend, (&["customer"], &[]), (&["alice"], &[])).await;
    let mut setup = Box::pin(Payouts::with_one_channel(network)).await;
    let network = &mut setup.network;
    network.muxcli("settings --webhooks-allow 127.0.0.1").await;
    let macaroon = network.cluster.add_shop().await.unwrap();
    let (customer, alice) = (network.payers[0].client.clone(), network.fronts[0].client.clone());
    let lnurl = serve_lnurl(customer.clone()).await;

    network.step("the shop takes an order while the first replica is down");
    network.cluster.replicas[0].process.kill().await.unwrap();
    let replicas: Vec<_> = network.cluster.replicas.iter().map(|replica| replica.grpc.to_string()).collect();
    let mut shop = Command::new("python3")
        .arg(EXAMPLE)
        .env("MUXCLI_RPC", replicas.join(","))
        .env("MUXCLI_TLS_CERT", &network.cluster.tls_cert)
        .env("MUXCLI_MACAROON", macaroon)
        .env_remove("MUX_SANDBOX")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(shop.stdout.take().unwrap()).lines();
    let mut read = async |start: &str| {
        let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await.unwrap().unwrap();
        let line = line.expect("the shop should print another line");
        line.strip_prefix(start).unwrap_or_else(|| panic!("expected {start:?}, got {line:?}")).to_owned()
    };
    let invoice = read("Pay this invoice: ").await;
    restart(network, 0).await;

    network.step("the leader is killed, the customer pays, and the next leader sends the webhook");
    let leader = network.cluster.leader().await.unwrap();
    network.cluster.replicas[leader].process.kill().await.unwrap();
    let payment = customer.pay(SendPayment::for_request(invoice)).await.unwrap();
    assert!(payment.succeeded(), "{payment:?}");
    let order = read("Received 21000000 msat for ").await;
    restart(network, leader).await;

    network.step("each replica is killed while the customer holds the refund");
    read("Enter an invoice").await;
    shop.stdin.as_mut().unwrap().write_all(format!("{lnurl}\n").as_bytes()).await.unwrap();
    let refund = wait_until("alice sends the refund", || async { payments(&alice).await.pop() }).await;
    for at in 0..replicas.len() {
        network.cluster.replicas[at].process.kill().await.unwrap();
        restart(network, at).await;
    }
    let mut preimages = (1..=u8::MAX).map(|number| Preimage([number; 32]));
    let preimage = preimages.find(|one| one.payment_hash().to_string() == refund.payment_hash).unwrap();
    let settle = || async {
        let request = SettleInvoiceMsg { preimage: preimage.0.to_vec().into() };
        customer.call::<_, rpc::EmptyMessage>("/invoicesrpc.Invoices/SettleInvoice", request).await.ok()
    };
    wait_until("the customer settles the refund", settle).await;

    network.step("the statement, the front node and the channel show one refund");
    assert_eq!(read("Refunded 21000000 msat for ").await, order);
    assert_eq!(read("Statement: ").await, "received 21000000 msat, sent 21000000 msat, fees 0 msat");
    assert!(shop.wait().await.unwrap().success());
    let sent = payments(&alice).await;
    assert!(matches!(&sent[..], [only] if succeeded(only) && only.value_msat == PRICE_MSAT), "{sent:?}");
    setup.assert_ledger_equals_channel().await;
    setup.network.end().await;
}
