//! Loses every replica, and recovers the payments after the backup from the proxies' journals.

mod comeback;
mod decisions;
mod rollback;
mod takeover;

use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use mux_proto::lndsim::v1::Stage;
use mux_proto::lnrpc::{Invoice, InvoiceSubscription};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState};
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::cluster::ports;
use mux_testbed::ledger::PaymentOutcome;
use mux_testbed::payer::{PaymentDefect, PaymentPlan};
use mux_testbed::receiver::{DeliveryFault, Receiver};
use std::path::{Path, PathBuf};
use tonic::{Code, Status, Streaming};

const AMOUNT_MSAT: u64 = 400_000;

type Request = (String, PaymentHash);

impl TestCluster {
    async fn stateless(&self) -> Request {
        let invoice = self.load.invoice(AMOUNT_MSAT, false, 0).await.unwrap();
        (invoice.payment_request, PaymentHash::try_from(&*invoice.hash).unwrap())
    }

    async fn collect(&mut self, (text, hash): &Request) -> mux_proto::mux::v1::Invoice {
        self.pay_settled(PaymentPlan::new("valid", text, 2)).await;
        self.wait_state(*hash, InvoiceState::Settled).await
    }

    pub(crate) async fn assert_refused(&self, text: &str) {
        let plan =
            PaymentPlan { deviation: PaymentDefect::AlreadyPaid, ..PaymentPlan::new("refused", text, 1) };
        let record = self.pay(plan).await;
        assert_eq!(record.settled_msat(), 0, "{record:?}");
    }

    async fn resume(&self, settle_index: u64) -> Result<Streaming<Invoice>, Status> {
        let mut client = self.cluster.replicas[0].client.lightning.clone();
        Ok(client.subscribe_invoices(InvoiceSubscription { add_index: 0, settle_index }).await?.into_inner())
    }

    /// Restarts every replica with an empty disk, and without the marker that would prevent a second bootstrap.
    async fn bootstrap_again(&mut self) {
        for replica in &mut self.cluster.replicas {
            replica.process.kill().await.unwrap();
            std::fs::remove_dir_all(replica.dir.join("data")).unwrap();
            std::fs::remove_file(replica.dir.join("founding-order")).unwrap();
        }
        (0..self.cluster.replicas.len()).for_each(|at| self.cluster.restart_replica(at).unwrap());
    }
}

