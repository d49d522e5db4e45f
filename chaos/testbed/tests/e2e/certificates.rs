//! `muxcli certificates renew` and `muxcli keys` on a cluster that receives payments.

use crate::support::payments::BackgroundPayments;
use crate::support::{ALICE, SOON, TestCluster, wait_until};
use mux_proto::mux::raft::v1::RelayRequest;
use mux_proto::mux::raft::v1::relay_client::RelayClient;
use mux_testbed::cluster::ReplicaClient;
use mux_testbed::payer::PaymentPlan;
use muxd_front_node::EndpointConfig;
use muxd_replica::NodeWiring;
use std::fs;
use std::path::{Path, PathBuf};
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// Copies a cluster directory without the replicas' data.
fn copy_files(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        } else if entry.file_name() != "data" {
            copy_files(&entry.path(), &to.join(entry.file_name()));
        }
    }
}

/// Returns a copy of the files of `muxd init`, as on another machine.
fn elsewhere(world: &TestCluster, name: &str) -> PathBuf {
    let dir = world.cluster.dir().join(name);
    copy_files(&world.cluster.dir().join("cluster"), &dir);
    dir
}

/// Renews through the first replica, and returns the result of each member.
async fn renew(world: &TestCluster, dir: &Path, flags: &[&str]) -> Vec<String> {
    let command = [&["certificates", "renew", "--json", "--dir", dir.to_str().unwrap()][..], flags].concat();
    let output = world.try_cli(0, &command).await;
    let json: serde_json::Value = serde_json::from_str(&output.out).unwrap_or_else(|_| panic!("{output:?}"));
    let replicas = json["replicas"].as_array().unwrap().iter();
    let results: Vec<String> = replicas.map(|one| one["result"].as_str().unwrap().to_owned()).collect();
    assert_eq!(output.done(), results.iter().all(|result| result != "failed"), "{output:?}");
    println!("{json:#}");
    results
}

/// Counts the replicas that serve a new client with the `api.pem` in `dir`.
async fn serving(world: &TestCluster, dir: &Path) -> usize {
    let mut count = 0;
    for replica in &world.cluster.replicas {
        count += usize::from(ReplicaClient::new(replica.grpc, dir).unwrap().status().await.is_ok());
    }
    count
}

/// Counts the replicas that present one of the certificates in the `api.pem` in `dir`.
async fn presenting(world: &TestCluster, dir: &Path) -> usize {
    let mut count = 0;
    for replica in &world.cluster.replicas {
        let endpoint =
            EndpointConfig { address: replica.grpc.to_string(), tls_cert: dir.join("api.pem").into() };
        count += usize::from(NodeWiring::default().lnd.listener(&endpoint).connect().await.is_ok());
    }
    count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_renews_five_replicas_under_payments_and_locks_no_client_out() {
    let world = TestCluster::start(|options| options.replicas = 5).await;
    let (operator, client) = (elsewhere(&world, "operator"), elsewhere(&world, "client"));
    let payments = BackgroundPayments::start(&world);
    assert_eq!(renew(&world, &operator, &[]).await, ["renewed"; 5]);
    assert_eq!((presenting(&world, &client).await, presenting(&world, &operator).await), (5, 5));
    assert_eq!(serving(&world, &client).await, 5);
    payments.wait_for_more(2).await;
    payments.stop().await;
    world.check_ledger().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "restarts replicas and a proxy"]
async fn replaced_keys_are_refused_while_proxies_and_clients_keep_working() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    world.cluster.wait_newest_level(SOON).await.unwrap();
    let (operator, old) = (elsewhere(&world, "operator"), elsewhere(&world, "old"));
    let config = world.cluster.lnds[ALICE].proxy.as_ref().unwrap().config.clone();
    let guarded = format!("[lnd]\nclient_ca = {:?}\n", old.join("ca.pem"));
    fs::write(&config, fs::read_to_string(&config).unwrap().replacen("[lnd]\n", &guarded, 1)).unwrap();
    restart_proxy(&mut world).await;
    let read = |name: &str| fs::read(old.join(name)).unwrap();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")))
        .identity(Identity::from_pem(read("replica-2/raft.pem"), read("replica-2/raft.key")))
        .domain_name("replica-1.mux");
    let endpoint = Endpoint::from_shared(format!("https://{}", world.cluster.replicas[0].raft)).unwrap();
    let channel = endpoint.tls_config(tls).unwrap().connect().await.unwrap();
    // Only a caller that has passed the handshake learns that its message is empty.
    let is_old_key_accepted = async || {
        let response = RelayClient::new(channel.clone()).call(RelayRequest::default()).await;
        response.unwrap_err().code() == Code::InvalidArgument
    };

    world.step("a replica that is down fails the command, and is renewed by the next run");
    world.cluster.replicas[2].process.terminate(SOON).await.unwrap();
    assert_eq!(renew(&world, &operator, &[]).await, ["renewed", "renewed", "failed"]);
    world.cluster.restart_replica(2).unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    assert_eq!(renew(&world, &operator, &[]).await, ["renewed"; 3]);

    world.step("the Raft keys are replaced under payments, and an open connection ends");
    let payments = BackgroundPayments::start(&world);
    assert!(is_old_key_accepted().await);
    assert_eq!(renew(&world, &operator, &["--replace-keys"]).await, ["awaits-clients"; 3]);
    assert!(!is_old_key_accepted().await);
    assert_eq!(serving(&world, &old).await, 3);
    payments.wait_for_more(2).await;
    payments.stop().await;

    world.step("a restarted replica rejoins, and the proxy accepts the new keys with the old CA");
    world.cluster.replicas[1].process.terminate(SOON).await.unwrap();
    world.cluster.restart_replica(1).unwrap();
    restart_proxy(&mut world).await;
    world.settle_new("with the new keys", 400_000, 2).await;

    world.step("the API changes its key when the clients have the bundle");
    let updated = world.cluster.dir().join("updated");
    copy_files(&operator, &updated);
    assert_eq!(renew(&world, &operator, &["--clients-updated"]).await, ["renewed"; 3]);
    assert_eq!((serving(&world, &updated).await, serving(&world, &old).await), (3, 0));
    world.cli(1, &["status"]).await;
    use_files(&mut world, &operator);

    world.step("a rotation ends only when the proxy has the new CA");
    keys(&world, &operator, &["rotate"], 0, "are still valid").await;
    keys(&world, &operator, &["finish"], 1, "still accepts the old Raft keys").await;
    fs::copy(operator.join("ca.pem"), old.join("ca.pem")).unwrap();
    restart_proxy(&mut world).await;
    keys(&world, &operator, &["finish"], 0, "are refused").await;
    use_files(&mut world, &operator);
    world.check_ledger().await;
}

