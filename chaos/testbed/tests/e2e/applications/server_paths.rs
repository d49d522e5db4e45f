//! An application learns no file path of the server from its errors and status fields.

use super::json_client::JsonClient;
use crate::support::{ALICE, TestCluster, wait_until};
use serde_json::json;

const OMITTED: &str = "[details are in the replica's log output]";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_operator_sees_which_file_is_missing() {
    let mut world =
        TestCluster::start(|options| (options.replicas, options.lnds, options.paying_nodes) = (1, 1, true))
            .await;
    let (admin, dir) = (world.cluster.budget_admin_macaroon().unwrap(), world.cluster.dir().to_owned());
    let (admin, dir_text) = (admin.to_str().unwrap(), dir.to_str().unwrap());
    let budget = ["--per-payment", "1000sat", "--per-day", "1000sat"];
    world
        .cli(0, &[&["--macaroon", admin, "app", "add", "shop", "--dir", dir_text], &budget[..]].concat())
        .await;
    let shop = JsonClient::new(&world.cluster, &dir.join("shop.macaroon"));

    world.step("the paying macaroon is missing");
    let macaroon = world.cluster.lnds[ALICE].paying_macaroon.clone();
    std::fs::remove_file(&macaroon).unwrap();
    let unknown_hash = json!({ "payment_hash": format!("{}=", "A".repeat(43)) });
    let refused = shop.expect("routerrpc.Router/TrackPaymentV2", unknown_hash, OMITTED).await;
    assert!(!refused.to_string().contains(dir_text), "{refused}");
    let is_logged =
        |line: &str| line.contains("without its file paths") && line.contains(macaroon.to_str().unwrap());
    wait_until("the whole error is logged", || async { world.log(0).lines().any(is_logged).then_some(()) })
        .await;

    world.step("the link cannot read its certificate");
    let certificate = world.cluster.lnds[ALICE].tls_cert.clone();
    std::fs::remove_file(&certificate).unwrap();
    world.cluster.lnds[ALICE].process.kill().await.unwrap();
    let status = wait_until("the application sees the link's error", || async {
        let status = shop.call("mux.v1.ClusterService/GetStatus", json!({})).await.to_string();
        status.contains("certificate file").then_some(status)
    })
    .await;
    assert!(status.contains(OMITTED) && !status.contains(dir_text), "{status}");
    assert!(world.json(0, &["status"]).await.to_string().contains(certificate.to_str().unwrap()));
}
