//! Client certificates on the proxy, and the runbook for a leaked seed.

use crate::support::{ALICE, SOON, TestCluster, wait_until};
use mux_proto::mux::v1::BudgetLimits;
use mux_testbed::ledger::PaymentOutcome;
use mux_testbed::lndsim::payee::ForeignInvoice;
use mux_testbed::payer::PaymentPlan;
use muxd_front_node::EndpointConfig;
use muxd_replica::NodeWiring;
use muxd_setup::config::Config;
use muxd_setup::init::{ClusterPlan, write_cluster};
use std::fs;
use tower::ServiceExt as _;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_with_a_client_ca_serves_the_replicas_and_no_client_without_a_certificate() {
    let mut world = TestCluster::start(|options| (options.replicas, options.lnd_proxies) = (1, true)).await;
    let lnd = &world.cluster.lnds[ALICE];
    let proxy = lnd.proxy.as_ref().unwrap();
    let (config, ca) = (proxy.config.clone(), world.cluster.replicas[0].dir.join("ca.pem"));
    let endpoint =
        EndpointConfig { address: proxy.address.to_string(), tls_cert: lnd.tls_cert.clone().into() };
    let is_served = async || {
        let Ok(channel) = NodeWiring::default().lnd.listener(&endpoint).connect().await else { return false };
        let call = http::Request::post("/lnrpc.State/GetState").body(tonic::body::Body::empty()).unwrap();
        channel.oneshot(call).await.is_ok()
    };
    assert!(is_served().await);

    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replacen("[lnd]\n", &format!("[lnd]\nclient_ca = {ca:?}\n"), 1)).unwrap();
    world.cluster.lnds[ALICE].proxy.as_mut().unwrap().kill_all().await.unwrap();
    world.cluster.restart_proxy(ALICE).await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    let (text, _) = world.invoice(400_000).await;
    world.pay_settled(PaymentPlan::new("through both proxies", text, 2)).await;
    assert!(!is_served().await);
    world.check_ledger().await;
}

/// Follows step 1 of `deploy/runbooks/leaked-seed.md`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_holder_of_the_seed_pays_within_the_proxys_cap_until_lnd_rejects_the_paying_macaroon() {
    let world = TestCluster::start(|options| {
        (options.replicas, options.lnds, options.lnd_proxies) = (1, 1, true);
        (options.paying_nodes, options.proxy_cap_sat) = (true, Some(1_000));
    })
    .await;
    // This needs only the seed and the API.
    let limits =
        BudgetLimits { payment_max_msat: 1 << 40, day_max_msat: 1 << 40, fee_base_msat: 5_000, fee_ppm: 0 };
    let macaroon = world.cluster.grant_budget("own", limits).await.unwrap();
    let pay = async |amount_msat: u64| {
        let invoice = ForeignInvoice::fresh(amount_msat).encode();
        world.try_cli(0, &["pay", "--yes", &invoice, "--macaroon", macaroon.to_str().unwrap()]).await
    };
    wait_until("the first payout", || async { pay(250_000).await.done().then_some(()) }).await;
    let beyond_cap = pay(2_000_000).await;
    assert_eq!(beyond_cap.code, Some(1), "{beyond_cap:?}");
    assert!(beyond_cap.err.contains("sending.payment_max_sat (1000)"), "{beyond_cap:?}");

    world.step("1. LND rejects the paying macaroon, as it does after its root key is deleted");
    let lnd = &world.cluster.lnds[ALICE];
    let file = lnd.paying_macaroon.with_file_name("proxy-paying.macaroon");
    let mut paying = fs::read(&file).unwrap();
    *paying.last_mut().unwrap() ^= 1;
    fs::write(&file, paying).unwrap();
    let refused = pay(250_000).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let seen = lnd.payouts().await.unwrap();
    assert!(seen.payouts.len() == 1 && seen.refused_requests > 0, "{seen:?}");
}