/// Gives the test's clients the `api.pem` and the admin token in `dir`.
fn use_files(world: &mut TestCluster, dir: &Path) {
    for replica in &mut world.cluster.replicas {
        replica.client = ReplicaClient::new(replica.grpc, dir).unwrap();
    }
}

/// Runs `muxcli keys` through the first replica, and checks its exit code and a part of its output.
async fn keys(world: &TestCluster, dir: &Path, command: &[&str], code: i32, part: &str) {
    let command = [&["keys"][..], command, &["--dir", dir.to_str().unwrap()][..]].concat();
    let output = world.try_cli(0, &command).await;
    assert!(
        output.code == Some(code) && (output.out.contains(part) || output.err.contains(part)),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "restarts replicas"]
async fn a_replica_that_misses_a_key_rotation_accepts_no_macaroon_but_settles_until_it_gets_the_key() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    world.cluster.wait_newest_level(SOON).await.unwrap();
    let (operator, old) = (elsewhere(&world, "operator"), elsewhere(&world, "old"));
    let (earlier_invoice, _) = world.invoice(400_000).await;

    world.step("the key is rotated under payments while a replica is down");
    world.cluster.replicas[2].process.terminate(SOON).await.unwrap();
    let payments = BackgroundPayments::start(&world);
    payments.wait_for_more(1).await;
    keys(&world, &operator, &["rotate", "--keep-tls-keys"], 1, "the key is in force, but 1 of 3").await;
    assert_eq!((serving(&world, &old).await, serving(&world, &operator).await), (2, 2));
    payments.wait_for_more(2).await;
    payments.stop().await;
    keys(&world, &operator, &["finish"], 1, "--force").await;
    keys(&world, &operator, &["finish", "--force"], 1, "the admin token").await;

    world.step("the replica returns without the key, and does not stay the leader");
    world.cluster.restart_replica(2).unwrap();
    wait_until("doctor names the replica", || async {
        let report = world.try_cli(0, &["doctor"]).await.out;
        (report.contains("Replica 3 accepts no macaroon") && report.contains("keys deliver")).then_some(())
    })
    .await;
    wait_until("replica 3 leads", || async {
        world.try_cli(0, &["transfer-leader", "3"]).await.done().then_some(())
    })
    .await;
    wait_until("a replica with the key leads", || async {
        let status = world.try_cli(0, &["status", "--json"]).await.out;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        matches!(status["leader"].as_u64(), Some(1 | 2)).then_some(())
    })
    .await;
    world.pay_settled(PaymentPlan::new("from before the rotation", earlier_invoice, 2)).await;
    assert_eq!((serving(&world, &old).await, serving(&world, &operator).await), (0, 2));

    world.step("one command gives it the key, which outlasts a restart");
    keys(&world, &operator, &["deliver"], 0, "Replica 3 has the key").await;
    use_files(&mut world, &operator);
    world.cluster.replicas[2].process.terminate(SOON).await.unwrap();
    world.cluster.restart_replica(2).unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    assert_eq!((serving(&world, &old).await, serving(&world, &operator).await), (0, 3));
    world.check_ledger().await;
}

/// Makes the replicas connect to the first proxy again.
async fn restart_proxy(world: &mut TestCluster) {
    world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    world.cluster.restart_proxy(ALICE).await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
}
