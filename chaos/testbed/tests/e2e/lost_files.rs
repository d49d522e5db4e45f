//! The data directory is deleted or replaced under running replicas.

use crate::support::{SOON, TestCluster, wait_until};
use mux_proto::mux::v1::{AddInvoiceRequest, InvoiceState};
use mux_testbed::cluster::{fetch, metric};
use std::fs;

async fn wait_lost(world: &mut TestCluster, at: usize) {
    let replica = &mut world.cluster.replicas[at];
    let (metrics, ten_seconds) = (replica.metrics, SOON / 2);
    let is_lost = || async { (metric(metrics, "mux_data_files_lost").await? == 1.0).then_some(()) };
    mux_testbed::cluster::until("the replica notices the loss", ten_seconds, is_lost).await.unwrap();
    assert_eq!(metric(metrics, "mux_raft_is_leader").await, Some(0.0));
    assert!(fetch(metrics, "/livez").await.unwrap().starts_with(b"HTTP/1.1 200"));
    assert!(fetch(metrics, "/readyz").await.unwrap().starts_with(b"HTTP/1.1 503") && replica.is_up());
    wait_until("the replica gets no calls that need no quorum", || async {
        fetch(metrics, "/readyz/without-quorum").await.ok().filter(|page| page.starts_with(b"HTTP/1.1 503"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_lose_their_files_acknowledge_nothing_and_can_still_be_backed_up() {
    let mut world = TestCluster::start(|_| {}).await;
    let data: Vec<_> = world.cluster.replicas.iter().map(|replica| replica.dir.join("data")).collect();
    let backup = world.cluster.dir().join("backup");
    let save = ["backup", "save", backup.to_str().unwrap()];

    world.step("the archive of one replica is replaced by a copy, and the others continue");
    let archive = data[2].join("archive/records.redb");
    fs::copy(&archive, data[2].join("copy")).unwrap();
    fs::rename(data[2].join("copy"), &archive).unwrap();
    wait_lost(&mut world, 2).await;
    let (text, paid) = wait_until("the others create an invoice", || async {
        let request = AddInvoiceRequest { amount_msat: 50_000, ..Default::default() };
        let invoice = world.cluster.replicas[0].client.add_invoice(request).await.ok()?;
        Some((invoice.payment_request, invoice.hash.as_ref().try_into().unwrap()))
    })
    .await;
    world.pay_settled(mux_testbed::payer::PaymentPlan::new("after the first loss", text, 1)).await;
    world.wait_state(paid, InvoiceState::Settled).await;
    let doctor = world.try_cli(0, &["doctor"]).await;
    assert!(doctor.out.contains("Replica 3 has left the cluster, because its files"), "{doctor:?}");
    let outdated = world.try_cli(2, &save).await;
    assert!(outdated.err.contains("has later data"), "{outdated:?}");

    world.step("the directories of all replicas are deleted");
    data.iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    let write = world.cluster.replicas[0].client.add_invoice(AddInvoiceRequest::default());
    let written = tokio::time::timeout(std::time::Duration::from_secs(1), write).await;
    assert!(!matches!(written, Ok(Ok(_))), "{written:?}");
    for at in 0..2 {
        wait_lost(&mut world, at).await;
    }
    let doctor = world.try_cli(0, &["doctor", "--json"]).await;
    let report: serde_json::Value = serde_json::from_str(&doctor.out).unwrap();
    assert_eq!(report["checks"]["disks"], "critical", "{doctor:?}");

    world.step("a backup has everything that was acknowledged");
    let first = world.try_cli(0, &save).await;
    if !first.done() {
        assert!(first.err.contains("replica 2 has later data"), "{first:?}");
        world.cli(1, &save).await;
    }
    assert!(world.cluster.replicas[0].process.terminate(SOON).await.unwrap().success());
    fs::create_dir(&data[0]).unwrap();
    world.cluster.lose_replicas().await.unwrap();
    world.cluster.restore(&backup, &[]).await.unwrap();
    world.wait_state(paid, InvoiceState::Settled).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the archive's sync"]
async fn a_replica_notices_that_its_archive_was_overwritten_in_place() {
    let mut world = TestCluster::start(|options| (options.replicas, options.lnds) = (1, 1)).await;
    let own = world.cluster.replicas[0].dir.join("data/archive/records.redb");
    let copy = fs::read(&own).unwrap();
    world.settle_new("archived", 50_000, 1).await;
    wait_until("the archive is synced", || async {
        (fs::read(&own).unwrap()[..320] != copy[..320]).then_some(())
    })
    .await;
    fs::write(&own, copy).unwrap();
    wait_lost(&mut world, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the next check of the files"]
async fn a_replica_notices_that_its_raft_log_was_overwritten_in_place() {
    let mut world = TestCluster::start(|options| (options.replicas, options.lnds) = (1, 1)).await;
    let log = world.cluster.replicas[0].dir.join("data/log");
    let copies = ["db", "ahead", "synced"].map(|name| (log.join(name), fs::read(log.join(name)).unwrap()));
    world.invoice(50_000).await;
    // Pause the replica, so that it does not write between the files.
    world.cluster.replicas[0].process.pause().unwrap();
    copies.iter().for_each(|(file, bytes)| fs::write(file, bytes).unwrap());
    world.cluster.replicas[0].process.resume().unwrap();
    wait_lost(&mut world, 0).await;
    world.cli(0, &["backup", "save", world.cluster.dir().join("backup").to_str().unwrap()]).await;
}
