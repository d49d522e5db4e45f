//! Faults of disks, files, LND nodes, DNS names, certificates and clocks. Real replica processes must report each fault
//! clearly and stay safe.

use crate::support::{ALICE, BOB, SOON, TestCluster, slow_elections, wait_until};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState};
use mux_raft::testing::copy_dir;
use mux_raft::types::PaymentHash;
use mux_testbed::{
    cluster::{Executable, Process, RelayState, fetch, until},
    payer::PaymentPlan,
};
use rcgen::{CertificateParams, Issuer, KeyPair};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, SystemTime},
};
use tokio::net::{TcpListener, TcpStream};

/// Exit codes: 64 means that the operator must fix the configuration, 70 that a supervisor may restart the replica.
const WRONG_CONFIG: i32 = 64;
const CANNOT_GO_ON: i32 = 70;

/// Timeout for a replica under load to fill its disk and exit.
const FULL_SOON: Duration = Duration::from_secs(120);

impl TestCluster {
    fn config(&self, at: usize) -> PathBuf {
        self.cluster.replicas[at].dir.join("muxd.toml")
    }

    fn log_bytes(&self, at: usize) -> usize {
        self.log(at).len()
    }

    async fn stop(&mut self, at: usize) {
        self.cluster.replicas[at].process.terminate(SOON).await.unwrap();
    }

    /// Starts a replica through a shell script, in which `$@` is the replica's command line.
    fn start_under(&mut self, at: usize, script: &str) {
        let config = self.config(at);
        let arguments: Vec<std::ffi::OsString> = ["-c".into(), script.into(), "sh".into()]
            .into_iter()
            .chain([env!("CARGO_BIN_EXE_demo").into(), "__muxd".into(), "run".into(), "--config".into()])
            .chain([config.into()])
            .collect();
        let logs = self.cluster.replicas[at].process.log().parent().unwrap().to_owned();
        let name = self.cluster.replicas[at].name.clone();
        let process = Process::start(&name, &Executable::at("/bin/sh"), &arguments, &logs).unwrap();
        self.cluster.replicas[at].process = process;
    }

    /// Waits for a replica to exit. Returns its exit code and its log output from byte `from` on.
    async fn end(&mut self, at: usize, from: usize, within: Duration) -> (i32, String) {
        let process = &mut self.cluster.replicas[at].process;
        let code = process.ended(within).await.unwrap().code().unwrap_or(-1);
        (code, self.log(at)[from..].to_owned())
    }

    /// Starts a replica that is expected to fail at startup. Returns its exit code and new log output.
    async fn refused(&mut self, at: usize, script: &str) -> (i32, String) {
        let from = self.log_bytes(at);
        self.start_under(at, script);
        self.end(at, from, SOON).await
    }

    /// Counts how often a replica logged each reason for losing a front node.
    fn reasons_for_losing(&self, at: usize, alias: &str) -> BTreeMap<String, usize> {
        let of_it = format!("front_node={alias} ");
        let mut reasons = BTreeMap::new();
        for line in
            self.log(at).lines().filter(|line| line.contains("front node lost") && line.contains(&of_it))
        {
            let (_, why) = line.split_once("error=").unwrap();
            *reasons.entry(why.to_owned()).or_default() += 1;
        }
        reasons
    }

    /// Restarts a replica with its wall clock offset by `wall_offset_ms`.
    async fn with_clock(&mut self, at: usize, wall_offset_ms: i64) {
        self.stop(at).await;
        self.cluster.replicas[at].start_as.wall_offset_ms = wall_offset_ms;
        self.cluster.restart_replica(at).unwrap();
    }

    /// Reads a gauge from a replica's metrics page.
    async fn gauge(&self, at: usize, series: &str) -> Option<f64> {
        let page = fetch(self.cluster.replicas[at].metrics, "/metrics").await.ok()?;
        let page = String::from_utf8(page).unwrap();
        page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
    }

