//! An application moves in from an LND, reaches its limits, is rotated, and survives a restore.

use super::json_client::{JsonClient, text};
use super::records::{ADD_APPLICATION, ADD_INVOICE, Application, RECEIVED_MSAT};
use crate::support::{SOON, TestCluster};
use mux_proto::mux::v1::InvoiceState::Settled;
use mux_testbed::cluster::until;
use serde_json::{Value, json};

const LIST_INVOICES: &str = "mux.v1.InvoiceService/ListInvoices";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_keeps_its_invoices_through_a_move_a_rotation_and_a_restore() {
    let mut world =
        TestCluster::start(|options| (options.replicas, options.lnds, options.lnd_proxies) = (1, 1, true))
            .await;
    let operator = JsonClient::new(&world.cluster, &world.cluster.macaroon);
    let mut shop = Application::add(&operator, "web-shop", &[]).await;
    Box::pin(move_in(&mut world, &operator, &mut shop)).await;
    Box::pin(rotate(&world, &operator, &mut shop)).await;
    let desk = Box::pin(restore(&mut world, &operator, &mut shop)).await;
    Box::pin(reach_limits(&mut world, &operator, shop, desk)).await;
}

async fn invoices(application: &Application) -> Vec<Value> {
    let page = application.client.call(LIST_INVOICES, json!({})).await;
    page["invoices"].as_array().unwrap().clone()
}

async fn move_in(world: &mut TestCluster, operator: &JsonClient, shop: &mut Application) {
    const SUBSCRIBE: &str = "lnrpc.Lightning/SubscribeInvoices";
    world.step("a subscription resumes from an old node's indexes once the cluster's are raised");
    let stored = [json!({ "add_index": 850 }), json!({ "add_index": 900, "settle_index": 800 })];
    for indexes in &stored {
        shop.client.expect(SUBSCRIBE, indexes.clone(), "OutOfRange:").await;
    }
    operator.call("mux.v1.ApplicationService/RaiseIndexes", stored[1].clone()).await;
    let mut early = shop.client.start(SUBSCRIBE, &stored[0].to_string()).await;
    shop.receive(world, "first", json!({}), Settled).await;
    let settled = r#""add_index":"901","settle_index":"801""#;
    assert!(early.reaches(settled).await, "{early}");
    for indexes in stored {
        shop.client.expect(SUBSCRIBE, indexes, settled).await;
    }
}

async fn rotate(world: &TestCluster, operator: &JsonClient, shop: &mut Application) {
    world.step("a rotation keeps the invoices and idempotency keys, and ends console sessions");
    let order = json!({ "idempotency_key": "order-17" });
    let hash = shop.add_invoice("open", order.clone()).await;
    let (before, session) = (invoices(shop).await, shop.log_in().await);
    let request = json!({ "application": "web-shop" });
    let rotated = operator.call("mux.v1.ApplicationService/RotateApplication", request).await;
    for old in [&shop.client, &session] {
        old.expect(LIST_INVOICES, json!({}), "this macaroon is revoked").await;
    }
    shop.client = operator.with_credential(&rotated);
    assert_eq!(shop.add_invoice("open", order).await, hash);
    assert_eq!(invoices(shop).await, before);
}

/// Returns a second application, which is newer than the backup.
async fn restore(world: &mut TestCluster, operator: &JsonClient, shop: &mut Application) -> Application {
    world.step("invoices keep their owners, both from the backup and from receipts");
    let backup = world.covering_backup().await;
    let mut desk = Application::add(operator, "trade-desk", &[]).await;
    for application in [&mut *shop, &mut desk] {
        application.receive(world, "stored", json!({}), Settled).await;
        application.receive(world, "stateless", json!({ "stateless": true }), Settled).await;
    }
    let (of_shop, of_desk) = (invoices(shop).await, invoices(&desk).await);
    assert_eq!((of_shop.len(), of_desk.len()), (4, 2));
    // This waits until the journal has the last payment's final state.
    world.covering_backup().await;
    world.cluster.lose_replicas().await.unwrap();
    let output = world.restore_and_wait(&backup, &["--no-replay"]).await;
    assert!(output.contains("Recovered payments: 4 ") && !output.contains("GAP"), "{output}");
    assert_eq!(invoices(shop).await, of_shop);

    world.step("an application that the backup lacks is refused until it is added with its id");
    let (id, root_key) = (&desk.private["id"], &desk.private["root_key"]);
    for rpc in [LIST_INVOICES, "lnrpc.Lightning/ListInvoices", "lnmux.Service/AddInvoice"] {
        desk.client.expect(rpc, json!({}), "does not know the macaroon's application").await;
    }
    let found =
        operator.call("mux.v1.InvoiceService/GetInvoice", json!({ "hash": of_desk[0]["hash"] })).await;
    assert_eq!(text(&found["invoice"]["application"]), id.as_str());
    operator.call(ADD_APPLICATION, json!({ "name": "trade-desk", "id": id, "root_key_id": root_key })).await;
    assert_eq!(invoices(&desk).await, of_desk);
    desk
}

async fn reach_limits(
    world: &mut TestCluster,
    operator: &JsonClient,
    mut shop: Application,
    mut desk: Application,
) {
    const UPDATE: &str = "mux.v1.ApplicationService/UpdateApplication";
    world.step("the limit of open invoices counts a restored one, and no paid one");
    operator.call(UPDATE, json!({ "application": "web-shop", "open_invoices_max": 2 })).await;
    desk.add_invoice("open", json!({})).await;
    shop.receive(world, "paid", json!({}), Settled).await;
    shop.add_invoice("second", json!({})).await;
    shop.client.expect(ADD_INVOICE, json!({ "amount_msat": RECEIVED_MSAT }), "ResourceExhausted:").await;
    shop.client.expect("lnrpc.Lightning/AddInvoice", json!({ "value": 1 }), "ResourceExhausted:").await;

    world.step("the limit of calls stops neither a cancellation nor another application");
    operator.call(UPDATE, json!({ "application": "web-shop", "calls_per_second_max": 1 })).await;
    let limited = until("a call is refused", SOON, || async {
        let mut call = shop.client.start(LIST_INVOICES, "").await;
        call.reaches("ResourceExhausted:").await.then_some(())
    });
    limited.await.unwrap();
    shop.client
        .expect("mux.v1.InvoiceService/CancelInvoice", json!({ "hash": shop.private["open.hash"] }), "Ok:")
        .await;
    desk.add_invoice("second", json!({})).await;
}
