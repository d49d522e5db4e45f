//! A cluster of replicas on one thread.

use mux_raft::archive::MemoryArchive;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::clock::Clock;
use mux_raft::consensus::{Committed, Consensus as _, RaftStatus};
use mux_raft::machine::Command;
use mux_raft::machine::command::{COMMAND_FORMAT, CancelScope, NewInvoice};
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms};
use mux_raft::replica::{
    BootstrapPolicy, Replica, ReplicaConfig, ReplicaDependencies, SnapshotConfig, Timing, TlsPaths,
};
use mux_raft::testing::{MemoryEngine, MemoryNetwork};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret, ReplicaId};
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for waiting on a condition, in simulated time.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The time within which all replicas connect to each other.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(2);

/// The simulated duration of a sync of the Raft log.
const SYNC: Duration = Duration::from_millis(2);

/// Runs a future on one thread, where time advances only when all tasks are idle. Returns its result and the simulated
/// time that it took. Panics if the runtime started a thread.
pub(crate) fn simulate<T>(body: impl Future<Output = T>) -> (T, Duration) {
    let threads = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&threads);
    let runtime = runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .on_thread_start(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        })
        .build()
        .unwrap();
    let result = runtime.block_on(async {
        let started = Instant::now();
        let result = body.await;
        (result, started.elapsed())
    });
    assert_eq!(threads.load(Ordering::Relaxed), 0, "threads were started");
    result
}

/// A clock that follows tokio's paused time.
struct SimulatedClock(Instant);

impl Clock for SimulatedClock {
    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap()
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

pub(crate) struct Cluster {
    dir: TempDir,
    pub(crate) net: MemoryNetwork,
    pub(crate) snapshot: SnapshotConfig,
    pub(crate) timing: Timing,
    pub(crate) members: BTreeMap<ReplicaId, String>,
    pub(crate) founding: BootstrapPolicy,
    /// Whether the replicas are configured by name, so that they rejoin automatically with an empty disk.
    pub(crate) named: bool,
    /// The replicas that run an older version, with the highest feature level that each supports.
    pub(crate) older: BTreeMap<ReplicaId, u16>,
    pub(crate) disks: BTreeMap<ReplicaId, MemoryEngine>,
    pub(crate) archives: BTreeMap<ReplicaId, Arc<MemoryArchive>>,
    clock: Arc<SimulatedClock>,
    pub(crate) running: BTreeMap<ReplicaId, Arc<Replica>>,
}

impl Cluster {
    /// Prepares replicas 1..=count without starting any.
    pub(crate) fn prepare(count: u64) -> Self {
        let members: BTreeMap<_, _> = (1..=count).map(|id| (id, format!("replica-{id}:1"))).collect();
        Self {
            dir: TempDir::new().unwrap(),
            net: MemoryNetwork::default(),
            snapshot: SnapshotConfig::default(),
            timing: Timing::default(),
            disks: members.keys().map(|id| (*id, MemoryEngine::new(u8::try_from(*id).unwrap()))).collect(),
            archives: members.keys().map(|id| (*id, Arc::default())).collect(),
            members,
            founding: BootstrapPolicy::default(),
            named: false,
            older: BTreeMap::new(),
            clock: Arc::new(SimulatedClock(Instant::now())),
            running: BTreeMap::new(),
        }
    }

    /// Starts replicas 1..=count and waits for a leader.
    pub(crate) async fn start(count: u64) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.start_all().await;
        cluster
    }

