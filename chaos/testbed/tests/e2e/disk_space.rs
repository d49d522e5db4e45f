//! Replicas on volumes of 64 MB. The stage `storage` runs these tests, because they need mount namespaces.

use crate::support::{SOON, TestCluster, wait_until};
use mux_proto::{
    lnrpc::payment::PaymentStatus,
    mux::v1::{AddInvoiceRequest, AddInvoiceResponse, InvoiceState, add_invoice_request::What},
    routerrpc::SendPaymentRequest,
};
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::{
    cluster::{CallError, ReplicaClient, SmallVolumes, metric, until},
    ledger::PaymentRecord,
    lndsim::payee::ForeignInvoice,
    payer::PaymentPlan,
};
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;
use tonic::Code;

const MB: u64 = 1 << 20;
const AMOUNT_MSAT: u64 = 50_000;

async fn start(volumes: &Arc<SmallVolumes>) -> TestCluster {
    let world =
        TestCluster::start(|options| (options.site, options.paying_nodes) = (volumes.clone(), true)).await;
    let has_ballast =
        || world.cluster.replicas.iter().all(|replica| replica.dir.join("data/ballast").exists());
    wait_until("each replica has a ballast file", || async { has_ballast().then_some(()) }).await;
    world
}

async fn add_application(world: &TestCluster, name: &str, may_pay: bool) -> ReplicaClient {
    let (admin, dir) = (world.cluster.budget_admin_macaroon().unwrap(), tempfile::tempdir().unwrap());
    let add = ["app", "add", name, "--dir", dir.path().to_str().unwrap()];
    let budget = ["--macaroon", admin.to_str().unwrap(), "--per-payment", "1000sat", "--per-day", "10000sat"];
    world.cli(0, &[&add[..], if may_pay { &budget } else { &[] }].concat()).await;
    world.cluster.replicas[0].client.with_macaroon(&dir.path().join(format!("{name}.macaroon"))).unwrap()
}

fn stored() -> AddInvoiceRequest {
    AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..Default::default() }
}

fn hash_of(invoice: &AddInvoiceResponse) -> PaymentHash {
    PaymentHash::try_from(invoice.hash.as_ref()).unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, CallError>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == Some(Code::ResourceExhausted) && error.to_string().contains(text), "{error}");
}

/// Creates long invoices from several tasks until each is refused with this text, and returns their number.
async fn flood(client: &ReplicaClient, text: &str) -> u64 {
    let request = AddInvoiceRequest { what: Some(What::Description("x".repeat(600))), ..stored() };
    let one = async || {
        let mut created = 0;
        loop {
            match client.add_invoice(request.clone()).await {
                Ok(_) => created += 1,
                // A busy machine can cause an election or a timeout.
                Err(error) if error.code() != Some(Code::ResourceExhausted) => println!("{error}"),
                refused => break (assert_refused(refused, text), created).1,
            }
        }
    };
    let all = futures::future::join_all((0..16).map(|_| one()));
    tokio::time::timeout(SOON * 30, all)
        .await
        .expect("the invoices were never refused")
        .into_iter()
        .sum::<u64>()
}

/// Creates a hold invoice, and returns once its payment is accepted.
async fn hold(
    world: &mut TestCluster,
    client: &ReplicaClient,
    preimage: &Preimage,
) -> JoinHandle<PaymentRecord> {
    let hash = preimage.payment_hash();
    let invoice =
        client.add_invoice(AddInvoiceRequest { payment_hash: hash.0.to_vec().into(), ..stored() }).await;
    let paying = world.begin(PaymentPlan::new("held", invoice.unwrap().payment_request, 2));
    world.wait_state(hash, InvoiceState::Accepted).await;
    paying
}

/// Checks the invoice, because the simulated payer may have stopped waiting.
async fn settle(client: &ReplicaClient, preimage: &Preimage, paying: JoinHandle<PaymentRecord>) {
    client.settle_with(preimage).await.unwrap();
    paying.await.unwrap();
    let is_settled = || async {
        (client.invoice(preimage.payment_hash()).await.ok()??.state() == InvoiceState::Settled).then_some(())
    };
    wait_until("the hold invoice is settled", is_settled).await;
}

async fn send(mut client: ReplicaClient) -> PaymentStatus {
    let payment_request = ForeignInvoice::fresh(AMOUNT_MSAT).encode();
    let request = SendPaymentRequest {
        payment_request,
        fee_limit_sat: 10,
        no_inflight_updates: true,
        ..Default::default()
    };
    let mut updates = client.router.send_payment_v2(request).await.unwrap().into_inner();
    updates.message().await.unwrap().unwrap().status()
}