async fn next_hash(stream: &mut Streaming<Invoice>) -> PaymentHash {
    let invoice = tokio::time::timeout(SOON, stream.message()).await.unwrap().unwrap().unwrap();
    PaymentHash::try_from(&*invoice.r_hash).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payments_after_the_backup_are_recovered_with_their_numbers_and_webhook_ids() {
    let allow = ("webhooks.allow".to_owned(), "[\"127.0.0.1\"]".to_owned());
    let mut world =
        TestCluster::start(|options| (options.lnd_proxies, options.settings) = (true, vec![allow])).await;
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let added = world.json(0, &["webhook", "add", &receiver.url("/")]).await;
    receiver.expect("/", added["secret"].as_str().unwrap()).unwrap();
    let (earlier, canceled) = (world.invoice(AMOUNT_MSAT).await, world.invoice(AMOUNT_MSAT).await);
    let backup = world.covering_backup().await;

    world.step("after the backup: a cancel, three payments, a hold invoice, and a payment that is not final");
    world.cli(0, &["invoice", "cancel", &canceled.1.to_string()]).await;
    let requests = [earlier, world.invoice(AMOUNT_MSAT).await, world.stateless().await];
    let mut paid = Vec::new();
    for request in &requests {
        paid.push(world.collect(request).await);
    }
    let (held, unpaid) = (Preimage([1; 32]), world.stateless().await);
    let holding = world.accept_hold(&held).await;
    world.limit(BOB, Stage::Mailbox).await;
    let torn = world.invoice(AMOUNT_MSAT).await;
    let paying = world.begin(PaymentPlan::new("not final", &torn.0, 2));
    world.wait_htlc(ALICE, torn.1, |htlc| htlc.stage() == Stage::Final).await;
    // The last event concerns only an HTLC, so it may get no checkpoint.
    wait_delivered(&world, 1).await;
    world.cluster.lose_replicas().await.unwrap();
    world.limit(BOB, Stage::Final).await;
    paying.await.unwrap();

    let output = world.restore_and_wait(&backup, &[]).await;
    assert!(output.contains("Recovered payments: 4 ") && !output.contains("GAP"), "{output}");
    assert!(output.split_once("announced again: 1.").unwrap().1.contains(&torn.1.to_string()), "{output}");
    for (request, before) in requests.iter().zip(&paid) {
        assert_eq!(world.wait_state(request.1, InvoiceState::Settled).await, *before);
        world.assert_refused(&request.0).await;
    }
    world.wait_state(canceled.1, InvoiceState::Canceled).await;
    world.wait_state(torn.1, InvoiceState::Settled).await;
    world.settle_hold(&held, holding).await;
    assert!((1 << 40..1 << 53).contains(&world.collect(&unpaid).await.settle_index));

    world.step("a subscriber resumes, and the webhook's receiver credits each payment once");
    let mut stream = world.resume(paid[1].settle_index).await.unwrap();
    for hash in [requests[2].1, torn.1, held.payment_hash(), unpaid.1] {
        assert_eq!(next_hash(&mut stream).await, hash);
    }
    wait_delivered(&world, 0).await;
    let notes = receiver.notes();
    assert_eq!(
        (notes.told.iter().filter(|change| change.state == "SETTLED").count(), notes.wrong),
        (6, vec![])
    );

    world.step("a second restore of the backup has the first one's payments, and refuses its other invoices");
    let (paid, unpaid) = (world.stateless().await, world.stateless().await);
    world.collect(&paid).await;
    world.cluster.lose_replicas().await.unwrap();
    let output = world.restore_and_wait(&backup, &[]).await;
    assert!(output.contains("Recovered payments: 7 ") && !output.contains("GAP"), "{output}");
    world.assert_refused(&paid.0).await;
    world.assert_refused(&unpaid.0).await;
    world.wait_state(paid.1, InvoiceState::Settled).await;
    assert!(world.cluster.books_agree_since(&backup).await);
    world.check_ledger_except(|violation| violation.evidence.contains(&unpaid.1.to_string())).await;
}

async fn wait_delivered(world: &TestCluster, pending_max: u64) {
    let is_idle = || async {
        (world.json(0, &["webhook", "list"]).await["webhooks"][0]["pending_events"].as_u64()? <= pending_max)
            .then_some(())
    };
    wait_until("all events are delivered", is_idle).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_journals_the_gaps_are_reported_and_only_pending_hold_invoices_survive() {
    let mut world = TestCluster::start(|_| {}).await;
    let backup = world.cluster.save_backup("backup").await.unwrap();
    let (lost, held) = (world.stateless().await, Preimage([1; 32]));
    let seen = world.collect(&lost).await.settle_index;
    let (holding, unpaid_hold) =
        (world.accept_hold(&held).await, world.hold_invoice(&Preimage([2; 32])).await);
    world.cluster.lose_replicas().await.unwrap();

    let output = world.restore_and_wait(&backup, &["--void-open"]).await;
    assert!(output.contains("GAP alice, ") && output.contains("GAP bob, "), "{output}");
    world.settle_hold(&held, holding).await;
    world.assert_refused(&lost.0).await;
    world.assert_refused(&unpaid_hold).await;
    world.collect(&world.stateless().await).await;

    world.step("a subscriber gets an error until the operator accepts the gaps");
    assert_eq!(world.resume(seen).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(world.cluster.replicas[0].client.events(1).await.unwrap_err().code(), Some(Code::OutOfRange));
    let client = &world.cluster.replicas[0].client;
    assert_eq!(client.lnmux_list_invoices(2).await.unwrap_err().code(), Some(Code::OutOfRange));
    assert_eq!(client.lnmux_list_invoices(0).await.unwrap().len(), 2);
    world.cli(0, &["restore", "accept", "--gaps"]).await;
    assert_eq!(client.lnmux_list_invoices(2).await.unwrap().len(), 2);
    assert_eq!(next_hash(&mut world.resume(seen).await.unwrap()).await, held.payment_hash());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_journal_recovers_all_parts_and_a_copy_of_the_other_covers_the_time_until_its_proxy_stopped() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let backup = world.covering_backup().await;
    let request = world.stateless().await;
    let paid = world.collect(&request).await;
    world.cluster.lose_replicas().await.unwrap();
    let proxy = world.cluster.lnds[BOB].proxy.as_mut().unwrap();
    proxy.process.terminate(SOON).await.unwrap();
    proxy.kill_all().await.unwrap();
    let journal = world.cluster.dir().join("proxy-bob-firewall/journal");

    let restore = async |world: &TestCluster, flags: &[&str]| {
        world.cluster.muxd(&world.cluster.restore_arguments(&backup, flags)).await.unwrap()
    };
    for (copy, error) in
        [("bob", "ALIAS=DIR"), ("carol=.", "no front node \"carol\""), ("bob=/nowhere", "--journal bob")]
    {
        let refused = restore(&world, &["--journal", copy]).await;
        assert!(refused.code == Some(64) && refused.err.contains(error), "{refused:?}");
    }
    let output = restore(&world, &[]).await.out;
    assert!(output.contains(&format!("Recovered payments: 1 ({AMOUNT_MSAT} msat)")), "{output}");
    assert!(output.contains("GAP bob, ") && !output.contains("GAP alice"), "{output}");

    world.step("a proxy without this journal may have run since");
    let (copy, data) = (format!("bob={}", journal.display()), world.cluster.replicas[0].dir.join("data"));
    let output = wait_until("the copy is older than a restart", || async {
        std::fs::remove_dir_all(&data).unwrap();
        Some(restore(&world, &["--journal", &copy]).await.out).filter(|output| output.contains("GAP "))
    })
    .await;
    let gaps: Vec<_> = output.lines().filter(|line| line.contains("GAP ")).collect();
    assert!(
        matches!(gaps[..], [gap] if gap.contains("GAP bob, ") && gap.contains("no proxy used")),
        "{output}"
    );
    world.cluster.restart_replica(0).unwrap();
    world.cluster.restart_proxy(BOB).await.unwrap();
    let mut parts = [world.wait_state(request.1, InvoiceState::Settled).await.htlcs, paid.htlcs];
    // If the replicas died before they journaled the final receipt, the parts are recovered without their link session.
    parts.iter_mut().flatten().for_each(|part| part.session = 0);
    assert_eq!(parts[0], parts[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_reports_a_gap_and_a_missing_fence_if_the_node_has_another_endpoint_that_is_down() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let backup = world.covering_backup().await;
    world.cluster.lose_replicas().await.unwrap();
    for lnd in &mut world.cluster.lnds {
        lnd.proxy.as_mut().unwrap().hand_over(SOON).await.unwrap();
    }
    let (alice, file) = (&world.cluster.lnds[ALICE], world.cluster.replicas[0].dir.join("muxd.toml"));
    let mut config: toml::Value = toml::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    let endpoints = config["front_nodes"][ALICE]["endpoints"].as_array_mut().unwrap();
    let mut unreachable = endpoints[0].clone();
    assert_eq!(unreachable["address"].as_str(), Some(&*alice.reached.to_string()));
    let address = ports::free(1).unwrap()[0].to_string();
    unreachable["address"] = address.clone().into();
    endpoints.push(unreachable);
    std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();

    let output = world.cluster.restore(&backup, &[]).await.unwrap();
    assert!(output.contains("GAP alice, ") && output.contains("another endpoint"), "{output}");
    assert!(
        !output.lines().any(|line| line.contains("GAP bob") && line.contains("another endpoint")),
        "{output}"
    );

    world.step("the restore and the status name only that endpoint as not fenced");
    assert!(output.contains(&format!("not fenced at alice ({address}).")), "{output}");
    let summary = format!("at alice, because no fence is confirmed at its endpoint {address}.");
    wait_until("the status names the endpoint", || async {
        let status = world.cluster.muxcli(0, &["status"]).await.ok()?.out;
        (status.contains(&summary) && status.matches("no fence is confirmed").count() == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_period_with_the_journal_disabled_is_a_gap() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let backup = world.covering_backup().await;
    let proxy = world.cluster.lnds[ALICE].proxy.as_mut().unwrap();
    let config = std::fs::read_to_string(&proxy.config).unwrap();
    std::fs::write(&proxy.config, format!("{config}[journal]\nenabled = false\n")).unwrap();
    proxy.process.terminate(SOON).await.unwrap();
    proxy.restart().await.unwrap();
    world.cluster.wait_ready(SOON).await.unwrap();
    let (text, _) = world.stateless().await;
    world.pay_settled(PaymentPlan::new("without a receipt at alice", text, 2)).await;
    world.cluster.lose_replicas().await.unwrap();
    // Bob's journal would explain alice's part.
    world.cluster.lnds[BOB].proxy.as_mut().unwrap().kill_all().await.unwrap();

    let proxy = world.cluster.lnds[ALICE].proxy.as_mut().unwrap();
    std::fs::write(&proxy.config, config).unwrap();
    proxy.restart().await.unwrap();
    proxy.wait_for_standby(SOON).await.unwrap();
    let output = world.cluster.restore(&backup, &[]).await.unwrap();
    assert!(output.contains("GAP alice, ") && output.contains("stopped while replicas"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_started_after_another_restore_keeps_its_hold_invoices_and_reports_the_gap() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let seen = world.collect(&world.stateless().await).await.settle_index;
    let backup = world.covering_backup().await;
    world.cluster.lose_replicas().await.unwrap();
    assert!(world.cluster.muxd(&world.cluster.restore_arguments(&backup, &[])).await.unwrap().done());
    let [data, unused] = ["data", "unused"].map(|name| world.cluster.replicas[0].dir.join(name));
    std::fs::rename(&data, &unused).unwrap();
    world.restore_and_wait(&backup, &[]).await;
    let held = Preimage([1; 32]);
    let holding = world.accept_hold(&held).await;
    world.covering_backup().await;

    world.step("the first restore starts after a reset of the fences, and a subscriber resumes before it has checked the journals");
    world.cluster.replicas[0].process.kill().await.unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&unused, &data).unwrap();
    world.reset_fences().await;
    world.cluster.lnds.iter_mut().for_each(|lnd| lnd.process.pause().unwrap());
    world.cluster.restart_replica(0).unwrap();
    let mut stream = wait_until("the replica serves", || async { world.resume(seen).await.ok() }).await;
    world.cluster.lnds.iter_mut().for_each(|lnd| lnd.process.resume().unwrap());
    let ended = tokio::time::timeout(SOON, stream.message()).await.unwrap();
    // The wait for the takeover ends the stream like a lost quorum.
    assert!(matches!(ended.unwrap_err().code(), Code::OutOfRange | Code::Unavailable));
    let is_told =
        || async { world.resume(seen).await.err().filter(|status| status.code() == Code::OutOfRange) };
    wait_until("the subscriber is told of the gap", is_told).await;
    world.settle_hold(&held, holding).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_bootstrapped_again_is_suspended_and_a_restore_recovers_the_payments() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let backup = world.covering_backup().await;
    let (paid, held) = (world.stateless().await, Preimage([1; 32]));
    world.collect(&paid).await;
    let holding = world.accept_hold(&held).await;
    world.covering_backup().await;
    world.bootstrap_again().await;
    world.cluster.until_status_has(0, "MuxClusterOutdated", SOON).await.unwrap();

    world.cluster.lose_replicas().await.unwrap();
    let output = world.restore_and_wait(&backup, &[]).await;
    assert!(output.contains("Recovered payments: 1 ") && !output.contains("GAP"), "{output}");
    world.settle_hold(&held, holding).await;
    world.assert_refused(&paid.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_cluster_does_not_hide_that_the_journals_were_lost() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    let backup = world.covering_backup().await;
    for lnd in &mut world.cluster.lnds {
        lnd.proxy.as_mut().unwrap().kill_all().await.unwrap();
    }
    world.bootstrap_again().await;
    for (at, alias) in [(ALICE, "alice"), (BOB, "bob")] {
        std::fs::remove_dir_all(world.cluster.dir().join(format!("proxy-{alias}-firewall/journal"))).unwrap();
        world.cluster.restart_proxy(at).await.unwrap();
    }
    world.cluster.wait_ready(SOON).await.unwrap();
    world.covering_backup().await;

    world.cluster.lose_replicas().await.unwrap();
    let output = world.cluster.restore(&backup, &[]).await.unwrap();
    assert!(output.contains("GAP alice, ") && output.contains("did not exist yet"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_journal_of_a_node_that_was_added_again_after_the_backup_is_read() {
    let mut world = TestCluster::start(|options| options.lnd_proxies = true).await;
    world.cli(0, &["front-node", "remove", "bob", "--force"]).await;
    let backup = world.covering_backup().await;
    let bob = &world.cluster.lnds[BOB];
    let (node, address) = (bob.node.to_string(), bob.reached.to_string());
    let [certificate, macaroon] = [&bob.tls_cert, &bob.macaroon].map(|path| path.to_str().unwrap());
    let access = ["--endpoint", &address, "--lnd-cert", certificate, "--lnd-macaroon", macaroon];
    world.cli(0, &[&["front-node", "add", &node, "--alias", "bob"], &access[..]].concat()).await;
    world.cluster.wait_ready(SOON).await.unwrap();
    world.collect(&world.stateless().await).await;
    world.covering_backup().await;

    world.cluster.lose_replicas().await.unwrap();
    let output = world.cluster.restore(&backup, &[]).await.unwrap();
    assert!(output.contains("Recovered payments: 1 ") && !output.contains("GAP"), "{output}");
}
