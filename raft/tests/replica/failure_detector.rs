use crate::cluster::{Cluster, eventually};
use mux_raft::consensus::Consensus as _;

/// Checks only that the failure is detected. `simulated::failure_detector` checks how long that takes, in simulated
/// time.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_process_dies_is_detected() {
    let mut cluster = Cluster::prepare(3);
    let threads = cluster.start_apart(3).await;
    cluster.start_all().await;
    cluster.connected().await;
    let missed = [1, 2].map(|id| cluster.replica(id).gone());
    assert!(missed.iter().all(|gone| gone.borrow().is_empty()));
    threads.shutdown_background();
    eventually("both miss it", || missed.iter().all(|gone| gone.borrow().contains(&3))).await;
    cluster.running.remove(&3);
    cluster.stop(1).await;
    eventually("one that ends in order is gone then", || missed[1].borrow().contains(&1)).await;
    cluster.start_one(1).await;
    eventually("and back when it runs again", || !missed[1].borrow().contains(&1)).await;
}
