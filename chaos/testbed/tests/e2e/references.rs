//! An invoice's reference and metadata reach its webhook, and survive a restore.

use crate::support::{SOON, TestCluster};
use axum::{Json, Router, routing::post};
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::PaymentHash;
use mux_testbed::payer::PaymentPlan;
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::mpsc, time::timeout};

/// Adds a webhook for these event types, and returns the bodies of its requests.
pub(crate) async fn webhook_bodies(world: &TestCluster, types: &str) -> mpsc::Receiver<Value> {
    let (listener, (sender, bodies)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), mpsc::channel(64));
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let receive = move |Json(body): Json<Value>| async move { drop(sender.try_send(body)) };
    tokio::spawn(axum::serve(listener, Router::new().route("/", post(receive))).into_future());
    world.cli(0, &["webhook", "add", &url, "--events", types]).await;
    bodies
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_webhook_request_has_the_reference_and_a_restore_from_the_journal_keeps_it() {
    let world = TestCluster::start(|options| {
        (options.replicas, options.lnd_proxies) = (1, true);
        options.settings.push(("webhooks.allow".into(), "[\"127.0.0.1\"]".into()));
    });
    let mut world = Box::pin(world).await;
    world.cli(0, &["app", "add", "shop", "--dir", world.cluster.dir().to_str().unwrap()]).await;
    let shop = format!("--macaroon={}/shop.macaroon", world.cluster.dir().display());
    let backup = world.covering_backup().await;
    let mut bodies = webhook_bodies(&world, "invoice.settled").await;

    let add = ["invoice", "add", "400sat", "-d", "tea", "--reference=order-17", "--metadata=table=4", &shop];
    let added = world.json(0, &add).await;
    let hash = hex::decode(added["hash"].as_str().unwrap()).unwrap();
    let hash = PaymentHash::try_from(hash.as_slice()).unwrap();
    let text = added["payment_request"].as_str().unwrap().to_owned();
    world.pay_settled(PaymentPlan::new("an order", text, 2)).await;
    // An invoice's events arrive in order, so the earlier ones were not sent.
    let body = timeout(SOON, bodies.recv()).await.unwrap().unwrap();
    assert_eq!(body["type"], "invoice.settled");
    let fields = ["application", "description", "reference", "metadata", "requested_msat", "amount_msat"];
    assert_eq!(
        json!(fields.map(|field| &body["data"][field])),
        json!(["shop", "tea", "order-17", { "table": "4" }, 400_000, 400_000])
    );

    world.step("the restore has only the receipt of the payment");
    world.cluster.lose_replicas().await.unwrap();
    Box::pin(world.restore_and_wait(&backup, &["--no-replay"])).await;
    world.wait_state(hash, InvoiceState::Settled).await;
    let listed = world.json(0, &["invoice", "list", "--reference=order-17", &shop]).await;
    let [found] = listed["invoices"].as_array().unwrap().as_slice() else { panic!("{listed}") };
    assert_eq!((&found["hash"], &found["metadata"]), (&added["hash"], &json!({ "table": "4" })));
}
