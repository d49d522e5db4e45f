//! A half-finished set-up either keeps the guarantees, or reports which are off.

use super::{Backend, HoldInvoice, Network, PAYER, PERMISSIONS, Payee};
use crate::holds::assert_collected;
use serde_json::json;

scenario!(lnd_holds: two_of_three_initial_members_collect_a_hold_invoice_after_a_force_close);
async fn two_of_three_initial_members_collect_a_hold_invoice_after_a_force_close(backend: Backend) {
    let network = Network::with_cluster(backend, 1, None, (&["payer"], PAYER), (&["alice"], &[])).await;
    let network = Network::connect(network, true).await;
    let status = network.muxcli("status").await;
    assert_eq!(status["members"][2]["reachable"], json!(false), "{status}");
    assert_eq!(status["disabled_guarantees"], json!([]));

    let held = HoldInvoice::accepted(&network, Payee::Cluster, 0, 1).await;
    network.payers[0].force_close().await;
    network.mine(8).await;
    held.wait_on_chain(&network).await;
    held.settle(&network).await;
    assert_collected(&network, &[(0, &held)]).await;
    let rows = super::ledger::rows(&network).await;
    assert_eq!(rows.iter().map(|row| row["on_chain"].as_str()).collect::<Vec<_>>(), [Some("yes")]);
    network.end().await;
}

scenario!(lnd_holds: a_macaroon_without_the_replicas_own_permissions_is_reported);
async fn a_macaroon_without_the_replicas_own_permissions_is_reported(backend: Backend) {
    let mut network = Network::start(backend, &["payer"], &["alice"], true).await;
    assert_eq!(network.muxcli("invoice hold 400sat").await["warnings"], json!([]));

    network.step(
        "the replicas restart with a macaroon that, like the proxy's, cannot close channels or read blocks",
    );
    let lacking = ["CloseChannel", "ClosedChannels", "AddInvoice", "ChainKit"];
    let calls = PERMISSIONS.iter().copied().filter(|call| !lacking.iter().any(|name| call.contains(name)));
    network.bake(&network.fronts[0], &calls.collect::<Vec<_>>()).await;
    for at in 0..3 {
        network.cluster.replicas[at].process.kill().await.unwrap();
        network.cluster.restart_replica(at).unwrap();
        network.wait_ready().await;
    }
    let is_complete = |status: &serde_json::Value| {
        let disabled = status["disabled_guarantees"].to_string();
        let has = |what| (1..=3).all(|id| disabled.contains(&format!("replica {id} cannot {what}")));
        has("force-close") && has("read blocks")
    };
    network.wait_output("status", is_complete).await;
    let warnings = network.muxcli("invoice hold 400sat").await["warnings"].to_string();
    assert!(warnings.contains("Hold invoices are unprotected at alice"), "{warnings}");
    network.end().await;
}
