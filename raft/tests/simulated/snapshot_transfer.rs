use crate::cluster::{Cluster, eventually, simulate};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::Command;
use mux_raft::machine::command::CancelScope;
use mux_raft::replica::SnapshotConfig;
use mux_raft::testing::{NEVER_MS, add_invoice, hash};
use std::time::Duration;

/// The archive has 12 chunks, and the new replica can store at most 10 before the snapshot times out.
#[test]
fn an_archive_transfer_completes_despite_a_short_snapshot_timeout() {
    simulate(async {
        let mut cluster = Cluster::prepare(2);
        cluster.configure(|config| {
            config.snapshot = SnapshotConfig { logs_since_last: 50, keep_logs: 10, purge_batch: 1 };
            config.timing.install_snapshot = Duration::from_millis(100);
            config.initial_members.retain(|id, _| *id == 1);
        });
        cluster.start_one(1).await;
        cluster.at_the_highest_level().await;
        for number in 0..600 {
            cluster.commit(1, add_invoice(number, 20_000, NEVER_MS)).await;
            cluster
                .commit(1, Command::CancelInvoice { hash: hash(number), scope: CancelScope::Invoice })
                .await;
        }
        eventually("the log is purged", || cluster.status(1).purged > 1_100).await;
        cluster.archive_time = Duration::from_millis(10);
        cluster.start_and_join(1, 2).await;
        cluster.converged().await;
        assert!(cluster.replica(2).archive_records_fetched() >= 550);
        assert!(cluster.replica(2).state().find_invoice(&hash(0)).unwrap().is_some());
        cluster.stop_all().await;
    });
}
