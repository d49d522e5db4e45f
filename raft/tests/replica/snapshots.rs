use crate::archive::FREQUENT;
use crate::cluster::{Cluster, WAIT_TIMEOUT, command, eventually};
use crate::invoices::run;
use futures::future::join_all;
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::command::ChainTip;
use mux_raft::machine::model::reply::HtlcReply;
use mux_raft::machine::model::{FrontNodePolicy, Verdict};
use mux_raft::machine::{Command, Reply, RequestId};
use mux_raft::testing::part;
use mux_raft::types::{CircuitKey, NodePubkey};
use std::path::PathBuf;
use std::time::Duration;

const NODE: NodePubkey = NodePubkey([3; 33]);

fn snapshot_files(cluster: &Cluster, id: u64) -> Vec<PathBuf> {
    let dir = cluster.configs[&id].data_dir.join("snapshots");
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lags_behind_the_purged_log_catches_up_by_snapshot() {
    let mut cluster = Cluster::start_with(3, |config| config.snapshot = FREQUENT).await;
    let leader = cluster.leader().await;
    let lagging = cluster.follower().await;
    cluster.commit(lagging).await;
    let behind = cluster.status(lagging).applied;
    cluster.stop(lagging).await;
    for _ in 0..6 {
        join_all((0..50).map(|_| cluster.commit(leader))).await;
    }
    eventually("the leader has a snapshot far ahead", || cluster.status(leader).snapshot > behind + 200)
        .await;
    cluster.start_one(lagging).await;
    cluster.commit(lagging).await;
    // The status is updated shortly after the snapshot is installed.
    eventually("the replica caught up from a snapshot", || cluster.status(lagging).snapshot > behind).await;
    cluster.converged().await;
    eventually("one snapshot is kept", || snapshot_files(&cluster, lagging).len() == 1).await;
}

/// Reports the link as alive, and then proposes an intercepted HTLC.
async fn propose_htlc(cluster: &Cluster, leader: u64, htlc_id: u64) -> HtlcReply {
    let tip = Some(ChainTip { height: 1_000, hash: [0; 32], synced: true });
    let report = Command::LinkReport { node: NODE, session: 1, tip, inactive_channels: Vec::new() };
    run(cluster, leader, report).await;
    let command = Command::OfferHtlcs { node: NODE, session: 1, offers: vec![part(htlc_id)] };
    match run(cluster, leader, command).await {
        Reply::Offers(replies) => replies[0],
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_link_owner_learns_from_a_snapshot_that_its_held_part_is_settled() {
    let cluster = Cluster::start_with(3, |config| config.snapshot = FREQUENT).await;
    let leader = cluster.leader().await;
    let lagging = cluster.follower().await;
    let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    run(&cluster, leader, Command::PutFrontNode { node: NODE, alias: "a".into(), policy }).await;
    run(&cluster, leader, Command::AssignLink { node: NODE, replica: Some(lagging) }).await;
    let stream = RequestId([1; 16]);
    let up = run(&cluster, leader, Command::LinkUp { node: NODE, replica: lagging, stream }).await;
    assert_eq!(up, Reply::Session(1));
    assert_eq!(propose_htlc(&cluster, leader, 0).await, HtlcReply::Held);
    let key = CircuitKey { node: NODE, chan_id: 7, htlc_id: 0 };
    let held =
        || cluster.replica(lagging).state().read(|state| state.receiving.htlc(&key).map(|htlc| htlc.verdict));
    eventually("the part is held", || held() == Some(None)).await;
    // Partition the lagging replica while the others decide to settle and purge the entry with that decision.
    let mut watch = cluster.replica(lagging).state().watch();
    cluster.isolate(lagging);
    assert_eq!(propose_htlc(&cluster, leader, 1).await, HtlcReply::Decided(Verdict::Settle));
    let behind = cluster.status(lagging).applied;
    for _ in 0..6 {
        join_all((0..50).map(|_| cluster.commit(leader))).await;
    }
    // A leader keeps the entries that a follower still needs, so transfer leadership to a replica that has purged them.
    let next = *cluster.running.keys().find(|id| ![leader, lagging].contains(id)).unwrap();
    eventually("a snapshot far ahead", || cluster.status(next).snapshot > behind + 200).await;
    let transfer = || cluster.replica(leader).transfer_leader(Some(next));
    let moved = async {
        while transfer().await.is_err() && !cluster.status(next).leads {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, moved).await.expect("leadership stays");
    assert_eq!(held(), Some(None), "it heard nothing of it");
    let sent = cluster.status(next).snapshot;
    cluster.partitions.heal();
    let settled = watch.wait_for(|_| held() == Some(Some(Verdict::Settle)));
    tokio::time::timeout(WAIT_TIMEOUT, settled).await.expect("no wake-up delivered the decision").unwrap();
    eventually("the replica caught up from a snapshot", || cluster.status(lagging).snapshot >= sent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_recovers_the_same_state_from_the_snapshot_and_the_raft_log() {
    let mut cluster = Cluster::start_with(1, |config| config.snapshot = FREQUENT).await;
    for _ in 0..4 {
        let under_way = (0..40).map(|_| cluster.replica(1).propose(command(), None));
        for result in join_all(under_way).await {
            result.unwrap();
        }
    }
    eventually("a snapshot", || cluster.status(1).snapshot > 100).await;
    // The leader keeps appending ticks, so stop the replica before reading its log position.
    let replica = cluster.running.remove(&1).unwrap();
    replica.shutdown().await;
    let before = replica.state().read(|state| (state.applied(), state.chain_hash()));
    // A partial snapshot left by a crash is ignored.
    std::fs::write(cluster.configs[&1].data_dir.join("snapshots/9.tmp"), b"half").unwrap();
    // Read the state that the replica recovers from disk, before it becomes the leader again.
    cluster.start_one(1).await;
    let recovered = cluster.replica(1).state().read(|state| (state.applied(), state.chain_hash()));
    assert!(recovered.0 <= before.0 || recovered.0.term > before.0.term);
    if recovered.0 == before.0 {
        assert_eq!(recovered.1, before.1);
    }
    cluster.commit(1).await;
    assert_eq!(snapshot_files(&cluster, 1).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_prevents_the_start() {
    let mut cluster = Cluster::start_with(1, |config| config.snapshot = FREQUENT).await;
    for result in join_all((0..120).map(|_| cluster.replica(1).propose(command(), None))).await {
        result.unwrap();
    }
    eventually("a snapshot", || cluster.status(1).snapshot > 50).await;
    cluster.stop(1).await;
    let path = snapshot_files(&cluster, 1).pop().unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() - 10;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = cluster.try_start(1).await.unwrap_err();
    assert!(error.to_string().contains("damaged"), "{error}");
}
