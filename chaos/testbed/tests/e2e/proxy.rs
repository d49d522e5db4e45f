//! A proxy stands beside each LND: replicas come and go, and no HTLC is refused.

use crate::support::{ALICE, BOB, SOON, World, payments::Payments};
use mux_testbed::cluster::{fetch, until};
use muxd::keys::is_virtual_scid;
use std::time::Duration;

/// Payments after which the cluster is said to go on.
const SOME: usize = 4;

/// An orderly end takes no longer.
const SHUTDOWN_MAX: Duration = Duration::from_secs(10);

async fn owner(world: &mut World, lnd: usize) -> usize {
    let node = world.cluster.lnds[lnd].node;
    world.cluster.owner_of(node).await.unwrap()
}

/// What payers sent to the virtual node was settled, all of it, at the first try, or is on its way.
async fn nothing_was_refused(world: &World) {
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
async fn no_htlc_is_failed_whichever_replica_is_lost() {
    let mut world = World::start(|options| options.lnd_proxies = true).await;
    let load = Payments::start(&world);
    load.go_on(SOME).await;
    let leader = world.cluster.leader().await.unwrap();
    for (at, what) in [
        (owner(&mut world, ALICE).await, "the owner of a link"),
        (leader, "the one that led at first"),
        (owner(&mut world, BOB).await, "the owner of the other link"),
    ] {
        world.step(&format!("{what} is killed: {}", world.cluster.replicas[at].name));
        world.cluster.replicas[at].process.kill().await.unwrap();
        load.go_on(SOME).await;
        world.cluster.restart_replica(at).unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    let at = owner(&mut world, ALICE).await;
    world.step("an owner stands still, and its connections stay");
    world.cluster.replicas[at].process.pause().unwrap();
    load.go_on(SOME).await;
    world.cluster.replicas[at].process.resume().unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    for at in 0..3 {
        world.step(&format!("{} ends in order", world.cluster.replicas[at].name));
        let status = world.cluster.replicas[at].process.terminate(SHUTDOWN_MAX).await.unwrap();
        assert!(status.success(), "{status}");
        load.go_on(SOME).await;
        world.cluster.restart_replica(at).unwrap();
        world.cluster.wait_ready(SOON).await.unwrap();
    }
    load.stop().await;
    nothing_was_refused(&world).await;
    world.reckon().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_outlive_the_proxy_and_the_whole_cluster() {
    let mut world = World::start(|options| options.lnd_proxies = true).await;
    let load = Payments::start(&world);
    load.go_on(SOME).await;
    world.step("all replicas are killed, and payments wait");
    for at in 0..3 {
        world.cluster.replicas[at].process.kill().await.unwrap();
    }
    for at in 0..3 {
        world.cluster.restart_replica(at).unwrap();
    }
    load.go_on(SOME).await;
    nothing_was_refused(&world).await;
    for lnd in [ALICE, BOB] {
        world.step("a proxy is killed");
        world.cluster.restart_proxy(lnd).await.unwrap();
        load.go_on(SOME).await;
    }
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.reckon().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_call_lnd_itself_while_its_proxy_is_away() {
    let mut world = World::start(|options| {
        options.lnd_proxies = true;
        options.lnds_directly_too = true;
    })
    .await;
    let load = Payments::start(&world);
    load.go_on(SOME).await;
    world.step("the proxies die");
    for lnd in &mut world.cluster.lnds {
        lnd.proxy.as_mut().unwrap().kill_all().await.unwrap();
    }
    load.go_on(SOME).await;
    world.step("and come back");
    for at in [ALICE, BOB] {
        world.cluster.restart_proxy(at).await.unwrap();
        let metrics = world.cluster.lnds[at].proxy.as_ref().unwrap().metrics;
        until("replicas let the proxy have LND's seat", SOON, || async {
            fetch(metrics, "/readyz").await.ok()?.starts_with(b"HTTP/1.1 200").then_some(())
        })
        .await
        .unwrap();
    }
    load.go_on(SOME).await;
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.reckon().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_proxy_takes_over_from_another_or_leaves_it_alone() {
    let mut world = World::start(|options| options.lnd_proxies = true).await;
    let load = Payments::start(&world);
    load.go_on(SOME).await;
    for round in 1..=2 {
        world.step(&format!("an upgrade of a proxy: {round}"));
        world.cluster.lnds[ALICE].proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
        load.go_on(SOME).await;
    }
    world.step("an upgrade with a configuration that cannot be used");
    let proxy = world.cluster.lnds[BOB].proxy.as_mut().unwrap();
    let right = std::fs::read_to_string(&proxy.config).unwrap();
    std::fs::write(&proxy.config, right.replace("[lnd]", "[lnds]")).unwrap();
    proxy.process.hang_up().unwrap();
    until("it says that it goes on", SOON, || async {
        let said = std::fs::read_to_string(proxy.process.log()).ok()?;
        (said.contains("this one goes on") && said.contains("lnds")).then_some(())
    })
    .await
    .unwrap();
    assert!(proxy.process.is_running());
    load.go_on(SOME).await;
    std::fs::write(&proxy.config, right).unwrap();
    proxy.hand_over(SOON).await.unwrap();
    load.go_on(SOME).await;
    load.stop().await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.reckon().await;
}
