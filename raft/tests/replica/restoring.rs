//! A complete replica that runs on a data directory restored from a backup.

use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::invoices::{add_until, hash};
use mux_raft::archive::DiskArchives;
use mux_raft::backup::{BackupFrames, BackupLabel, RestorePlan, RestoreSummary};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::model::InvoiceState;
use mux_raft::store::SledEngine;
use mux_raft::testing::restore_alone;
use std::path::PathBuf;

/// Restores a backup into the data directory from which replica 1 starts a new cluster.
pub(crate) fn restore(cluster: &mut Cluster, backup: PathBuf, void_open: bool) -> RestoreSummary {
    let config = cluster.configs.get_mut(&1).unwrap();
    config.cluster_id = [0xee; 32];
    config.data_dir = config.data_dir.with_extension("restored");
    let plan = RestorePlan {
        data_dir: config.data_dir.clone(),
        cluster_id: config.cluster_id,
        replica: 1,
        address: config.listen.to_string(),
    };
    restore_alone(&backup, &plan, (&SledEngine::opener(), &DiskArchives), void_open)
}

/// The restored vote must not have an earlier term than the last entry, or the replica would stop at its first
/// election.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_later_term_becomes_a_cluster_that_elects_a_leader_and_commits() {
    let mut cluster = Cluster::start(1).await;
    for _ in 0..3 {
        cluster.commit(1).await;
        cluster.restart(1).await;
    }
    add_until(&cluster, 1, 7, 5, u64::MAX).await.unwrap();
    let last = cluster.commit(1).await.at;
    assert!(last.term > 2, "every start is an election: {}", last.term);
    let backup = cluster.dir.path().join("backup");
    let frames = BackupFrames::of(cluster.replica(1).state(), [0xc1; 32], BackupLabel::default(), 1, 0);
    std::fs::write(&backup, frames.map(Result::unwrap).collect::<Vec<_>>().concat()).unwrap();
    cluster.stop(1).await;

    let restoration = restore(&mut cluster, backup, true);
    assert_eq!((restoration.open, restoration.voided), (0, 1));

    cluster.start_one(1).await;
    eventually("it leads", || cluster.status(1).leads).await;
    let first = tokio::time::timeout(WAIT_TIMEOUT, cluster.commit(1)).await.unwrap().at;
    assert!(first.term > last.term && first.index > last.index, "{first:?} after {last:?}");
    let voided = cluster.replica(1).state().find_invoice(&hash(7)).unwrap().unwrap();
    assert_eq!(voided.invoice.state, InvoiceState::Canceled);
    cluster.restart(1).await;
    cluster.commit(1).await;
}
