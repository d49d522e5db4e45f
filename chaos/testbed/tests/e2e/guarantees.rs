//! A guarantee that does not hold is shown by `muxcli status`, by a metric, and in the warnings of a hold invoice.

use crate::support::{ALICE, SOON, TestCluster, wait_until};
use mux_testbed::cluster::fetch;
use serde_json::json;

/// Waits until the first replica's gauge is 1 for exactly these causes.
async fn wait_causes(world: &TestCluster, expected: &[&str]) {
    wait_until("the gauge shows the expected causes", || async {
        let page =
            String::from_utf8(fetch(world.cluster.replicas[0].metrics, "/metrics").await.ok()?).unwrap();
        let has = |cause: &&str| {
            let value = u8::from(expected.contains(cause));
            page.contains(&format!("\nmux_guarantee_off{{cause=\"{cause}\"}} {value}\n"))
        };
        ["permission", "force_close_off", "no_proxy", "no_journal"].iter().all(has).then_some(())
    })
    .await;
}

async fn hold_warnings(world: &TestCluster) -> String {
    world.json(0, &["invoice", "hold", "400sat"]).await["warnings"].to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_a_macaroon_without_close_permission_and_a_stopped_replica() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    wait_causes(&world, &[]).await;
    assert_eq!(hold_warnings(&world).await, "[]");

    world.step("replica 1 gets a macaroon that cannot close channels");
    let full = world.cluster.lnds[ALICE].macaroon.clone();
    let narrow = full.with_file_name("multiplexer.macaroon");
    let config = world.cluster.replicas[0].dir.join("muxd.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    let changed = text.replace(full.to_str().unwrap(), narrow.to_str().unwrap());
    assert_ne!(text, changed);
    let restart_with = async |world: &mut TestCluster, text: &str| {
        std::fs::write(&config, text).unwrap();
        world.cluster.replicas[0].process.kill().await.unwrap();
        world.cluster.restart_replica(0).unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
    };
    restart_with(&mut world, &changed).await;
    wait_causes(&world, &["permission"]).await;
    let summary = "Hold invoices are unprotected at alice: the macaroon of replica 1";
    assert!(hold_warnings(&world).await.contains(summary));
    wait_until("another replica's status shows it", || async {
        let status = world.cli(1, &["status"]).await;
        (status.contains(summary) && status.contains("uri:/lnrpc.Lightning/CloseChannel")).then_some(())
    })
    .await;

    world.step("the macaroon is corrected, and replica 3 stops");
    restart_with(&mut world, &text).await;
    world.cluster.replicas[2].process.kill().await.unwrap();
    wait_until("the status shows only that replica 3 is unreachable", || async {
        let status = world.json(0, &["status"]).await;
        let reachable = [0, 1, 2].map(|at| status["members"][at]["reachable"].as_bool());
        let is_listed = world
            .cli(0, &["status"])
            .await
            .lines()
            .any(|row| row.starts_with('3') && row.contains("unreachable"));
        (is_listed
            && reachable == [true, true, false].map(Some)
            && status["disabled_guarantees"] == json!([]))
        .then_some(())
    })
    .await;

    world.step("a proxy's journal is turned off");
    let config = &world.cluster.lnds[ALICE].proxy.as_ref().unwrap().config;
    std::fs::write(config, std::fs::read_to_string(config).unwrap() + "[journal]\nenabled = false\n")
        .unwrap();
    world.cluster.restart_proxy(ALICE).await.unwrap();
    wait_causes(&world, &["no_journal"]).await;
    assert!(hold_warnings(&world).await.contains("no receipt journal at alice,"));
    let checked = world.try_cli(0, &["books", "check"]).await;
    assert!(checked.code == Some(3) && checked.out.contains("no proxy with a journal"), "{checked:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reports_a_missing_proxy_and_a_disabled_force_close() {
    let world = TestCluster::start(|options| {
        options.replicas = 1;
        options.settings.push(("links.rescue".into(), "false".into()));
    })
    .await;
    wait_causes(&world, &["force_close_off", "no_proxy"]).await;
    let (status, warnings) = (world.cli(0, &["status"]).await, hold_warnings(&world).await);
    for text in ["links.rescue = true", "no receipt journal"] {
        assert!(status.contains(text) && warnings.contains(text), "{text}: {status} {warnings}");
    }
    assert!(status.contains("at alice, bob, because a replica connects to LND without a proxy"), "{status}");
}