async fn wait_stage(world: &TestCluster, stage: u8) {
    for replica in &world.cluster.replicas {
        let has_stage =
            || async { (metric(replica.metrics, "mux_disk_stage").await? == f64::from(stage)).then_some(()) };
        wait_until(&format!("{} is at stage {stage}", replica.name), has_stage).await;
    }
}

/// Restarts the replicas with their clocks this many days ahead, and makes the cluster follow them.
async fn set_clocks_ahead(world: &mut TestCluster, days: i64) {
    for at in 0..3 {
        let replica = &mut world.cluster.replicas[at];
        replica.process.kill().await.unwrap();
        replica.start_as.wall_offset_ms = days * 86_400_000;
        world.cluster.restart_replica(at).unwrap();
    }
    let confirm =
        || async { world.try_cli(0, &["cluster", "confirm-time", "--force"]).await.done().then_some(()) };
    wait_until("the time is confirmed", confirm).await;
}

/// Cancels an invoice again and again. Each call of an operator writes an entry.
async fn write_many_entries(operator: &ReplicaClient, hash: PaymentHash) {
    let write = async || {
        for _ in 0..400 {
            // A busy machine can cause an election.
            drop(operator.cancel(hash, "").await);
        }
    };
    futures::future::join_all((0..32).map(|_| write())).await;
    assert!(operator.status().await.unwrap().applied_index > 10_000);
}

