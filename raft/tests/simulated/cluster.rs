//! A cluster of replicas on one thread.

use mux_raft::consensus::{Committed, Consensus as _};
use mux_raft::machine::Command;
use mux_raft::machine::command::{COMMAND_FORMAT, CancelScope};
use mux_raft::replica::Timing;
use mux_raft::testing::{MemoryEngine, NEVER_MS, add_invoice, hash};
use mux_raft::types::ReplicaId;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) use crate::replicas::{WAIT_TIMEOUT, command, eventually};

/// The time within which all replicas connect to each other.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Runs a future on one thread, where time advances only when all tasks are idle. Returns its result and the simulated
/// time that it took. Panics if the runtime started a thread.
pub(crate) fn simulate<T>(body: impl Future<Output = T>) -> (T, Duration) {
    mux_raft::testing::simulate(async {
        let started = Instant::now();
        (body.await, started.elapsed())
    })
}

/// Simulates a test on `count` replicas that have a leader, and then stops them.
pub(crate) fn with_cluster(count: u64, test: impl AsyncFnOnce(&mut Cluster)) {
    simulate(async {
        let mut cluster = Cluster::start(count).await;
        test(&mut cluster).await;
        cluster.stop_all().await;
    });
}

/// Replicas with in-memory disks and the timeouts of production.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(crate) struct Cluster {
    #[deref]
    #[deref_mut]
    replicas: crate::replicas::Cluster,
    pub(crate) disks: BTreeMap<ReplicaId, MemoryEngine>,
}

impl Cluster {
    /// Prepares replicas 1..=count without starting any.
    pub(crate) fn prepare(count: u64) -> Self {
        let mut cluster = Self { replicas: crate::replicas::Cluster::prepare(count), disks: BTreeMap::new() };
        cluster.configure(|config| config.timing = Timing::default());
        (1..=count).for_each(|id| cluster.give_empty_disk(id, u8::try_from(id).unwrap()));
        cluster
    }

    pub(crate) fn give_empty_disk(&mut self, id: ReplicaId, store_id: u8) {
        let disk = MemoryEngine::new(store_id);
        self.engines.insert(id, Arc::new(disk.clone()));
        self.archives.insert(id, Arc::default());
        self.disks.insert(id, disk);
    }

    /// Starts replicas 1..=count and waits for a leader.
    pub(crate) async fn start(count: u64) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.start_all().await;
        cluster
    }

    pub(crate) async fn start_all(&mut self) {
        self.replicas.start_all().await;
        self.leader().await;
    }

    /// Kills a replica abruptly. It can be restarted once the returned future has completed.
    pub(crate) fn kill(&mut self, id: ReplicaId) -> impl Future<Output = ()> + use<> {
        self.net.kill(id, &self.members[&id]);
        let replica = self.running.remove(&id).unwrap();
        async move { replica.shutdown().await }
    }

    pub(crate) async fn commit(&self, id: ReplicaId, command: Command) -> Committed {
        self.running[&id].propose(command, None).await.unwrap()
    }

    /// Waits until the cluster has automatically reached the highest feature level.
    pub(crate) async fn at_the_highest_level(&self) {
        eventually("the feature level rises", || {
            self.running.keys().all(|id| self.status(*id).feature_level == COMMAND_FORMAT)
        })
        .await;
    }

    /// Adds invoices and cancels them, which archives them immediately.
    pub(crate) async fn archive(&self, id: ReplicaId, invoices: Range<u64>) {
        for number in invoices {
            self.commit(id, add_invoice(number, 17, NEVER_MS)).await;
            self.commit(id, Command::CancelInvoice { hash: hash(number), scope: CancelScope::Invoice }).await;
        }
    }
}
