//! With a proxy next to each LND, no HTLC fails when replicas stop and restart.

use crate::support::{ALICE, BOB, SOON, TestCluster, payments::BackgroundPayments, wait_until};
use mux_testbed::cluster::fetch;
use muxd_lightning::keys::is_virtual_scid;

/// Number of payments that must complete to show that the cluster is making progress.
const SOME: usize = 3;

/// Asserts that every HTLC for the virtual node was settled on the first attempt or is still in flight.
async fn nothing_was_refused(world: &TestCluster) {
    for lnd in &world.cluster.lnds {
        let htlcs = lnd.books().await.unwrap().htlcs;
        let ours: Vec<_> =
            htlcs.iter().filter(|htlc| is_virtual_scid(htlc.outgoing_requested_chan_id)).collect();
        assert!(ours.len() > SOME, "{} htlcs", ours.len());
        for htlc in ours {
            let is_refused = htlc.unheld_ms.is_some() || (htlc.outcome.is_some() && !htlc.node_paid);
            assert!(!is_refused, "{}: {htlc:?}", lnd.alias);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_proxies_no_htlc_fails_when_a_replica_is_killed_paused_or_stopped() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(SOME).await;
    let leader = world.cluster.leader().await.unwrap();
    for (at, what) in [
        (world.owner(ALICE).await, "the owner of a link"),
        (leader, "the first leader"),
        (world.owner(BOB).await, "the owner of the other link"),
    ] {
        world.step(&format!("{what} is killed: {}", world.cluster.replicas[at].name));
        world.cluster.replicas[at].process.kill().await.unwrap();
        load.wait_for_more(SOME).await;
        world.cluster.restart_replica(at).unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    let at = world.owner(ALICE).await;
    world.step("a link owner is paused, and its connections stay open");
    world.cluster.replicas[at].process.pause().unwrap();
    load.wait_for_more(SOME).await;
    world.cluster.replicas[at].process.resume().unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    for at in 0..3 {
        world.step(&format!("{} shuts down gracefully", world.cluster.replicas[at].name));
        let status = world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
        assert!(status.success(), "{status}");
        load.wait_for_more(SOME).await;
        world.cluster.restart_replica(at).unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    load.stop().await;
    nothing_was_refused(&world).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_continue_after_all_replicas_or_a_proxy_are_killed_and_restarted() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(SOME).await;
    world.step("all replicas are killed, and payments wait");
    for replica in &mut world.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    for at in 0..3 {
        world.cluster.restart_replica(at).unwrap();
    }
    load.wait_for_more(SOME).await;
    nothing_was_refused(&world).await;
    for lnd in [ALICE, BOB] {
        world.step("a proxy is killed");
        world.cluster.restart_proxy(lnd).await.unwrap();
        load.wait_for_more(SOME).await;
    }
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_connect_directly_to_lnd_while_its_proxy_is_down() {
    let mut world = TestCluster::start(|options| {
        options.lnd_proxies = true;
        options.lnds_directly_too = true;
    })
    .await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(SOME).await;
    world.step("the proxies die");
    for lnd in &mut world.cluster.lnds {
        lnd.proxy.as_mut().unwrap().kill_all().await.unwrap();
    }
    load.wait_for_more(SOME).await;
    world.step("the proxies restart");
    for at in [ALICE, BOB] {
        world.cluster.restart_proxy(at).await.unwrap();
        let metrics = world.cluster.lnds[at].proxy.as_ref().unwrap().metrics;
        wait_until("the replicas release LND's interceptor slot to the proxy", || async {
            fetch(metrics, "/readyz").await.ok()?.starts_with(b"HTTP/1.1 200").then_some(())
        })
        .await;
    }
    load.wait_for_more(SOME).await;
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hot_restart_replaces_the_proxy_unless_the_new_configuration_is_invalid() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(SOME).await;
    for round in 1..=2 {
        world.step(&format!("an upgrade of a proxy: {round}"));
        world.cluster.lnds[ALICE].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
        load.wait_for_more(SOME).await;
    }
    world.step("an upgrade with an invalid configuration");
    let proxy = world.cluster.lnds[BOB].proxy.as_mut().unwrap();
    let right = std::fs::read_to_string(&proxy.config).unwrap();
    std::fs::write(&proxy.config, right.replace("[lnd]", "[lnds]")).unwrap();
    proxy.process.hang_up().unwrap();
    wait_until("the old proxy logs that it keeps running", || async {
        let said = std::fs::read_to_string(proxy.process.log()).ok()?;
        (said.contains("this proxy keeps running") && said.contains("lnds")).then_some(())
    })
    .await;
    assert!(proxy.process.is_running());
    load.wait_for_more(SOME).await;
    std::fs::write(&proxy.config, right).unwrap();
    proxy.hand_over(SOON).await.unwrap();
    load.wait_for_more(SOME).await;
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.check_ledger().await;
}