async fn doctor(world: &TestCluster) -> String {
    world.try_cli(0, &["doctor"]).await.out.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs namespaces with mounts"]
async fn an_application_that_creates_invoices_in_a_loop_is_stopped_and_the_others_continue() {
    let Some(volumes) = SmallVolumes::for_this_test(64).unwrap() else { return };
    let mut world = start(&volumes).await;
    let hostile = add_application(&world, "hostile", false).await;
    let honest = add_application(&world, "honest", true).await;
    let paying = hold(&mut world, &honest, &Preimage([1; 32])).await;

    let created = flood(&hostile, "has used its share").await;
    world.step(&format!(
        "refused after {created} invoices, with {} MB free",
        volumes.free_bytes(1).unwrap() / MB
    ));
    settle(&honest, &Preimage([1; 32]), paying).await;
    for round in 2..6 {
        flood(&hostile, "has used its share").await;
        let invoice = honest.add_invoice(stored()).await.unwrap();
        world.pay_settled(PaymentPlan::new("honest", invoice.payment_request, 2)).await;
        let paying = hold(&mut world, &honest, &Preimage([round; 32])).await;
        settle(&honest, &Preimage([round; 32]), paying).await;
        assert_eq!(send(honest.clone()).await, PaymentStatus::Succeeded);
    }
    let report = doctor(&world).await;
    assert!(
        report.contains("have used their share (hostile)") && report.contains("it is full in"),
        "{report}"
    );
    assert!(world.cluster.replicas.iter_mut().all(|replica| replica.is_up()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs namespaces with mounts"]
async fn invoices_that_fill_the_volumes_can_expire_and_their_space_is_used_again_after_retention() {
    let Some(volumes) = SmallVolumes::for_this_test(64).unwrap() else { return };
    let mut world = start(&volumes).await;
    let operator = world.cluster.replicas[0].client.clone();
    let free = || format!("{} MB are free", volumes.free_bytes(1).unwrap() / MB);
    let created = flood(&operator, "only finishes what it has accepted").await;

    world.step(&format!("{created} invoices expire, and {}", free()));
    set_clocks_ahead(&mut world, 1).await;
    let has_expired =
        || async { (operator.status().await.ok()?.event_sequence >= 2 * created).then_some(()) };
    until("all invoices have expired", SOON * 5, has_expired).await.unwrap();

    world.step(&format!("retention prunes them, and {}", free()));
    world.cli(0, &["settings", "--keep-finished", "1"]).await;
    set_clocks_ahead(&mut world, 3).await;
    let metrics = world.cluster.replicas[0].metrics;
    let is_pruned = || async { (metric(metrics, "mux_archive_records").await? < 100.0).then_some(()) };
    until("the records are deleted", SOON * 5, is_pruned).await.unwrap();
    let has_resumed = || async { operator.add_invoice(stored()).await.ok() };
    wait_until("the cluster resumes", has_resumed).await;

    world.step(&format!("the volumes fill again, and {}", free()));
    let again = flood(&operator, "only finishes what it has accepted").await;
    world.step(&format!("{again} invoices were created, and {}", free()));
    assert!(again > created / 2, "{again} after {created}");
    assert!(world.cluster.replicas.iter_mut().all(|replica| replica.is_up()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs namespaces with mounts"]
async fn a_cluster_refuses_new_work_in_stages_survives_full_disks_and_resumes() {
    let Some(volumes) = SmallVolumes::for_this_test(64).unwrap() else { return };
    let mut world = start(&volumes).await;
    let shop = add_application(&world, "shop", true).await;
    let fill_all = |left_bytes| (1..=3).for_each(|replica| volumes.fill(replica, left_bytes).unwrap());
    let stateless = AddInvoiceRequest { stateless: true, ..stored() };
    let keyed = AddInvoiceRequest { idempotency_key: "order 1".into(), ..stored() };

    world.step("one small disk stops nothing");
    volumes.fill(1, 5 * MB).unwrap();
    let has_noticed = || async { doctor(&world).await.contains("Replica 1 may have to stop").then_some(()) };
    wait_until("doctor reports the disk", has_noticed).await;
    let (first, open) =
        (shop.add_invoice(keyed.clone()).await.unwrap(), shop.add_invoice(stored()).await.unwrap());
    let paying = hold(&mut world, &shop, &Preimage([1; 32])).await;

    world.step("first no stored invoices, offers or payouts");
    volumes.fill(2, 10 * MB).unwrap();
    wait_stage(&world, 2).await;
    assert_refused(shop.add_invoice(stored()).await, "low on disk space");
    assert_eq!(shop.add_invoice(keyed).await.unwrap().payment_request, first.payment_request);
    let offer = world.try_cli(0, &["offer", "add", "1000sat", "--description", "tea"]).await;
    assert!(!offer.done(), "{offer:?}");
    assert_eq!(send(shop.clone()).await, PaymentStatus::Failed);
    let invoice = shop.add_invoice(stateless.clone()).await.unwrap();
    world.pay_settled(PaymentPlan::new("stateless", invoice.payment_request, 2)).await;

    world.step("then no incoming payments");
    fill_all(5 * MB);
    wait_stage(&world, 3).await;
    assert_refused(shop.add_invoice(stateless).await, "low on disk space");
    let refused = world.begin(PaymentPlan::new("refused", first.payment_request.clone(), 1));
    let has_failed = |htlc: &mux_proto::lndsim::v1::HtlcEntry| !htlc.answers.is_empty();
    wait_until("the HTLC is failed back", || async {
        let all = [world.htlcs(0, hash_of(&first)).await, world.htlcs(1, hash_of(&first)).await];
        all.concat().iter().any(has_failed).then_some(())
    })
    .await;
    refused.abort();
    assert_eq!(shop.invoice(hash_of(&first)).await.unwrap().unwrap().state(), InvoiceState::Open);
    assert!(doctor(&world).await.contains("refuses all new invoices, offers and payments"));

    world.step("the Raft log stops growing");
    write_many_entries(&world.cluster.replicas[0].client, hash_of(&first)).await;
    assert!(world.cluster.replicas.iter_mut().all(|replica| replica.is_up()));

    world.step("running replicas keep half of their ballast files from a program that takes all free space");
    let ballast: Vec<_> =
        world.cluster.replicas.iter().map(|replica| replica.dir.join("data/ballast")).collect();
    let sizes = || ballast.iter().map(|file| file.metadata().unwrap().len());
    fill_all(MB);
    wait_until("the ballast files are halved", || async {
        sizes().all(|bytes| bytes < 3 * MB).then_some(())
    })
    .await;

    world.step("replicas start on full disks, and finish what they have accepted");
    for replica in &mut world.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    fill_all(0);
    (0..3).for_each(|at| world.cluster.restart_replica(at).unwrap());
    world.cluster.wait_ready(Duration::from_secs(60)).await.unwrap();
    settle(&shop, &Preimage([1; 32]), paying).await;
    shop.cancel(hash_of(&open), "").await.unwrap();
    world.cli(0, &["settings", "--keep-finished", "30"]).await;
    world.cli(0, &["backup", "save", world.cluster.dir().join("backup").to_str().unwrap()]).await;

    world.step("the cluster resumes when the volumes grow");
    (1..=3).for_each(|replica| volumes.resize(replica, 256).unwrap());
    wait_stage(&world, 0).await;
    world.settle_new("resumed", AMOUNT_MSAT, 2).await;
    wait_until("the ballast file is back", || async { ballast[0].exists().then_some(()) }).await;
}