/// Follows the other steps of `deploy/runbooks/leaked-seed.md`, with the same numbers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_runbook_for_a_leaked_seed_moves_the_front_nodes_to_a_new_cluster() {
    let mut world = TestCluster::start(|options| options.replicas = 1).await;
    let dir = world.cluster.replicas[0].dir.clone();
    let at = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let add = async |world: &TestCluster| {
        let added = world.json(0, &["invoice", "add", "400sat"]).await;
        ["payment_request", "hash"].map(|field| added[field].as_str().unwrap().to_owned())
    };
    let [unpaid, hash] = add(&world).await;
    let held = world.json(0, &["invoice", "hold", "400sat"]).await;
    let request = held["payment_request"].as_str().unwrap().to_owned();
    let paying = world.begin(PaymentPlan::new("a hold invoice in flight", request, 1));
    await_accepted(&world, &held).await;
    // The token is derived from the seed, so it stands for every credential that the seed yields.
    fs::copy(at("admin.macaroon"), at("leaked.macaroon")).unwrap();
    let rpc = world.cluster.replicas[0].grpc.to_string();
    let leaked = ["webhook", "list", "--macaroon", &at("leaked.macaroon"), "--rpc", &rpc];
    world.cli(0, &leaked).await;

    world.step("2. the API requires a client certificate");
    let open = fs::read_to_string(at("muxd.toml")).unwrap();
    fs::write(at("remote.toml"), &open).unwrap();
    fs::write(at("muxd.toml"), format!("{open}\n[security]\nclient_ca = \"ca.pem\"\n")).unwrap();
    world.cluster.replicas[0].process.terminate(SOON).await.unwrap();
    world.cluster.restart_replica(0).unwrap();
    world.cli(0, &["webhook", "list"]).await;
    let locked_out = world.try_cli(0, &[&leaked[..], &["--config", &at("remote.toml")]].concat()).await;
    assert!(locked_out.err.contains("--tls-client-cert"), "{locked_out:?}");

    world.step("3. the operator looks for changes");
    assert!(world.log(0).contains("mux.v1.WebhookService/ListWebhooks"), "the audit log shows the call");
    for topic in ["payment", "budget", "front-node", "member"] {
        world.cli(0, &[topic, "list"]).await;
    }
    world.cli(0, &["settings"]).await;

    world.step("4. open invoices are cancelled, accepted ones are settled, and no HTLC is unresolved");
    finish_payments(&world, &hash, &held).await;
    assert_eq!(paying.await.unwrap().ends, [PaymentOutcome::Settled]);

    world.step("5. the records are saved, and the old cluster stops");
    world.cli(0, &["backup", "save", &at("old.backup")]).await;
    world.cluster.replicas[0].process.terminate(SOON).await.unwrap();

    world.step("6. a cluster with a new seed takes over the front nodes");
    let old = Config::parse(&dir.join("muxd.toml"), &[]).unwrap();
    let mut plan = ClusterPlan::loopback(dir.join("new"), 1);
    (plan.name, plan.front_nodes) = ("mux-2".into(), old.front_nodes);
    let replica = &mut plan.replicas[0];
    (replica.raft_address, replica.raft_listen) = (old.raft.listen.to_string(), old.raft.listen);
    (replica.api_listen, replica.metrics_listen) = (old.api.listen, old.metrics.listen);
    // The new files take the place of the old ones, where the test harness expects them.
    for file in fs::read_dir(&write_cluster(&plan).unwrap().replicas[0].dir).unwrap().map(Result::unwrap) {
        fs::rename(file.path(), dir.join(file.file_name())).unwrap();
    }
    fs::remove_dir_all(old.raft.data_dir).unwrap();
    let restore = ["restore", "--new-cluster", "--config", &at("muxd.toml"), &at("old.backup")];
    let refused = world.cluster.muxd(&restore).await.unwrap();
    assert!(refused.err.contains("use the seed of the cluster that made the backup"), "{refused:?}");
    world.cluster.restart_replica(0).unwrap();

    world.step("7. new invoices are paid, and nothing that the old seed yields is accepted");
    wait_until("the front nodes are linked", || async {
        let linked = async |lnd: usize| world.cluster.lnds[lnd].state().await.unwrap().interceptor_connected;
        let can_invoice = world.try_cli(0, &["invoice", "add", "1sat"]).await.done();
        (can_invoice && linked(0).await && linked(1).await).then_some(())
    })
    .await;
    let [text, _] = add(&world).await;
    world.pay_settled(PaymentPlan::new("an invoice of the new cluster", text, 1)).await;
    let late = world.pay(PaymentPlan::new("an invoice of the old cluster", unpaid, 1)).await;
    assert!(!late.ends.contains(&PaymentOutcome::Settled), "{late:?}");
    let refused = world.try_cli(0, &leaked).await;
    assert!(refused.err.contains("was not issued by this cluster"), "{refused:?}");
}

async fn await_accepted(world: &TestCluster, invoice: &serde_json::Value) {
    let list = async || world.cli(0, &["invoice", "list", "--state", "accepted", "--json"]).await;
    let hash = invoice["hash"].as_str().unwrap();
    wait_until("the payment is held", || async { list().await.contains(hash).then_some(()) }).await;
}

async fn finish_payments(world: &TestCluster, open_hash: &str, held: &serde_json::Value) {
    world.cli(0, &["settings", "--auto-settle", "false"]).await;
    assert!(world.cli(0, &["invoice", "list", "--state", "open", "--json"]).await.contains(open_hash));
    world.cli(0, &["invoice", "cancel", open_hash]).await;
    await_accepted(world, held).await;
    let [held_hash, preimage] = ["hash", "preimage"].map(|field| held[field].as_str().unwrap());
    world.cli(0, &["invoice", "settle", held_hash, "--preimage", preimage]).await;
    let unresolved = async || world.json(0, &["htlc", "list", "--unresolved"]).await["htlcs"].clone();
    wait_until("no HTLC is unresolved", || async {
        (unresolved().await == serde_json::json!([])).then_some(())
    })
    .await;
}
