use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::invoices::{add_and_cancel, hash, key, listed, pay, raise, replay, run};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::model::reply::HtlcReply;
use mux_raft::machine::model::{InvoiceState, Verdict};
use mux_raft::machine::{ArchiveTip, Command, Reply};
use mux_raft::replica::SnapshotConfig;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

pub(crate) const HOUR_MS: i64 = 3_600_000;

pub(crate) const FREQUENT: SnapshotConfig =
    SnapshotConfig { logs_since_last: 50, keep_logs: 10, purge_batch: 1 };

pub(crate) fn tip(cluster: &Cluster, id: u64) -> ArchiveTip {
    cluster.replica(id).state().read(|state| *state.books.archive_tip())
}

fn end(cluster: &Cluster, id: u64) -> u64 {
    cluster.replica(id).state().archive().end().unwrap().0
}

fn fetched(cluster: &Cluster, id: u64) -> u64 {
    cluster.replica(id).archive_records_fetched()
}

/// Commits entries until each of these replicas has a snapshot that covers all archived records, and has purged the log
/// before it. Returns the number of records.
pub(crate) async fn only_in_snapshots(cluster: &Cluster, ids: impl IntoIterator<Item = u64>) -> u64 {
    let ids: Vec<u64> = ids.into_iter().collect();
    let started = Instant::now();
    let mut commit = cluster.commit(ids[0]).await;
    let upto = commit.at.index;
    while ids.iter().any(|id| cluster.status(*id).purged < upto) {
        assert!(started.elapsed() < WAIT_TIMEOUT, "no snapshots");
        commit = cluster.commit(ids[0]).await;
    }
    println!("entry {upto} is purged; the log ends with {}", commit.at.index);
    tip(cluster, ids[0]).next
}

fn archive_dir(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.configs[&id].data_dir.join("archive")
}

