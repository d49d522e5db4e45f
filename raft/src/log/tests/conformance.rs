use crate::blocking::BlockingRunner;
use crate::consensus::StateCell;
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::raft_types::TypeConfig;
use crate::snapshot::{SnapshotDirectory, StateMachineAdapter};
use crate::store::{SledEngine, StoreOwner};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use std::sync::Arc;
use tempfile::TempDir;

const CLUSTER_ID: [u8; 32] = [7; 32];

/// Builds a sled-backed log and a real state machine in a new directory for each of openraft's test cases.
struct DiskStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachineAdapter, TempDir> for DiskStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachineAdapter), StorageError<TypeConfig>> {
        let dir = TempDir::new().unwrap();
        let latch = FatalErrorLatch::new();
        let identity = StoreOwner { cluster_id: CLUSTER_ID, replica: 1 };
        let (opener, blocking) = (SledEngine::opener(), BlockingRunner::on_threads());
        let path = dir.path().join("log");
        let log = LogStore::open(&opener, &path, identity, latch.clone(), &blocking).unwrap();
        let snapshots = SnapshotDirectory::open(&dir.path().join("snapshots"), CLUSTER_ID).unwrap();
        let machine = StateMachineAdapter::new(Arc::new(StateCell::default()), snapshots, blocking, latch);
        Ok((dir, log, machine))
    }
}

/// The paused clock skips the suite's sleeps, which are meant for stores that purge in the background.
#[tokio::test(start_paused = true)]
async fn log_and_state_machine_pass_the_openraft_test_suite() {
    Box::pin(Suite::test_all(DiskStoreBuilder)).await.unwrap();
}
