//! Graceful shutdown of a replica with `muxcli drain`, while payments continue and HTLCs are held.

use crate::support::{ALICE, SOON, TestCluster, UNAVAILABLE, payments::BackgroundPayments, wait_until};
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::PaymentHash;
use mux_testbed::{cluster::fetch, payer::PaymentPlan};
use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::task::JoinHandle;

/// Timeout in seconds for a drain that cannot hand over its links.
const SHORT: u64 = 5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_continue_while_a_leader_that_owns_links_is_drained() {
    drain_the_leader(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_behind_proxies_completes() {
    drain_the_leader(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_for_one_replica_refuses_sources_that_name_different_ones() {
    let mut world = TestCluster::start(|_| {}).await;
    let (first, backup) = (world.cluster.replicas[0].grpc.to_string(), world.cluster.dir().join("backup"));
    for command in [&["drain"][..], &["backup", "save", "--without-quorum", backup.to_str().unwrap()]] {
        let said = world.try_cli(2, &[command, &["--rpc", &first]].concat()).await;
        assert!(said.code == Some(2) && said.err.contains("leads to replica 1 of"), "{said:?}");
    }
    assert_eq!(world.json(2, &["status", "--rpc", &first]).await["replica_id"], 1);
    world.cli(0, &["drain", "--force", "--rpc", &first]).await;
    assert!(world.cluster.replicas[0].process.ended(SOON).await.unwrap().success());
}

async fn drain_the_leader(lnd_proxies: bool) {
    let mut world = TestCluster::start(|options| options.lnd_proxies = lnd_proxies).await;
    let leader = lead_at_alice(&mut world).await;
    let id = world.cluster.replicas[leader].id;
    let load = BackgroundPayments::start(&world);
    load.wait_for_more(3).await;

    world.step("the leader is drained: it hands over, reports the new leader and exits");
    let probe = ReadinessPoller::start(world.cluster.replicas[leader].metrics);
    let said = world.json(leader, &["drain", "--timeout", "30"]).await;
    assert_eq!((&said["replica_id"], &said["not_done"]), (&id.into(), &serde_json::json!([])), "{said}");
    let next = world.cluster.replicas.iter().position(|replica| said["leader"] == replica.id).unwrap();
    assert_ne!(next, leader, "{said}");
    // The handover must be complete when the command returns, not the result of a later failover.
    let status = world.json(next, &["status"]).await;
    let alice =
        status["front_nodes"].as_array().unwrap().iter().find(|front| front["alias"] == "alice").unwrap();
    assert!(alice["assigned_replica"] != id && status["leader"] != id, "{status:#}");
    let status = world.cluster.replicas[leader].process.ended(SOON).await.unwrap();
    assert!(status.success(), "{status}");

    let log = std::fs::read_to_string(world.cluster.replicas[leader].process.log()).unwrap();
    let errors: Vec<_> = log.lines().filter(|line| line.contains("ERROR")).collect();
    assert!(errors.is_empty(), "a graceful shutdown logs no errors: {errors:#?}");

    world.step("its readiness probe reported the drain before the replica exited");
    let seen = probe.stop().await;
    let told = seen.contains(&ProbeResult::NotReady { draining: true });
    assert!(seen.first() == Some(&ProbeResult::Ready) && told, "{seen:?}");
    assert_eq!(seen.last(), Some(&ProbeResult::Gone), "{seen:?}");

    world.step("other replicas have taken over leadership and the links, and payments continue");
    world.cluster.wait_ready(SOON).await.unwrap();
    let alice = world.cluster.lnds[ALICE].node;
    assert_ne!(world.cluster.owner_of(alice).await.unwrap(), leader);
    load.wait_for_more(3).await;
    load.stop().await;
    world.cluster.restart_replica(leader).unwrap();
    world.wait_members(leader, 3).await;
    world.assert_readable_logs();
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_htlc_is_settled_after_its_link_owner_is_drained() {
    let mut world = TestCluster::start(|_| {}).await;
    let owner = lead_at_alice(&mut world).await;
    let (paying, hash) = hold(&mut world, "held while its replica is drained").await;
    world.drain(owner).await;
    let status = world.cluster.replicas[owner].process.ended(SOON).await.unwrap();
    assert!(status.success(), "{status}");
    let other = world.any();
    world.cli(other, &["invoice", "settle", &hash.to_string()]).await;
    let record = paying.await.unwrap();
    assert_eq!(record.settled_msat(), AMOUNT_MSAT, "{record:?}");
    world.cluster.restart_replica(owner).unwrap();
    world.wait_members(owner, 3).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_that_times_out_reports_unfinished_steps_and_exits_without_losing_a_payment() {
    let mut world = TestCluster::start(|_| {}).await;
    let leader = lead_at_alice(&mut world).await;
    let id = world.cluster.replicas[leader].id;
    let (paying, hash) = hold(&mut world, "held while nobody can take it over").await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];

    world.step("the drain is refused when no replica can take over");
    for other in others {
        world.cluster.replicas[other].process.pause().unwrap();
    }
    // `muxcli status` waits for the paused replicas, and the leader would release its streams in the meantime.
    wait_until("the leader reports that it has no quorum", || async {
        (!world.cluster.replicas[leader].client.status().await.ok()?.quorum).then_some(())
    })
    .await;
    let short = SHORT.to_string();
    let refused = world.try_cli(leader, &["drain", "--timeout", &short]).await;
    assert!(refused.code == UNAVAILABLE && refused.err.contains("--force"), "{refused:?}");
    assert!(world.cluster.replicas[leader].is_up());

    world.step("with --force the replica exits after the timeout and reports the unfinished steps");
    let probe = ReadinessPoller::start(world.cluster.replicas[leader].metrics);
    let said = world.try_cli(leader, &["drain", "--force", "--timeout", &short]).await;
    assert!(said.done(), "{said:?}");
    // The paused replicas do not close their connections, so the replica may not get to confirm that it has stopped.
    assert!(said.out.starts_with(&format!("replica {id} timed out while draining and ")), "{said:?}");
    assert!(said.out.ends_with("; there is no leader yet\n"), "{said:?}");
    assert!(
        said.err.contains("warning: ") && said.err.contains("not completed: the streams of alice"),
        "{said:?}"
    );
    let status = world.cluster.replicas[leader].process.ended(SOON).await.unwrap();
    // A replica exits with code 70 if its shutdown takes longer than the timeout that it logged.
    assert!(status.success(), "{status}");
    let log = world.log(leader);
    assert!(log.contains(&format!("grace_ms={}", SHORT * 1_000)), "{log}");
    let seen = probe.stop().await;
    assert!(seen.contains(&ProbeResult::NotReady { draining: true }), "{seen:?}");

    world.step("the other replicas resume, take over the links, and settle the held payment");
    for other in others {
        world.cluster.replicas[other].process.resume().unwrap();
    }
    world.cluster.wait_ready(SOON).await.unwrap();
    world.cli(others[0], &["invoice", "settle", &hash.to_string()]).await;
    let record = paying.await.unwrap();
    assert_eq!(record.settled_msat(), AMOUNT_MSAT, "{record:?}");
    world.cluster.restart_replica(leader).unwrap();
    world.wait_members(leader, 3).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_drain_of_the_only_replica_does_not_wait_for_a_takeover() {
    let mut world = TestCluster::start(|options| options.replicas = 1).await;
    world.cluster.wait_ready(SOON).await.unwrap();
    let refused = world.try_cli(0, &["drain"]).await;
    assert!(!refused.done() && refused.err.contains("--force"), "{refused:?}");
    // There is no other replica to take over, so the drain must return within `SOON`, not wait for its 600 s timeout.
    let drain = world.try_cli(0, &["drain", "--force", "--timeout", "600"]);
    let said = tokio::time::timeout(SOON, drain).await.expect("the drain does not wait for a takeover");
    assert!(said.done() && said.err.contains("there is no other replica"), "{said:?}");
    let status = world.cluster.replicas[0].process.ended(SOON).await.unwrap();
    assert!(status.success(), "{status}");
}

const AMOUNT_MSAT: u64 = 300_000;

/// Transfers leadership to the owner of alice's link, and returns that replica's index.
async fn lead_at_alice(world: &mut TestCluster) -> usize {
    let alice = world.cluster.lnds[ALICE].node;
    let deadline = Instant::now() + SOON;
    loop {
        let owner = world.cluster.owner_of(alice).await.unwrap();
        if world.cluster.leader().await == Some(owner) {
            return owner;
        }
        // Retry, because the owner may lag behind, and the link may move when leadership does.
        let id = world.cluster.replicas[owner].id.to_string();
        let said = world.try_cli(owner, &["transfer-leader", &id]).await;
        assert!(Instant::now() < deadline, "{said:?}");
        world.cluster.wait_ready(SOON).await.unwrap();
    }
}

/// Starts a payment through alice and waits until it is accepted, with auto-settle off.
async fn hold(
    world: &mut TestCluster,
    label: &str,
) -> (JoinHandle<mux_testbed::ledger::PaymentRecord>, PaymentHash) {
    world.cli(0, &["settings", "--auto-settle", "false"]).await;
    let (text, hash) = world.invoice(AMOUNT_MSAT).await;
    let alice = world.cluster.lnds[ALICE].node;
    let paying = world.begin(PaymentPlan::new(label, text, 1).only_through(alice));
    world.wait_state(hash, InvoiceState::Accepted).await;
    (paying, hash)
}

/// The result of one readiness probe, as a load balancer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ProbeResult {
    Ready,
    NotReady { draining: bool },
    Gone,
}

/// Polls `/readyz` until the process exits, and records each change of the result.
struct ReadinessPoller(JoinHandle<Vec<ProbeResult>>);

impl ReadinessPoller {
    fn start(address: SocketAddr) -> Self {
        Self(tokio::spawn(async move {
            let mut seen = Vec::new();
            while seen.last() != Some(&ProbeResult::Gone) {
                let now = match fetch(address, "/readyz").await {
                    Ok(page) if page.starts_with(b"HTTP/1.1 200") => ProbeResult::Ready,
                    Ok(page) => {
                        let page = String::from_utf8_lossy(&page).into_owned();
                        ProbeResult::NotReady { draining: page.contains("[-]not-draining") }
                    }
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => ProbeResult::Gone,
                    // The process exited in the middle of a response.
                    Err(_) => continue,
                };
                if seen.last() != Some(&now) {
                    seen.push(now);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            seen
        }))
    }

    async fn stop(self) -> Vec<ProbeResult> {
        tokio::time::timeout(SOON, self.0).await.unwrap().unwrap()
    }
}