/// Starts three initial members and prepares a fourth replica. Returns the cluster and its leader.
async fn three_and_one() -> (Cluster, u64) {
    let mut cluster = Cluster::prepare(4);
    cluster.configure(|config| config.snapshot = FREQUENT);
    cluster.configure(|config| config.initial_members.retain(|id, _| *id != 4));
    cluster.start_each(1..=3).await;
    let leader = cluster.leader().await;
    raise(&cluster, leader).await;
    (cluster, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_fetches_the_archive_from_its_peers_and_serves_reads_from_it() {
    let (mut cluster, leader) = three_and_one().await;
    pay(&cluster, leader, 0..3_000).await;
    let all = only_in_snapshots(&cluster, 1..=3).await;
    assert!(all >= 3_000);
    cluster.start_and_join(leader, 4).await;
    cluster.commit(leader).await;
    cluster.converged().await;
    assert_eq!(tip(&cluster, 4), tip(&cluster, leader));
    assert_eq!(fetched(&cluster, 4), all);
    assert!((1..=3).all(|id| fetched(&cluster, id) == 0), "the initial members built their own archives");
    let archives = [4, leader].map(|id| cluster.replica(id).state().archive().end().unwrap());
    assert_eq!(archives[0], archives[1]);
    assert_eq!(listed(&cluster, 4), listed(&cluster, leader));
    let found = cluster.replica(4).state().find_invoice(&hash(1_234)).unwrap().unwrap();
    assert_eq!((found.invoice.state, found.htlcs.len()), (InvoiceState::Settled, 1));
    let htlc = cluster.replica(4).state().find_htlc(&key(2_999)).unwrap().unwrap();
    assert_eq!(htlc.verdict, Some(Verdict::Settle));
    let events = cluster.replica(4).state().list_events(0, usize::MAX).unwrap();
    let last = cluster.replica(4).state().read(|state| state.receiving.event_sequence());
    assert!(events.iter().map(|event| event.sequence).eq(1..=last), "events without a gap");
    assert_eq!(replay(&cluster, leader, 77).await, HtlcReply::Decided(Verdict::Settle));
    cluster.converged().await;
}

/// Archives 120 invoices, which fill several chunks, and starts replica 4, whose transfer will stall after the first
/// chunk.
async fn a_transfer_held_open() -> (Cluster, u64, u64) {
    let (mut cluster, leader) = three_and_one().await;
    add_and_cancel(&cluster, leader, 0..120, 20_000).await;
    let all = only_in_snapshots(&cluster, 1..=3).await;
    cluster.partitions.hold_transfers(4);
    cluster.start_one(4).await;
    (cluster, leader, all)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_archive_transfer_resumes_after_a_restart_without_refetching() {
    let (mut cluster, leader, all) = a_transfer_held_open().await;
    let replica = Arc::clone(&cluster.running[&4]);
    // The join cannot complete while the transfer is stalled.
    let joining = async { tokio::time::timeout(WAIT_TIMEOUT, cluster.join(leader, 4)).await.ok() };
    let cutting = eventually("some records have arrived", || replica.archive_records_fetched() > 0);
    tokio::select! {
        _ = joining => panic!("the transfer did not stall"),
        () = cutting => {}
    }
    drop(replica);
    cluster.isolate(4);
    // Replica 4 may have fetched from a second peer in the meantime, but must not have fetched any record twice.
    let (here, came) = (end(&cluster, 4), fetched(&cluster, 4));
    println!("{here} of {all} were here when the link was cut");
    assert!(here > 0 && here < all);
    assert_eq!(came, here);
    assert_eq!(tip(&cluster, 4).next, 0, "nothing of it is seen yet");
    assert_eq!(listed(&cluster, 4), Vec::new());
    cluster.restart(4).await;
    assert_eq!(end(&cluster, 4), here, "fetched records are kept");
    cluster.partitions.heal();
    cluster.join(leader, 4).await;
    cluster.commit(leader).await;
    cluster.converged().await;
    assert_eq!(listed(&cluster, 4).len(), 120);
    assert_eq!(end(&cluster, 4), end(&cluster, leader));
    assert_eq!(fetched(&cluster, 4), all - here, "since the start: the rest, and nothing twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_continue_while_a_new_replica_fetches_the_archive() {
    let (cluster, leader, all) = a_transfer_held_open().await;
    let commits = async {
        eventually("it has begun", || fetched(&cluster, 4) > 0).await;
        cluster.commit_many(leader, 100).await;
        assert!(fetched(&cluster, 4) < all, "and has not ended");
        assert_eq!(tip(&cluster, 4).next, 0);
        cluster.partitions.heal();
    };
    let both = async { tokio::join!(commits, cluster.join(leader, 4)) };
    tokio::time::timeout(WAIT_TIMEOUT * 2, both).await.expect("commits do not wait for it");
    cluster.commit(leader).await;
    cluster.converged().await;
    assert_eq!(fetched(&cluster, 4), all);
    assert_eq!(listed(&cluster, 4).len(), 120);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_replica_fetches_only_the_archive_records_it_lacks() {
    let (mut cluster, leader) = three_and_one().await;
    pay(&cluster, leader, 0..200).await;
    cluster.commit(leader).await;
    cluster.converged().await;
    let lagging = leader % 3 + 1;
    let others: Vec<u64> = (1..=3).filter(|id| *id != lagging).collect();
    let (had, log_end) = (end(&cluster, lagging), cluster.status(lagging).last_log_index);
    cluster.stop(lagging).await;
    assert!(had >= 200);
    pay(&cluster, leader, 200..500).await;
    let all = only_in_snapshots(&cluster, others.iter().copied()).await;
    assert!(
        others.iter().all(|id| cluster.status(*id).purged > log_end),
        "the log no longer has the entries that the replica lacks"
    );
    cluster.start_one(lagging).await;
    cluster.commit(lagging).await;
    cluster.converged().await;
    assert_eq!(fetched(&cluster, lagging), all - had);
    assert_eq!(listed(&cluster, lagging), listed(&cluster, leader));
}

#[tokio::test(flavor = "multi_thread")]
async fn pruned_records_are_deleted_from_disk_and_a_new_replica_joins_without_them() {
    let (mut cluster, leader) = three_and_one().await;
    add_and_cancel(&cluster, leader, 0..300, 100).await;
    let keep = Command::SetRetention { keep_finished_ms: Some(3_600_000) };
    assert_eq!(run(&cluster, leader, keep).await, Reply::Done);
    let first = || tip(&cluster, leader).first;
    assert_eq!(first(), 0);
    for clock in cluster.clocks.values() {
        clock.set_offset_ms(4 * HOUR_MS);
    }
    eventually("the records are pruned", || first() >= 600).await;
    let leader = cluster.leader().await;
    // Records are deleted from disk only after the next snapshot.
    add_and_cancel(&cluster, leader, 300..360, 100).await;
    for id in 1..=3 {
        let archive = Arc::clone(cluster.replica(id).state().archive());
        eventually("the records are deleted", || archive.record(0).is_err() && archive.record(500).is_err())
            .await;
    }
    assert!(listed(&cluster, leader).iter().all(|found| found.invoice.add_index > 300));
    cluster.start_and_join(leader, 4).await;
    cluster.commit(leader).await;
    cluster.converged().await;
    assert_eq!(listed(&cluster, 4), listed(&cluster, leader));
    assert_eq!(listed(&cluster, 4).len(), 60);
    // The new replica keeps working and restarts like the others.
    add_and_cancel(&cluster, leader, 360..420, 100).await;
    cluster.restart(4).await;
    cluster.commit(4).await;
    cluster.converged().await;
    assert_eq!(listed(&cluster, 4).len(), 120);
}

/// Starts a single replica that takes frequent snapshots, at a feature level that has an archive.
pub(crate) async fn alone() -> Cluster {
    let cluster = Cluster::start_with(1, |config| config.snapshot = FREQUENT).await;
    cluster.leader().await;
    raise(&cluster, 1).await;
    cluster
}

/// Returns a stopped single replica whose snapshot refers to archive records.
async fn stopped_with_an_archive() -> Cluster {
    let mut cluster = alone().await;
    pay(&cluster, 1, 0..600).await;
    let applied = cluster.status(1).applied;
    cluster.commit(1).await;
    eventually("a snapshot", || cluster.status(1).snapshot + 50 >= applied).await;
    cluster.stop(1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_invoices_and_htlcs_survive_a_restart() {
    let mut cluster = stopped_with_an_archive().await;
    cluster.start_one(1).await;
    cluster.leader().await;
    cluster.commit(1).await;
    assert_eq!(listed(&cluster, 1).len(), 600);
    assert_eq!(tip(&cluster, 1).next, end(&cluster, 1));
    let htlc = cluster.replica(1).state().find_htlc(&key(599)).unwrap().unwrap();
    assert_eq!(htlc.verdict, Some(Verdict::Settle));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_archive_prevents_the_start_with_advice_to_rejoin() {
    let mut cluster = stopped_with_an_archive().await;
    std::fs::remove_dir_all(archive_dir(&cluster, 1)).unwrap();
    let error = cluster.try_start(1).await.unwrap_err().to_string();
    assert!(error.contains("ends before record 0") && error.contains("join again under a new id"), "{error}");
    let again = cluster.try_start(1).await.unwrap_err().to_string();
    assert_eq!(again, error, "and everything is released for the next try");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_of_another_history_prevents_the_start() {
    let mut cluster = stopped_with_an_archive().await;
    let mut other = stopped_with_an_archive().await;
    other.start_one(1).await;
    pay(&other, 1, 600..800).await;
    other.stop(1).await;
    std::fs::remove_dir_all(archive_dir(&cluster, 1)).unwrap();
    std::fs::rename(archive_dir(&other, 1), archive_dir(&cluster, 1)).unwrap();
    let error = cluster.try_start(1).await.unwrap_err().to_string();
    assert!(error.contains("do not match the state's rolling hash"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_archive_prevents_the_start() {
    let mut cluster = stopped_with_an_archive().await;
    let file = archive_dir(&cluster, 1).join("records.redb");
    std::fs::write(file, b"not an archive at all").unwrap();
    let error = cluster.try_start(1).await.unwrap_err().to_string();
    assert!(error.contains("archive") && error.contains("cannot be used"), "{error}");
}
