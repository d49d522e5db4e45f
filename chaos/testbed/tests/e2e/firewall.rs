//! The firewall and the route hints, as an operator uses them through `muxcli`.

use crate::support::{ALICE, SOON, TestCluster, wait_until};
use mux_proto::lndsim::v1::set_downstream_request::Behaviour;
use mux_proto::lndsim::v1::{AddHtlcRequest, GetHtlcRequest, OpenChannelRequest, SetDownstreamRequest};
use mux_testbed::cluster::fetch;
use serde_json::{Value, json};

/// The peers of the incoming and the outgoing channel.
const FROM: &str = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
const TO: &str = "02c6047f9441ed7d6d3045406e95c07cd85c778e4b8cef3ca7abac09b95c709ee5";
const INCOMING: u64 = 700_001 << 40;
const OUTGOING: u64 = 700_002 << 40;

/// Starts a cluster with proxies. Alice gets two more channels, of which the outgoing one holds every forward.
async fn start() -> TestCluster {
    let world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let mut lnd = world.cluster.lnds[ALICE].control();
    for (chan_id, peer) in [(INCOMING, FROM), (OUTGOING, TO)] {
        let (remote_pubkey, capacity_sat, local_sat) = (peer.to_owned(), 2_000_000, 1_000_000);
        let channel =
            OpenChannelRequest { chan_id, remote_pubkey, capacity_sat, local_sat, ..Default::default() };
        lnd.open_channel(channel).await.unwrap();
    }
    downstream(&world, Behaviour::Hold).await;
    wait_status(&world, &["firewall", "peers"], |alice| alice["peers"].to_string().contains(TO)).await;
    world
}

async fn downstream(world: &TestCluster, behaviour: Behaviour) {
    let request = SetDownstreamRequest { chan_id: OUTGOING, behaviour: behaviour.into() };
    world.cluster.lnds[ALICE].control().set_downstream(request).await.unwrap();
}

/// Sends a forward, and returns whether LND forwarded it rather than failing it back.
async fn forward(world: &TestCluster) -> bool {
    let lnd = &world.cluster.lnds[ALICE];
    let height = lnd.state().await.unwrap().chain.unwrap().height;
    let request = AddHtlcRequest {
        chan_id: INCOMING,
        payment_hash: rand::random::<[u8; 32]>().to_vec().into(),
        incoming_amount_msat: 1_001_000,
        outgoing_amount_msat: 1_000_000,
        incoming_expiry: height + 200,
        outgoing_expiry: height + 100,
        outgoing_requested_chan_id: OUTGOING,
        onion_blob: vec![0; 1_366].into(),
        ..Default::default()
    };
    let htlc_id = lnd.control().add_htlc(request).await.unwrap().into_inner().htlc_id;
    wait_until("the forward is resumed or failed", || async {
        let htlc =
            lnd.control().get_htlc(GetHtlcRequest { chan_id: INCOMING, htlc_id }).await.unwrap().into_inner();
        (htlc.forwarded_chan_id != 0 || htlc.outcome.is_some()).then_some(htlc.forwarded_chan_id != 0)
    })
    .await
}

/// Repeats a `muxcli` command until Alice's status meets the condition, and returns that status.
async fn wait_status(world: &TestCluster, command: &[&str], is_met: impl Fn(&Value) -> bool) -> Value {
    wait_until("the firewall reports the expected status", || async {
        let status = world.json(0, command).await["front_nodes"][0].take();
        is_met(&status).then_some(status)
    })
    .await
}