    pub(crate) async fn start_all(&mut self) {
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            self.start_one(id).await;
        }
        self.leader().await;
    }

    pub(crate) async fn start_one(&mut self, id: ReplicaId) {
        let nowhere = PathBuf::from("/nonexistent");
        let config = ReplicaConfig {
            cluster_id: [7; 32],
            id,
            comes_back: self.named,
            data_dir: self.dir.path().join(format!("replica-{id}")),
            listen: "192.0.2.1:1".parse().unwrap(),
            initial_members: self.members.clone(),
            founding: self.founding.clone(),
            tls: TlsPaths {
                ca: nowhere.clone(),
                cert: nowhere.clone(),
                key: nowhere,
                domain: TlsPaths::DEFAULT_DOMAIN.into(),
            },
            timing: self.timing,
            snapshot: self.snapshot,
            wall_offset_ms: 0,
        };
        let takes = |work| if work == BlockingWork::LogSync { SYNC } else { Duration::ZERO };
        let wiring = ReplicaDependencies {
            net: Some(self.net.net_of(id)),
            blocking: BlockingRunner::inline(takes),
            clock: Arc::<SimulatedClock>::clone(&self.clock),
            engine: Arc::new(self.disks[&id].clone()),
            archive: Arc::new(Arc::clone(&self.archives[&id])),
            feature_level_max: self.older.get(&id).copied().unwrap_or(COMMAND_FORMAT),
            ..ReplicaDependencies::default()
        };
        self.net.revive(id);
        let replica = Replica::start_with(config, wiring).await.unwrap();
        self.net.listen(&self.members[&id], replica.routes());
        self.running.insert(id, replica);
    }

    pub(crate) async fn stop(&mut self, id: ReplicaId) {
        self.net.hang_up(&self.members[&id]);
        self.running.remove(&id).unwrap().shutdown().await;
    }

    /// Kills a replica abruptly. It can be restarted once the returned future has completed.
    pub(crate) fn kill(&mut self, id: ReplicaId) -> impl Future<Output = ()> + use<> {
        self.net.kill(id, &self.members[&id]);
        let replica = self.running.remove(&id).unwrap();
        async move { replica.shutdown().await }
    }

    pub(crate) async fn stop_all(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            self.stop(id).await;
        }
    }

    pub(crate) fn status(&self, id: ReplicaId) -> RaftStatus {
        self.running[&id].status().borrow().clone()
    }

    /// Waits until all running replicas agree on a leader that has a quorum.
    pub(crate) async fn leader(&self) -> ReplicaId {
        let found = async {
            loop {
                let statuses: Vec<RaftStatus> = self.running.keys().map(|id| self.status(*id)).collect();
                if let Some(leader) = statuses.iter().find(|status| status.leads).map(|status| status.id)
                    && statuses.iter().all(|status| status.leader == Some(leader) && status.quorum)
                {
                    return leader;
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(WAIT_TIMEOUT, found).await.expect("no leader")
    }

    /// Returns a running replica that is not the leader.
    pub(crate) async fn follower(&self) -> ReplicaId {
        let leader = self.leader().await;
        *self.running.keys().find(|id| **id != leader).unwrap()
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
            let mut hash = [0xa4; 32];
            hash[..8].copy_from_slice(&number.to_be_bytes());
            let hash = PaymentHash(hash);
            let invoice = NewInvoice {
                hash,
                secret: PaymentSecret([9; 32]),
                terms: InvoiceTerms {
                    kind: InvoiceKind::Stored,
                    amount_msat: Msat(1_000),
                    expires_at_ms: 9_000_000_000_000,
                    min_final_cltv: 80,
                    key_epoch: 0,
                },
                payment_request: "a payment request".into(),
                description: String::new(),
                description_hash: None,
            };
            self.commit(id, Command::AddInvoice(Box::new(invoice))).await;
            self.commit(id, Command::CancelInvoice { hash, scope: CancelScope::Invoice }).await;
        }
    }

    /// Waits until all running replicas have applied the same entries.
    pub(crate) async fn converged(&self) -> (u64, [u8; 32]) {
        let position =
            |replica: &Replica| replica.state().read(|state| (state.applied().index, state.chain_hash()));
        let same = async {
            loop {
                let positions: Vec<_> = self.running.values().map(|replica| position(replica)).collect();
                if positions.iter().all(|other| *other == positions[0]) {
                    return positions[0];
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(WAIT_TIMEOUT, same).await.expect("the replicas did not converge")
    }
}

pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting until: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns an arbitrary command that changes the state.
pub(crate) fn command() -> Command {
    Command::AssignLink { node: NodePubkey([2; 33]), replica: None }
}