    /// Waits until a replica exports the given gauge values and has logged a line with all `words` after byte `from`.
    /// Returns the number of such lines.
    async fn tells(&self, at: usize, from: usize, words: &[&str], gauges: &[(String, f64)]) -> usize {
        let since = || self.log(at)[from..].to_owned();
        let what = format!("replica {} logs {words:?} and exports {gauges:?}", at + 1);
        let told = until(&what, SOON, || async {
            for (series, value) in gauges {
                self.gauge(at, series).await.filter(|shown| (shown - value).abs() < 0.5)?;
            }
            let times = since().lines().filter(|line| words.iter().all(|word| line.contains(word))).count();
            (times > 0).then_some(times)
        });
        told.await.unwrap_or_else(|error| panic!("{error}: {}", since()))
    }

    async fn link_of(&self, lnd: usize, state: &str) {
        let alias = self.cluster.lnds[lnd].alias.clone();
        wait_until(&format!("{alias} is {state}"), || async {
            let status = self.cluster.replicas[0].client.status().await.ok()?;
            let node = status.front_nodes.iter().find(|node| node.alias == alias)?;
            let healthy = if node.healthy { "healthy" } else { "unhealthy" };
            (healthy == state).then_some(())
        })
        .await;
    }

    /// Waits until a replica has the invoice with this hash.
    async fn knows(&self, at: usize, hash: PaymentHash) {
        let client = self.cluster.replicas[at].client.clone();
        wait_until("the replica has caught up", || async { client.invoice(hash).await.ok().flatten() }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_or_damaged_disk_stops_its_replica_with_an_error_and_loses_no_acknowledged_invoice() {
    let mut world = TestCluster::start(|_| {}).await;
    let at = 2;
    let data = world.cluster.replicas[at].dir.join("data");

    world.step("full disk: the replica logs the reason and exits with 70, and the others continue");
    world.stop(at).await;
    let from = world.log_bytes(at);
    // Set the file size limit just above the size of the archive, the largest file, so that the growing Raft log soon
    // hits the limit.
    let greatest = std::fs::metadata(data.join("archive/records.redb")).unwrap().len();
    let blocks = greatest / 512 + 64;
    world.start_under(at, &format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$@\""));
    let client = world.cluster.replicas[0].client.clone();
    let mut acknowledged = Vec::new();
    let began = std::time::Instant::now();
    while world.cluster.replicas[at].process.is_running() && began.elapsed() < FULL_SOON {
        let what = mux_proto::mux::v1::add_invoice_request::What::Description("x".repeat(600));
        let request = AddInvoiceRequest { amount_msat: 1_000, what: Some(what), ..Default::default() };
        if let Ok(added) = client.add_invoice(request).await {
            acknowledged.push(PaymentHash::try_from(added.hash.as_ref()).unwrap());
        }
    }
    let (code, said) = world.end(at, from, SOON).await;
    assert_eq!(code, CANNOT_GO_ON, "{said}");
    assert!(said.contains("File too large") && said.contains("check the disk"), "{said}");
    assert!(said.contains(&data.display().to_string()), "{said}");
    assert!(!acknowledged.is_empty());

    world.step("payments settle meanwhile; with free space the replica catches up and has every acknowledged invoice");
    let hash = world.settle_new("without the third", 300_000, 2).await;
    world.cluster.restart_replica(at).unwrap();
    for hash in [acknowledged[0], acknowledged[acknowledged.len() - 1], hash] {
        world.knows(at, hash).await;
    }

    world.step("damaged files: the replica refuses to start, and logs the directory and how to recover");
    world.stop(at).await;
    let sound = data.with_extension("sound");
    copy_dir(&data, &sound).unwrap();
    for file in ["log/conf", "archive/records.redb"] {
        let path = data.join(file);
        let bytes = std::fs::read(&path).unwrap();
        std::fs::write(&path, &bytes[..bytes.len() / 2]).unwrap();
        let (code, said) = world.refused(at, "exec \"$@\"").await;
        assert_eq!(code, CANNOT_GO_ON, "{file}: {said}");
        assert!(said.contains(&data.display().to_string()) && said.contains("new id"), "{file}: {said}");
        std::fs::write(&path, &bytes).unwrap();
    }

    world.step("unwritable data directory: the error names the configuration key");
    let (code, said) = world.refused(at, "exec \"$@\" --set raft.data_dir=/proc").await;
    assert_eq!(code, WRONG_CONFIG, "{said}");
    assert!(said.contains("raft.data_dir") && said.contains("/proc"), "{said}");

    world.step("with its files restored, the replica rejoins");
    copy_dir(&sound, &data).unwrap();
    world.cluster.restart_replica(at).unwrap();
    world.knows(at, hash).await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_lnd_outage_affects_only_its_link_and_does_not_flood_the_log_output() {
    let mut world = TestCluster::start(|options| options.proxied = true).await;
    let alias = world.cluster.lnds[BOB].alias.clone();
    // A busy machine can cause elections, whose lines do not name the node.
    let lines = |world: &TestCluster| {
        (0..3).map(|at| world.log(at).lines().filter(|line| line.contains(&alias)).count()).sum::<usize>()
    };

    world.step("one LND is unreachable from all replicas");
    for ways in &world.cluster.ways {
        ways[BOB].set(RelayState::Cut);
    }
    world.link_of(BOB, "unhealthy").await;
    wait_until("every replica logs which node it lost, and why", || async {
        let told = |at| world.reasons_for_losing(at, &alias).keys().any(|why| why.contains("cannot reach"));
        (0..3).all(told).then_some(())
    })
    .await;
    let before = lines(&world);

    world.step("payments continue through the other LND, and the status shows the error");
    let gone = std::time::Instant::now();
    while gone.elapsed() < Duration::from_secs(10) {
        let (text, hash) = world.invoice(200_000).await;
        let record = world.pay_settled(PaymentPlan::new("by the other one", text, 1)).await;
        // The invoice may still have a route hint for unreachable bob, but the payment must end up going through alice.
        assert_eq!(record.parts.last().unwrap().front, world.cluster.lnds[ALICE].node);
        world.wait_state(hash, InvoiceState::Settled).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    wait_until("the status shows the error", || async {
        let status = world.cluster.replicas[0].client.status().await.ok()?;
        let node = status.front_nodes.iter().find(|node| node.alias == alias)?;
        node.link_state.contains("cannot reach").then_some(())
    })
    .await;

    world.step("the log output is not flooded");
    let (grown, seconds) = (lines(&world) - before, gone.elapsed().as_secs());
    assert!(grown as u64 <= 4 * seconds, "{grown} lines in {seconds} s");
    let reasons: Vec<_> = (0..3).map(|at| world.reasons_for_losing(at, &alias)).collect();
    println!("{reasons:#?}");
    for (at, reasons) in reasons.iter().enumerate() {
        assert!(
            reasons.values().all(|times| *times == 1),
            "replica {}: each reason once: {reasons:?}",
            at + 1
        );
    }

    world.step("the link recovers automatically");
    for ways in &world.cluster.ways {
        ways[BOB].set(RelayState::Open);
    }
    let bob = world.cluster.lnds[BOB].node;
    // The wait's timeout, `SOON`, is long enough: it is twice the maximum reconnect backoff.
    world.link_of(BOB, "healthy").await;
    let (text, _) = world.invoice(200_000).await;
    let record =
        world.pay_settled(PaymentPlan::new("by the one that is back", text, 1).only_through(bob)).await;
    assert_eq!(record.parts[0].front, bob);
    world.assert_readable_logs();
    world.check_ledger().await;
}

/// Forwards connections from `listener` to `target` until the task is aborted.
async fn relay(listener: TcpListener, target: std::net::SocketAddr) {
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        connections.spawn(async move {
            let Ok(mut server) = TcpStream::connect(target).await else { return };
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        });
    }
}

/// Returns the `unshare` command that creates a private mount namespace on this machine, as root or in a user
/// namespace.
fn private_mounts() -> Option<&'static str> {
    ["unshare -m", "unshare --map-root-user --mount"].into_iter().find(|unshare| {
        let mount = format!("exec {unshare} mount --bind /etc/passwd /etc/hosts");
        let tried = std::process::Command::new("/bin/sh").args(["-c", &mount]).output();
        tried.is_ok_and(|output| output.status.success())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mount namespaces for a private /etc/hosts"]
async fn a_front_nodes_dns_name_is_resolved_again_for_every_connection() {
    let unshare = private_mounts().expect("this test needs `unshare` and root or user namespaces");
    let mut world = TestCluster::start(|options| {
        options.replicas = 1;
        options.lnds = 1;
    })
    .await;
    let lnd = world.cluster.lnds[ALICE].grpc;
    let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = first.local_addr().unwrap().port();
    let second = TcpListener::bind(("127.0.0.2", port)).await.unwrap();
    let hosts = world.cluster.dir().join("hosts");
    std::fs::write(&hosts, "127.0.0.1 localhost lnd.test\n").unwrap();
    world.stop(0).await;
    let config = std::fs::read_to_string(world.config(0)).unwrap();
    let config = config.replace(&format!("\"{lnd}\""), &format!("\"lnd.test:{port}\""));
    std::fs::write(world.config(0), config).unwrap();

    world.step("the link connects to the address that the name resolves to");
    let serving = tokio::spawn(relay(first, lnd));
    let script = format!(
        "exec {unshare} sh -c 'mount --bind {} /etc/hosts && exec \"$@\"' sh \"$@\"",
        hosts.display()
    );
    world.start_under(0, &script);
    world.link_of(ALICE, "healthy").await;

    world.step("the node moves to another address, and the name is updated");
    serving.abort();
    let _ = serving.await;
    std::fs::write(&hosts, "127.0.0.1 localhost\n127.0.0.2 lnd.test\n").unwrap();
    world.link_of(ALICE, "unhealthy").await;
    let moved = tokio::spawn(relay(second, lnd));
    world.link_of(ALICE, "healthy").await;
    let (text, _) = world.invoice(100_000).await;
    world.pay_settled(PaymentPlan::new("after the move", text, 1)).await;
    moved.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_replica_certificate_is_logged_on_both_sides_and_payments_continue() {
    let mut world = TestCluster::start(|_| {}).await;
    let at = 1;
    world.stop(at).await;
    let dir = world.cluster.replicas[at].dir.clone();
    let sound: Vec<_> =
        ["raft.pem", "raft.key"].map(|file| (dir.join(file), std::fs::read(dir.join(file)).unwrap())).into();
    let ca = dir.parent().unwrap();
    let read = |file: &str| std::fs::read_to_string(ca.join(file)).unwrap();
    let issuer =
        Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca.key")).unwrap()).unwrap();
    let name = format!("replica-{}", at + 1);
    let mut params = CertificateParams::new(vec![name.clone(), format!("{name}.mux")]).unwrap();
    let now = SystemTime::now();
    params.not_before = (now - Duration::from_secs(90_000)).into();
    params.not_after = (now - Duration::from_secs(3_600)).into();
    let key = KeyPair::generate().unwrap();
    std::fs::write(dir.join("raft.pem"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    std::fs::write(dir.join("raft.key"), key.serialize_pem()).unwrap();

    world.step("the replica warns at startup, and its peers log whose certificate expired");
    world.cluster.restart_replica(at).unwrap();
    wait_until("both sides log the expired certificate", || async {
        let own = world.log(at);
        let (own, ended) = (own.contains("raft.tls_cert"), own.contains("raft.pem has expired"));
        let others = [0, 2].iter().any(|other| {
            world
                .log(*other)
                .lines()
                .any(|line| line.contains("certificate expired") && line.contains("replica=2"))
        });
        (own && ended && others).then_some(())
    })
    .await;
    let told = world.log(0).lines().filter(|line| line.contains("certificate expired")).count();
    assert!(told <= 4, "{told} lines");

    world.step("the other replicas continue");
    let hash = world.settle_new("without it", 150_000, 1).await;

    world.step("with a valid certificate the replica rejoins");
    world.stop(at).await;
    for (path, bytes) in sound {
        std::fs::write(path, bytes).unwrap();
    }
    world.cluster.restart_replica(at).unwrap();
    world.knows(at, hash).await;
    world.check_ledger().await;
}

fn differs(id: u64) -> String {
    format!("mux_raft_clock_differs{{peer=\"{id}\"}} ")
}

const OUTVOTED: &str = "mux_raft_clock_outvoted ";
const WRONG: &str = "wall clocks are wrong on these replicas: log time does not follow them";
const NO_MAJORITY: &str = "wall clocks differ and no majority agrees";
const LEADER_WRONG: &str = "this leader's wall clock is wrong";

/// Clock offset in milliseconds: above the tolerated skew, but too small to invalidate certificates.
const OFF_MS: i64 = 60_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_clock_skew_metric_of_a_replica_is_cleared_when_the_replica_is_removed() {
    let mut world = TestCluster::start(slow_elections).await;
    let leader = world.cluster.leader().await.unwrap();
    let wrong = (leader + 1) % 3;
    let id = world.cluster.replicas[wrong].id;
    world.with_clock(wrong, OFF_MS).await;
    world.tells(leader, 0, &[WRONG], &[(differs(id), 1.0)]).await;
    world.cluster.replicas[leader].client.remove_member(id, true).await.unwrap();
    world.tells(leader, 0, &[WRONG], &[(differs(id), 0.0)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_skew_is_logged_and_exported_as_a_metric_but_does_not_move_log_time() {
    // Slow elections keep the same leader, so that the clock skew is logged only once.
    let mut world = TestCluster::start(slow_elections).await;
    let leader = world.cluster.leader().await.unwrap();
    let [one, two] = [(leader + 1) % 3, (leader + 2) % 3];
    let id = |at: usize| at as u64 + 1;
    let named = |ats: &[usize]| {
        let mut ids: Vec<u64> = ats.iter().map(|at| id(*at)).collect();
        ids.sort_unstable();
        format!("replicas={ids:?}")
    };

    world.step("a follower's clock is wrong: the leader logs that replica once");
    let from = world.log_bytes(leader);
    world.with_clock(one, OFF_MS).await;
    let gauges = [(differs(id(one)), 1.0), (differs(id(two)), 0.0), (OUTVOTED.into(), 0.0)];
    assert_eq!(world.tells(leader, from, &[WRONG, &named(&[one])], &gauges).await, 1);
    world.cluster.wait_ready(SOON).await.unwrap();

    world.step("both followers' clocks are wrong: no majority agrees, and payments continue");
    let from_two = world.log_bytes(leader);
    world.with_clock(two, -OFF_MS).await;
    let gauges = [(differs(id(one)), 1.0), (differs(id(two)), 1.0), (OUTVOTED.into(), 0.0)];
    assert_eq!(world.tells(leader, from_two, &[NO_MAJORITY, &named(&[one, two])], &gauges).await, 1);
    world.cluster.wait_ready(SOON).await.unwrap();
    world.settle_new("while no clocks agree", 150_000, 2).await;
    let since = world.log(leader)[from..].to_owned();
    assert!(!since.contains(LEADER_WRONG) && !since.contains("log time jumped"), "{since}");

    world.step("the followers' clocks agree: the leader logs that its own is wrong, and hands over");
    let (from, from_one, from_two) = (world.log_bytes(leader), world.log_bytes(one), world.log_bytes(two));
    world.with_clock(two, OFF_MS).await;
    wait_until("the leader shows that it is outvoted", || async {
        world.gauge(leader, OUTVOTED).await.filter(|times| *times > 0.5)
    })
    .await;
    let handed_over = until("another replica is the leader", SOON, || async {
        let status = world.cluster.replicas[one].client.status().await.ok()?;
        (status.leader != 0 && status.leader != id(leader)).then_some(status.leader)
    });
    let next = usize::try_from(handed_over.await.unwrap() - 1).unwrap();
    let gauges = [(differs(id(one)), 0.0), (differs(id(two)), 0.0), (OUTVOTED.into(), 0.0)];
    let outvoted = world.tells(leader, from, &[LEADER_WRONG], &gauges).await;
    assert!((1..=10).contains(&outvoted), "{outvoted} times");
    let from_next = if next == one { from_one } else { from_two };
    let gauges = [(differs(id(leader)), 1.0), (OUTVOTED.into(), 0.0)];
    world.tells(next, from_next, &[WRONG, &named(&[leader])], &gauges).await;

    world.step("all clocks agree again");
    world.with_clock(leader, OFF_MS).await;
    world
        .tells(next, from_next, &["the replicas' wall clocks agree again"], &[(differs(id(leader)), 0.0)])
        .await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.settle_new("when all agree", 150_000, 2).await;
    assert!(!world.log(next).contains("log time jumped"), "the front nodes contradict the replicas");
    world.check_ledger().await;
}