async fn wait_metric(world: &TestCluster, line: &str) {
    let address = world.cluster.lnds[ALICE].proxy.as_ref().unwrap().metrics;
    wait_until(line, || async {
        let page = String::from_utf8(fetch(address, "/metrics").await.ok()?).ok()?;
        page.lines().any(|found| found == line).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_are_observed_then_enforced_and_hold_without_the_cluster() {
    let mut world = start().await;
    let set = world.try_cli(1, &["firewall", "set", "--from", "default", "--max-pending", "1"]).await;
    assert!(set.done() && set.err.contains("only observes"), "{set:?}");
    wait_status(&world, &["firewall", "status"], |alice| alice["revision"] != 0).await;
    assert_eq!([forward(&world).await, forward(&world).await], [true, true]);
    let rule = wait_status(&world, &["firewall", "status"], |_| true).await["rules"][0].take();
    assert_eq!(
        [&rule["rule"], &rule["from"], &rule["last_hour"]["would_reject"]],
        [&json!("max_pending"), &json!("default"), &json!(1)]
    );

    world.step("the limit is enforced, and an own limit inherits the default's other values");
    world.cli(2, &["firewall", "set", "--from", FROM, "--max-hourly-rate", "3600"]).await;
    let rules = world.json(2, &["firewall", "settings", "--enforce"]).await;
    assert_eq!([&rules["limits"][1]["max_pending"], &rules["limits"][1]["max_hourly_rate"]], [1, 3_600]);
    wait_metric(&world, "mux_firewall_enforcing 1").await;
    assert!(!forward(&world).await);
    assert!(world.cli(0, &["firewall", "status"]).await.contains("enforcing"));

    world.step("the replicas are killed and the proxy restarts");
    for replica in &mut world.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    world.cluster.restart_proxy(ALICE).await.unwrap();
    wait_metric(&world, "mux_firewall_htlcs{state=\"forwarded\"} 2").await;
    assert!(!forward(&world).await);
    downstream(&world, Behaviour::Fail).await;
    wait_metric(&world, "mux_firewall_htlcs{state=\"forwarded\"} 0").await;
    assert!(forward(&world).await);

    world.step("the history and the peers' counts are shown when the replicas are back");
    (0..3).for_each(|at| world.cluster.restart_replica(at).unwrap());
    world.cluster.wait_ready(SOON).await.unwrap();
    let history = ["firewall", "history", "--front-node", "alice", "--peer", TO, "--since", "1h"];
    let listed = wait_until("the forward is in the history", || async {
        world.json(0, &history).await["forwards"].as_array()?.first().cloned()
    })
    .await;
    assert_eq!([&listed["incoming_peer"], &listed["result"]], [FROM, "failed"]);
    assert!(world.cli(0, &["firewall", "peers"]).await.contains(FROM));
    let ambiguous = world.try_cli(0, &["firewall", "history"]).await;
    assert!(ambiguous.code == Some(1) && ambiguous.err.contains("alice, bob"), "{ambiguous:?}");
    assert_eq!(
        world.json(0, &["firewall", "clear", "--from", FROM]).await["limits"].as_array().unwrap().len(),
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_without_a_cluster_takes_its_rules_from_its_file() {
    let mut world = start().await;
    let hints = world.json(0, &["hints", "1000sat"]).await;
    let reachable = |at: usize| hints["front_nodes"][at]["reachable_msat"].as_u64().unwrap();
    assert_eq!(hints["receivable_msat"], reachable(0) + reachable(1));
    assert_eq!(hints["receivable_after_loss_msat"], reachable(0).min(reachable(1)));
    world.cli(0, &["front-node", "disable", "bob"]).await;
    let table = world.cli(0, &["hints"]).await;
    assert!(table.contains("left out") && table.contains("it is disabled"), "{table}");

    let proxy = world.cluster.lnds[ALICE].proxy.as_ref().unwrap();
    let (path, text) = (proxy.config.clone(), std::fs::read_to_string(&proxy.config).unwrap());
    let limit = format!("[[firewall_limits]]\nfrom = \"{FROM}\"\nto = \"{TO}\"\nmax_pending = 1\n");
    std::fs::write(&path, text.replace("[cluster]", "[firewall]\nenforce = true") + &limit).unwrap();
    for replica in &mut world.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    world.cluster.restart_proxy(ALICE).await.unwrap();
    let local = ["firewall", "--proxy-config", path.to_str().unwrap()];
    wait_status(&world, &[&local[..], &["peers"]].concat(), |status| {
        status["peers"].to_string().contains(TO)
    })
    .await;
    assert_eq!([forward(&world).await, forward(&world).await], [true, false]);
    assert_eq!(world.json(0, &[&local[..], &["rules"]].concat()).await["limits"][0]["to"], TO);
    let refused = world.try_cli(0, &[&local[..], &["clear", "--to", TO]].concat()).await;
    assert!(refused.code == Some(2) && refused.err.contains("edit proxy.toml"), "{refused:?}");
}
