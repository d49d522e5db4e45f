//! Changes to front nodes and certificates that a running cluster applies without a restart.

use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use clap::Parser as _;
use mux_proto::mux::v1::{FrontNodeStatus, InvoiceState, Settings};
use mux_raft::types::NodePubkey;
use mux_testbed::{
    cluster::{ReplicaClient, fetch, until},
    ledger::{ExpectedOutcome, PartOutcome},
    payer::{MPP_TIMEOUT, PaymentPlan, RetryPolicy},
};
use muxd_cli::muxcli::{self, Cli, Failure};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::Duration,
};

/// Timeout for a changed file to take effect: files are polled every 10 s, and reconnecting to LND adds a backoff.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Enough blocks for every HTLC of a payment to expire.
const BLOCKS_TO_EXPIRY: u32 = 200;

/// Index of the LND node that no replica has in its configuration file.
const CAROL: usize = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_nodes_are_added_disabled_and_removed_without_a_restart() {
    let mut world = TestCluster::start(|options| {
        options.lnds = 3;
        options.spare_lnds = 1;
    })
    .await;
    let carol = world.cluster.lnds[CAROL].node;

    world.step("an unreachable node is not added");
    let refused = add(&world, "127.0.0.1:1", &[]).await.unwrap_err();
    assert!(matches!(&refused, Failure::Refused(why) if why.contains("cannot use this node")), "{refused}");

    world.step("every replica connects to an added node, and invoices include it as a route hint");
    let address = world.cluster.lnds[CAROL].grpc.to_string();
    // Adding a node requires a feature level that a new cluster reaches automatically.
    wait_until("the feature level allows adding a node", || async { add(&world, &address, &[]).await.ok() })
        .await;
    everywhere(&mut world, carol, |front| {
        front.is_some_and(|front| front.healthy && !front.link_state.starts_with("disconnected"))
    })
    .await;
    let (text, _) = world.invoice(400_000).await;
    world.pay_settled(PaymentPlan::new("over carol", text, 2).only_through(carol)).await;

    world.step("new invoices omit a disabled node, but older invoices can still be paid through it");
    let (older, _) = world.invoice(300_000).await;
    cli(&world, &["front-node", "disable", "carol"]).await.unwrap();
    everywhere(&mut world, carol, |front| front.is_some_and(|front| !front.healthy)).await;
    let (newer, _) = world.invoice(300_000).await;
    let unreachable = PaymentPlan::new("not over carol", newer.clone(), 1).only_through(carol);
    assert!(world.load.payer().pay(&unreachable).await.is_err(), "the invoice does not name carol");
    world.pay_settled(PaymentPlan::new("newer", newer, 1)).await;
    world.pay_settled(PaymentPlan::new("older, over carol", older, 1).only_through(carol)).await;

    world.step("a removed node disappears from every replica, even after a replica restarts");
    wait_until("carol's HTLCs are resolved", || async {
        cli(&world, &["front-node", "remove", "carol"]).await.ok()
    })
    .await;
    everywhere(&mut world, carol, |front| front.is_none()).await;
    world.cluster.replicas[0].process.kill().await.unwrap();
    world.cluster.restart_replica(0).unwrap();
    everywhere(&mut world, carol, |front| front.is_none()).await;

    world.step("the node is added again with the same alias and a different fee");
    add(&world, &address, &["--fee-base-msat", "7"]).await.unwrap();
    everywhere(&mut world, carol, |front| {
        front.is_some_and(|front| front.healthy && front.fee_base_msat == 7 && !front.link_state.is_empty())
    })
    .await;
    let (text, _) = world.invoice(400_000).await;
    world.pay_settled(PaymentPlan::new("over carol again", text, 2).only_through(carol)).await;

    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn add_and_doctor_warn_of_each_endpoint_that_fails_although_another_works() {
    let world = TestCluster::start(|options| (options.lnds, options.spare_lnds) = (3, 1)).await;
    let (carol, bob) = (&world.cluster.lnds[CAROL], world.cluster.lnds[BOB].grpc);
    let dead = mux_testbed::cluster::ports::free(1).unwrap()[0];
    let endpoints = format!("--endpoint {} --endpoint {bob} --endpoint {dead}", carol.grpc);
    let command = format!("front-node add {} --alias carol {endpoints}", carol.node);
    let mut arguments: Vec<_> = command.split(' ').collect();
    arguments.extend(["--lnd-cert", carol.tls_cert.to_str().unwrap()]);
    arguments.extend(["--lnd-macaroon", carol.macaroon.to_str().unwrap()]);
    let causes = [format!("the certificate that {bob} presents"), format!("cannot reach {dead}")];
    let has_causes = |text: &str| causes.iter().all(|cause| text.contains(cause.as_str()));

    let added = wait_until("the feature level allows adding a node", || async {
        world.cluster.muxcli(0, &arguments).await.ok().filter(|output| output.code == Some(0))
    })
    .await;
    assert!(has_causes(&added.err) && added.err.matches("could not fail over").count() == 2, "{added:?}");
    wait_until("the doctor gives both causes", || async {
        let report = world.cluster.muxcli(0, &["doctor"]).await.ok()?.out;
        (has_causes(&report) && report.matches("could not follow a failover of carol").count() >= 2)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_removing_a_front_node_fails_all_parts_of_a_payment_held_there() {
    let mut world = TestCluster::start(|options| {
        options.lnds = 3;
        options.spare_lnds = 1;
    })
    .await;
    let carol = world.cluster.lnds[CAROL].node;
    carol_joins(&mut world).await;
    let by_hand = |auto_settle| Settings { auto_settle: Some(auto_settle), ..Settings::default() };
    world.cluster.replicas[0].client.update_settings(by_hand(false)).await.unwrap();

    world.step("a payment through all three nodes waits for the application to settle it");
    let (text, hash) = world.invoice(600_000).await;
    let plan = PaymentPlan::new("held", text, 3).expecting(ExpectedOutcome::Any);
    let payer =
        world.load.payer().with_patience(RetryPolicy { attempts_per_part: 1, ..RetryPolicy::default() });
    let paying = tokio::spawn(async move { payer.pay(&plan).await.unwrap() });
    world.wait_state(hash, InvoiceState::Accepted).await;
    for lnd in [ALICE, BOB, CAROL] {
        assert_eq!(world.htlcs(lnd, hash).await.len(), 1);
    }

    world.step("removing carol while the payment is held requires --force");
    let refused = world.try_cli(1, &["front-node", "remove", "carol"]).await;
    assert!(
        refused.code == Some(1) && refused.err.contains("1 HTLCs on this front node are still unresolved"),
        "{refused:?}"
    );
    assert_eq!(world.wait_state(hash, InvoiceState::Accepted).await.amount_received_msat, 0);
    let removed = world.cli(1, &["front-node", "remove", "carol", "--force"]).await;
    assert!(removed.starts_with("front node carol was removed"), "{removed}");

    world.step("the other parts are failed back, and the invoice is open again");
    for lnd in [ALICE, BOB] {
        world.wait_htlc(lnd, hash, |htlc| htlc.outcome.is_some() && !htlc.preimage_revealed).await;
    }
    world.wait_state(hash, InvoiceState::Open).await;
    let late = world.try_cli(0, &["invoice", "settle", &hash.to_string()]).await;
    assert!(!late.done(), "there is nothing to settle: {late:?}");

    world.step("no replica reports an expiry time for the removed node's certificate");
    until("the expiry metric of carol's certificate is infinite", RELOAD_TIMEOUT, || async {
        reload_files(&world);
        let ends = certificates_ends(&world, "carol").await;
        (ends.len() == 3 && ends.iter().all(|end| end.is_infinite())).then_some(())
    })
    .await
    .unwrap();

    world.step("carol's LND fails its part back at expiry, so nothing was paid");
    world.mine(BLOCKS_TO_EXPIRY).await;
    let id = tokio::time::timeout(SOON, paying).await.unwrap().unwrap();
    let record = world.ledger.payment(id);
    let failed = |code| {
        let of_code = |end: &PartOutcome| matches!(end, PartOutcome::Failed(failure) if failure.code == code);
        record
            .parts
            .iter()
            .filter(|part| part.front != carol && part.end.as_ref().is_some_and(of_code))
            .count()
    };
    assert_eq!((record.settled_msat(), failed(MPP_TIMEOUT)), (0, 2), "{record:#?}");

    world.step("payments continue through the other nodes");
    world.cluster.replicas[0].client.update_settings(by_hand(true)).await.unwrap();
    let (text, _) = world.invoice(600_000).await;
    world.pay_settled(PaymentPlan::new("without carol", text, 2)).await;
    world.check_ledger().await;
}

/// Adds the front node carol. Waits until its link is healthy and every replica monitors its certificate.
async fn carol_joins(world: &mut TestCluster) {
    let (address, carol) = (world.cluster.lnds[CAROL].grpc.to_string(), world.cluster.lnds[CAROL].node);
    wait_until("carol is added", || async { add(world, &address, &[]).await.ok() }).await;
    everywhere(world, carol, |front| front.is_some_and(|front| front.healthy)).await;
    until("every replica watches carol's certificate", RELOAD_TIMEOUT, || async {
        reload_files(world);
        let ends = certificates_ends(world, "carol").await;
        (ends.len() == 3 && ends.iter().all(|end| end.is_finite())).then_some(())
    })
    .await
    .unwrap();
}

/// Returns the expiry of a front node's certificate in Unix seconds, from each replica that exports the metric.
async fn certificates_ends(world: &TestCluster, alias: &str) -> Vec<f64> {
    let series = format!("mux_certificate_expiry_timestamp_seconds{{certificate=\"lnd-{alias}\"}}");
    let mut ends = Vec::new();
    for replica in &world.cluster.replicas {
        let page = String::from_utf8(fetch(replica.metrics, "/metrics").await.unwrap()).unwrap();
        ends.extend(page.lines().filter_map(|line| line.strip_prefix(&series)?.trim().parse::<f64>().ok()));
    }
    ends
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_certificate_is_reloaded_without_a_restart() {
    let world = TestCluster::start(|_| {}).await;
    let replica = &world.cluster.replicas[0];
    let (address, pid) = (replica.grpc, replica.process.pid());
    let (cert, key) = (replica.dir.join("api.pem"), replica.dir.join("api.key"));
    let old = world.cluster.dir().join("old");
    std::fs::create_dir(&old).unwrap();
    for name in ["api.pem", "admin.macaroon"] {
        std::fs::copy(replica.dir.join(name), old.join(name)).unwrap();
    }

    world.step("an invalid certificate file is ignored");
    let sound = std::fs::read(&cert).unwrap();
    std::fs::write(&cert, "no certificate").unwrap();
    hang_up(pid);
    logged(replica.process.log(), "cannot be reloaded").await;
    assert!(answers(address, &old).await, "the old certificate is still in use");
    std::fs::write(&cert, sound).unwrap();

    world.step("new connections get the new certificate");
    let new_key = rcgen::KeyPair::generate().unwrap();
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let new_cert = rcgen::CertificateParams::new(names).unwrap().self_signed(&new_key).unwrap();
    std::fs::write(&cert, new_cert.pem()).unwrap();
    std::fs::write(&key, new_key.serialize_pem()).unwrap();
    // No SIGHUP this time: the replica polls the files.
    wait_until("the new certificate is served", || async {
        answers(address, &replica.dir).await.then_some(())
    })
    .await;
    assert!(!answers(address, &old).await, "new connections do not get the old one");
    assert!(replica.client.status().await.is_ok(), "a connection that was up goes on");
}

/// LND's macaroon and certificate, laid out like a mounted Kubernetes Secret: the files are symlinks into a directory
/// that is swapped atomically.
struct MountedSecret(PathBuf);

impl MountedSecret {
    const FILES: [&str; 2] = ["tls.cert", "macaroon"];

    fn mount(dir: PathBuf, contents: [&[u8]; 2]) -> Self {
        std::fs::create_dir(&dir).unwrap();
        let secret = Self(dir);
        secret.swap("v1", contents);
        for file in Self::FILES {
            symlink(format!("..data/{file}"), secret.0.join(file)).unwrap();
        }
        secret
    }

    fn swap(&self, version: &str, contents: [&[u8]; 2]) {
        let dir = self.0.join(version);
        std::fs::create_dir(&dir).unwrap();
        for (file, content) in Self::FILES.iter().zip(contents) {
            std::fs::write(dir.join(file), content).unwrap();
        }
        let new = self.0.join("..data_tmp");
        symlink(version, &new).unwrap();
        std::fs::rename(new, self.0.join("..data")).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lnds_certificate_and_macaroon_are_reloaded_from_swapped_symlinks_without_a_restart() {
    let mut world = TestCluster::start(|_| {}).await;
    let lnd = &world.cluster.lnds[ALICE];
    let (alice, lnd_dir) = (lnd.node, lnd.tls_cert.parent().unwrap().to_owned());
    let read = |file: &str| std::fs::read(lnd_dir.join(file)).unwrap();
    let (cert, macaroon, narrow) = (read("tls.cert"), read("admin.macaroon"), read("multiplexer.macaroon"));
    let secret = MountedSecret::mount(world.cluster.dir().join("secret"), [&cert, &macaroon]);
    for at in 0..3 {
        world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
        let config = world.cluster.replicas[at].dir.join("muxd.toml");
        let mut text = std::fs::read_to_string(&config).unwrap();
        for (was, is) in ["tls.cert", "admin.macaroon"].into_iter().zip(MountedSecret::FILES) {
            let (was, is) = (lnd_dir.join(was), secret.0.join(is));
            assert!(text.contains(was.to_str().unwrap()), "{text}");
            text = text.replace(was.to_str().unwrap(), is.to_str().unwrap());
        }
        std::fs::write(&config, text).unwrap();
        world.cluster.restart_replica(at).unwrap();
    }
    world.cluster.wait_ready(RELOAD_TIMEOUT).await.unwrap();
    // A replica would not detect a change that is made before its first poll of the files.
    let all = world.cluster.replicas.len();
    wait_until("every replica has polled the files once", || async {
        (certificates_ends(&world, "alice").await.len() == all).then_some(())
    })
    .await;
    let pids = world.cluster.replicas.iter().map(|replica| replica.process.pid()).collect::<Vec<_>>();

    world.step("the macaroon is replaced: every replica reloads it, and the link stays up");
    secret.swap("v2", [&cert, &narrow]);
    reload_files(&world);
    for replica in &world.cluster.replicas {
        logged(replica.process.log(), "reloaded: new connections use it what=\"macaroon-alice\"").await;
    }
    paid_over(&world, alice).await;

    world.step("the old macaroon is revoked: replicas reconnect with the new one");
    world.cluster.lnds[ALICE].process.kill().await.unwrap();
    std::fs::write(lnd_dir.join("admin.macaroon"), &narrow).unwrap();
    world.cluster.restart_lnd(ALICE).await.unwrap();
    everywhere(&mut world, alice, |front| front.is_some_and(|front| front.healthy)).await;
    paid_over(&world, alice).await;

    world.step("LND generates a new certificate: the link stays down until the replicas have it");
    world.cluster.lnds[ALICE].process.kill().await.unwrap();
    for file in ["tls.cert", "tls.key"] {
        std::fs::remove_file(lnd_dir.join(file)).unwrap();
    }
    world.cluster.restart_lnd(ALICE).await.unwrap();
    seen(&world, alice, |front| front.link_state.contains("presents is not the one in")).await;
    let renewed = std::fs::read(lnd_dir.join("tls.cert")).unwrap();
    assert_ne!(renewed, cert);

    world.step("LND rejects replicas that have the new certificate but the revoked macaroon");
    secret.swap("v3", [&renewed, &macaroon]);
    seen(&world, alice, |front| front.link_state.contains("verification failed")).await;

    world.step("with both files correct, the link recovers without a replica restart");
    secret.swap("v4", [&renewed, &narrow]);
    seen(&world, alice, |front| front.healthy).await;
    paid_over(&world, alice).await;
    assert_eq!(world.cluster.replicas.iter().map(|replica| replica.process.pid()).collect::<Vec<_>>(), pids);
    assert!(world.cluster.replicas.iter_mut().all(mux_testbed::cluster::Replica::is_up));
    world.check_ledger().await;
}

async fn paid_over(world: &TestCluster, node: NodePubkey) {
    let (text, _) = world.invoice(400_000).await;
    world.pay_settled(PaymentPlan::new("over this one", text, 1).only_through(node)).await;
}

/// Waits until the front node's status satisfies `fits` on every replica. The timeout allows for the reconnect backoff.
async fn seen(world: &TestCluster, node: NodePubkey, fits: impl Fn(&FrontNodeStatus) -> bool) {
    let last = parking_lot::Mutex::new(Vec::new());
    until("every replica reports the expected front node status", RELOAD_TIMEOUT, || async {
        let mut all = Vec::new();
        for replica in &world.cluster.replicas {
            let status = replica.client.status().await.ok()?;
            all.extend(status.front_nodes.into_iter().filter(|front| front.pub_key.as_ref() == node.0));
        }
        let fit = all.len() == world.cluster.replicas.len() && all.iter().all(&fits);
        *last.lock() = all;
        fit.then_some(())
    })
    .await
    .unwrap_or_else(|error| panic!("{error}: {:#?}", last.lock()));
}

/// Returns whether a new connection succeeds with the certificate and macaroon in `dir`.
async fn answers(address: std::net::SocketAddr, dir: &Path) -> bool {
    let Ok(client) = ReplicaClient::new(address, dir) else { return false };
    client.status().await.is_ok()
}

/// Makes every replica check its files now, instead of at its next poll.
fn reload_files(world: &TestCluster) {
    world.cluster.replicas.iter().for_each(|replica| hang_up(replica.process.pid()));
}

fn hang_up(pid: u32) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    kill_process(pid, Signal::HUP).unwrap();
}

async fn logged(log: &Path, text: &str) {
    let found = || std::fs::read_to_string(log).unwrap().contains(text).then_some(());
    wait_until(text, || std::future::ready(found())).await;
}

async fn add(world: &TestCluster, address: &str, further: &[&str]) -> Result<(), Failure> {
    let carol = &world.cluster.lnds[CAROL];
    let (node, cert) = (carol.node.to_string(), carol.tls_cert.to_str().unwrap());
    let what = ["front-node", "add", &node, "--alias", "carol", "--endpoint", address];
    let access = ["--lnd-cert", cert, "--lnd-macaroon", carol.macaroon.to_str().unwrap()];
    cli(world, &[&what[..], &access, further].concat()).await
}

/// Runs a `muxcli` command against the second replica.
async fn cli(world: &TestCluster, arguments: &[&str]) -> Result<(), Failure> {
    let rpc = world.cluster.replicas[1].grpc.to_string();
    let files = [world.cluster.tls_cert.to_str().unwrap(), world.cluster.macaroon.to_str().unwrap()];
    let target = ["muxcli", "--rpc", &rpc, "--tls-cert", files[0], "--macaroon", files[1]];
    let cli = Cli::try_parse_from([&target[..], arguments].concat()).unwrap();
    Box::pin(muxcli::run(cli, &muxd::AllFormats)).await
}

/// Waits until `fits` accepts the front node's status on every replica (`None` if the node is not listed).
async fn everywhere(
    world: &mut TestCluster,
    node: NodePubkey,
    fits: impl Fn(Option<&FrontNodeStatus>) -> bool,
) {
    let clients: Vec<_> = world.cluster.replicas.iter().map(|replica| replica.client.clone()).collect();
    wait_until("every replica reports the expected front node status", || async {
        for client in &clients {
            let status = client.status().await.ok()?;
            if !fits(status.front_nodes.iter().find(|front| front.pub_key.as_ref() == node.0)) {
                return None;
            }
        }
        Some(())
    })
    .await;
}
