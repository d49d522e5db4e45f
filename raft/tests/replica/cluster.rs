//! A cluster of replicas in one process, connected over loopback TLS. Each has its own directory and clock, and can be
//! partitioned.
//!
//! A test that waits out a timeout uses `#[tokio::test(start_paused = true)]`. Paused time does not wait for sockets or
//! threads, so its replicas use an in-memory network and run their blocking work inline.

use mux_raft::archive::MemoryArchive;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::clock::OffsetClock;
use mux_raft::consensus::{Committed, Consensus as _, ProposeError, RaftStatus};
use mux_raft::machine::{Command, Reply, RequestId, State};
use mux_raft::members::{MemberChange, MemberError, RefusalKind};
use mux_raft::network::Partitions;
use mux_raft::replica::{
    BootstrapPolicy, Replica, ReplicaConfig, ReplicaDependencies, SnapshotConfig, StartError, Timing,
    TlsPaths,
};
use mux_raft::store::OpenEngine;
use mux_raft::testing::{MemoryNetwork, TokioClock};
use mux_raft::types::{NodePubkey, ReplicaId};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::{self, Runtime};
use tokio::time::Instant;

pub(crate) use mux_raft::testing::{WAIT_TIMEOUT, eventually};

/// The simulated duration of a sync of the Raft log.
const SYNC: Duration = Duration::from_millis(2);
pub(crate) const CLUSTER_ID: [u8; 32] = [0xc1; 32];

/// A certificate authority.
pub(crate) struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

impl CertificateAuthority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Writes the files a replica needs, with a certificate for these names.
    pub(crate) fn issue(&self, dir: &Path, names: &[String]) -> TlsPaths {
        let mut params = CertificateParams::new(names.to_vec()).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap();
        std::fs::create_dir_all(dir).unwrap();
        let write = |name: &str, pem: String| {
            let path = dir.join(name);
            std::fs::write(&path, pem).unwrap();
            path
        };
        TlsPaths {
            ca: write("ca.pem", self.0.pem()),
            cert: write("cert.pem", certificate.pem()),
            key: write("key.pem", key.serialize_pem()),
            domain: TlsPaths::DEFAULT_DOMAIN.into(),
        }
    }
}

/// Returns timeouts that are long enough for a busy machine.
pub(crate) fn timing() -> Timing {
    Timing {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(500),
        election_max: Duration::from_millis(1_000),
        propose: Duration::from_secs(5),
        install_snapshot: Duration::from_secs(20),
    }
}

/// Listens on a port below the ephemeral range, so that no other socket takes it while its replica is stopped.
fn reserve_port() -> TcpListener {
    const FIRST: u64 = 7_500;
    const COUNT: u64 = 1_500;
    static TAKEN: AtomicU64 = AtomicU64::new(0);
    // Concurrent test runs start at different ports.
    let start = u64::from(std::process::id()) * 613;
    let next = |_| u16::try_from(FIRST + (start + TAKEN.fetch_add(1, Ordering::Relaxed)) % COUNT).unwrap();
    (0..COUNT).map(next).find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok()).unwrap()
}

fn is_time_paused() -> bool {
    let before = Instant::now();
    std::thread::sleep(Duration::from_millis(1));
    before.elapsed().is_zero()
}

pub(crate) struct Cluster {
    pub(crate) dir: TempDir,
    pub(crate) authority: CertificateAuthority,
    pub(crate) partitions: Partitions,
    pub(crate) clocks: BTreeMap<ReplicaId, OffsetClock>,
    /// Overrides of the highest feature level that a replica supports, to simulate older versions.
    pub(crate) levels: BTreeMap<ReplicaId, u16>,
    /// The time that each access to an archive takes in a simulation, from the next start on.
    pub(crate) archive_time: Duration,
    /// The simulated duration of each replica's next syncs, where it is not the usual one.
    pub(crate) sync_times: Arc<parking_lot::Mutex<BTreeMap<ReplicaId, Duration>>>,
    pub(crate) engines: BTreeMap<ReplicaId, Arc<dyn OpenEngine>>,
    pub(crate) archives: BTreeMap<ReplicaId, Arc<MemoryArchive>>,
    /// The network, if `is_simulated`.
    pub(crate) net: MemoryNetwork,
    is_simulated: bool,
    /// The first address of each replica.
    pub(crate) members: BTreeMap<ReplicaId, String>,
    pub(crate) configs: BTreeMap<ReplicaId, ReplicaConfig>,
    pub(crate) running: BTreeMap<ReplicaId, Arc<Replica>>,
    reserved: BTreeMap<ReplicaId, TcpListener>,
}

impl Cluster {
    /// Prepares replicas 1..=count without starting any.
    pub(crate) fn prepare(count: u64) -> Self {
        let _ = tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_test_writer()
            .try_init();
        let (dir, authority) = (TempDir::new().unwrap(), CertificateAuthority::new());
        let is_simulated = is_time_paused();
        let reserved: BTreeMap<ReplicaId, TcpListener> =
            (1..=count).filter(|_| !is_simulated).map(|id| (id, reserve_port())).collect();
        let address = |id: ReplicaId| match reserved.get(&id) {
            Some(listener) => listener.local_addr().unwrap().to_string(),
            None => format!("127.0.0.1:{id}"),
        };
        let members: BTreeMap<ReplicaId, String> = (1..=count).map(|id| (id, address(id))).collect();
        let configs = members
            .iter()
            .map(|(id, address)| {
                let home = dir.path().join(format!("replica-{id}"));
                let config = ReplicaConfig {
                    cluster_id: CLUSTER_ID,
                    id: *id,
                    data_dir: home.join("data"),
                    listen: address.parse::<SocketAddr>().unwrap(),
                    initial_members: members.clone(),
                    founding: BootstrapPolicy::default(),
                    comes_back: false,
                    tls: authority.issue(&home, &[format!("replica-{id}.mux")]),
                    timing: timing(),
                    snapshot: SnapshotConfig::default(),
                    wall_offset_ms: 0,
                };
                (*id, config)
            })
            .collect();
        let clock = || OffsetClock::new(Arc::new(TokioClock::new()), 0);
        Self {
            dir,
            authority,
            partitions: Partitions::default(),
            clocks: members.keys().map(|id| (*id, clock())).collect(),
            levels: BTreeMap::new(),
            archive_time: Duration::ZERO,
            sync_times: Arc::default(),
            engines: BTreeMap::new(),
            archives: BTreeMap::new(),
            net: MemoryNetwork::default(),
            is_simulated,
            members,
            configs,
            running: BTreeMap::new(),
            reserved,
        }
    }

    /// Starts replicas 1..=count, and waits until each may vote.
    pub(crate) async fn start(count: u64) -> Self {
        Self::start_with(count, |_| {}).await
    }

    pub(crate) async fn start_with(count: u64, change: impl FnMut(&mut ReplicaConfig)) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.configure(change);
        cluster.start_all().await;
        cluster.all_caught_up().await;
        cluster
    }

    /// Waits until every replica has caught up once. An initial member that missed the bootstrap does not vote before that.
    async fn all_caught_up(&self) {
        let end = self.status(self.leader().await).last_log_index;
        eventually("all have caught up", || self.running.keys().all(|id| self.status(*id).applied >= end))
            .await;
    }

    /// Starts replicas 1..=founders as the initial members, and prepares the rest up to `count` for joining later.
    pub(crate) async fn founded(founders: u64, count: u64) -> Self {
        let mut cluster = Self::prepare(count);
        cluster.configure(|config| config.initial_members.retain(|id, _| *id <= founders));
        cluster.start_each(1..=founders).await;
        cluster.all_caught_up().await;
        cluster
    }

    /// Adds replica `id` through replica `asked`, and promotes it once it has caught up.
    pub(crate) async fn join(&self, asked: ReplicaId, id: ReplicaId) {
        let address = self.configs[&id].listen.to_string();
        let replica = self.replica(asked);
        let started = Instant::now();
        for change in [MemberChange::AddLearner { id, address }, MemberChange::Promote { id }] {
            while let Err(error) = replica.change_members(change.clone()).await {
                let waits = match &error {
                    MemberError::Refused(refusal) => refusal.kind == RefusalKind::NotYet,
                    MemberError::Propose(_) => true,
                };
                assert!(waits && started.elapsed() < WAIT_TIMEOUT * 2, "{error}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    pub(crate) async fn start_all(&mut self) {
        for id in self.configs.keys().copied().collect::<Vec<_>>() {
            if !self.running.contains_key(&id) {
                self.start_one(id).await;
            }
        }
    }

    pub(crate) async fn start_one(&mut self, id: ReplicaId) {
        let replica = self.try_start(id).await.unwrap();
        if self.is_simulated {
            self.net.listen(&self.members[&id], replica.routes());
        }
        self.running.insert(id, replica);
    }

    pub(crate) async fn start_each(&mut self, ids: impl IntoIterator<Item = ReplicaId>) {
        for id in ids {
            self.start_one(id).await;
        }
    }

    pub(crate) async fn start_and_join(&mut self, asked: ReplicaId, id: ReplicaId) {
        self.start_one(id).await;
        self.join(asked, id).await;
    }

    pub(crate) async fn restart(&mut self, id: ReplicaId) {
        self.stop(id).await;
        self.start_one(id).await;
    }

    /// Restarts a replica with an empty disk.
    pub(crate) async fn restart_empty(&mut self, id: ReplicaId) {
        self.stop(id).await;
        self.wipe(id);
        self.start_one(id).await;
    }

    pub(crate) fn wipe(&self, id: ReplicaId) {
        std::fs::remove_dir_all(&self.configs[&id].data_dir).unwrap();
    }

    pub(crate) fn configure(&mut self, change: impl FnMut(&mut ReplicaConfig)) {
        self.configs.values_mut().for_each(change);
    }

    /// Returns the configuration of a second replica with this id, but its own directory and port.
    pub(crate) fn twin_of(&self, id: ReplicaId) -> ReplicaConfig {
        let (data_dir, listen) = (self.dir.path().join("twin"), "127.0.0.1:0".parse().unwrap());
        ReplicaConfig { data_dir, listen, ..self.configs[&id].clone() }
    }

    /// Starts a replica on its own runtime. Shutting that runtime down closes the replica's connections, as if its
    /// process had been killed.
    pub(crate) async fn start_apart(&mut self, id: ReplicaId) -> Runtime {
        let threads = runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let starting = threads.spawn(Replica::start_with(self.configs[&id].clone(), self.wiring(id)));
        self.running.insert(id, starting.await.unwrap().unwrap());
        threads
    }

    /// Starts a replica that holds the feature level at `hold`. The cluster must not be simulated.
    pub(crate) async fn start_holding(&mut self, id: ReplicaId, hold: u16) {
        let start = Replica::start_awaiting_proxies(self.configs[&id].clone(), self.wiring(id), Some(hold));
        self.running.insert(id, start.await.unwrap());
    }

    /// Waits until the failure detectors of all running replicas are connected to each other.
    pub(crate) async fn connected(&self) {
        let all: BTreeSet<ReplicaId> = self.running.keys().copied().collect();
        let meet = |(id, replica): (&ReplicaId, &Arc<Replica>)| {
            all.iter().filter(|other| *other != id).all(|other| replica.connected().borrow().contains(other))
        };
        eventually("all are connected", || self.running.iter().all(meet)).await;
    }

    pub(crate) async fn try_start(&mut self, id: ReplicaId) -> Result<Arc<Replica>, StartError> {
        Replica::start_with(self.configs[&id].clone(), self.wiring(id)).await
    }

    fn wiring(&mut self, id: ReplicaId) -> ReplicaDependencies {
        let mut wiring = ReplicaDependencies {
            listener: self.reserved.remove(&id),
            clock: Arc::new(self.clocks[&id].clone()),
            partitions: self.partitions.clone(),
            ..ReplicaDependencies::default()
        };
        if self.is_simulated {
            self.net.revive(id);
            wiring.net = Some(self.net.net_of(id));
            let times = Arc::clone(&self.sync_times);
            let archive_time = self.archive_time;
            let takes = move |work| {
                if work == BlockingWork::LogSync {
                    times.lock().get(&id).copied().unwrap_or(SYNC)
                } else if work == BlockingWork::Archive {
                    archive_time
                } else {
                    Duration::ZERO
                }
            };
            wiring.blocking = BlockingRunner::inline(takes);
        }
        if let Some(archive) = self.archives.get(&id) {
            wiring.archive = Arc::new(Arc::clone(archive));
        }
        if let Some(engine) = self.engines.get(&id) {
            wiring.engine = Arc::clone(engine);
        }
        if let Some(level) = self.levels.get(&id) {
            wiring.feature_level_max = *level;
        }
        wiring
    }

    /// Assigns a replica a new address from its next start on, and returns that address.
    pub(crate) fn move_elsewhere(&mut self, id: ReplicaId) -> String {
        let listener = reserve_port();
        let address = listener.local_addr().unwrap();
        self.reserved.insert(id, listener);
        self.configs.get_mut(&id).unwrap().listen = address;
        address.to_string()
    }

    pub(crate) async fn stop(&mut self, id: ReplicaId) {
        self.net.hang_up(&self.members[&id]);
        self.running.remove(&id).unwrap().shutdown().await;
    }

    pub(crate) async fn stop_all(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            self.stop(id).await;
        }
    }

    pub(crate) fn replica(&self, id: ReplicaId) -> &Replica {
        &self.running[&id]
    }

    pub(crate) fn status(&self, id: ReplicaId) -> RaftStatus {
        self.running[&id].status().borrow().clone()
    }

    /// Partitions a replica from all others, in both directions.
    pub(crate) fn isolate(&self, id: ReplicaId) {
        self.partitions.isolate(id, self.configs.keys().copied().filter(|other| *other != id));
    }

    /// Waits until these replicas agree on a leader among them that has a quorum.
    pub(crate) async fn leader_among(&self, ids: &[ReplicaId]) -> ReplicaId {
        let found = async {
            loop {
                let statuses: Vec<RaftStatus> = ids.iter().map(|id| self.status(*id)).collect();
                if let Some(leader) = statuses[0].leader
                    && statuses.iter().all(|status| status.leader == Some(leader) && status.quorum)
                    && statuses.iter().any(|status| status.id == leader && status.leads)
                {
                    return leader;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, found).await.expect("no leader")
    }

    /// Waits until all running replicas agree on a leader.
    pub(crate) async fn leader(&self) -> ReplicaId {
        self.leader_among(&self.running.keys().copied().collect::<Vec<_>>()).await
    }

    /// Transfers leadership to the voter `id`, by a request to replica `asked`.
    pub(crate) async fn lead(&self, asked: ReplicaId, id: ReplicaId) {
        while !self.status(id).leads {
            // The transfer is refused until the target has caught up.
            let _ = self.replica(asked).transfer_leader(Some(id)).await;
            self.leader().await;
        }
    }

    /// Asks a replica for a leadership transfer, and returns the new leader. Like an operator, it repeats the request
    /// if the chosen replica loses the election, as it can on a busy machine.
    pub(crate) async fn transfer(&self, asked: u64, target: Option<u64>) -> u64 {
        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        loop {
            match self.replica(asked).transfer_leader(target).await {
                Ok(leader) => return leader,
                Err(error) => assert!(std::time::Instant::now() < deadline, "{error}"),
            }
            let leader = self.leader().await;
            if target == Some(leader) {
                return leader;
            }
        }
    }

    /// Returns a running replica that is not the leader.
    pub(crate) async fn follower(&self) -> ReplicaId {
        let leader = self.leader().await;
        *self.running.keys().find(|id| **id != leader).unwrap()
    }

    pub(crate) async fn propose(&self, id: ReplicaId) -> Result<Committed, ProposeError> {
        self.replica(id).propose(command(), None).await
    }

    /// Proposes a command and retries until it is committed, for example during an election.
    pub(crate) async fn commit(&self, id: ReplicaId) -> Committed {
        self.ask_as(id, command(), None).await
    }

    pub(crate) async fn commit_many(&self, id: ReplicaId, count: usize) {
        for _ in 0..count {
            self.commit(id).await;
        }
    }

    /// Waits for a leader, and commits a command through it.
    pub(crate) async fn working_leader(&self) -> ReplicaId {
        let leader = self.leader().await;
        self.commit(leader).await;
        leader
    }

    /// Waits until a condition holds for the state of every running replica.
    pub(crate) async fn until_all(&self, what: &str, holds: impl Fn(&State) -> bool) {
        eventually(what, || self.running.values().all(|replica| replica.state().read(&holds))).await;
    }

    /// Proposes a command until it is committed, and returns the reply. The request id ensures that it is applied only
    /// once.
    pub(crate) async fn ask(&self, id: ReplicaId, command: Command) -> Reply {
        self.ask_as(id, command, Some(unique_request_id())).await.reply
    }

    pub(crate) async fn ask_as(
        &self,
        id: ReplicaId,
        command: Command,
        request: Option<RequestId>,
    ) -> Committed {
        let started = Instant::now();
        loop {
            match self.replica(id).propose(command.clone(), request).await {
                Ok(committed) => return committed,
                Err(error) => assert!(started.elapsed() < WAIT_TIMEOUT, "{error}"),
            }
        }
    }

    /// Waits until every running replica has applied the same entries, and returns the state's hash.
    pub(crate) async fn converged(&self) -> (u64, [u8; 32]) {
        let position =
            |replica: &Replica| replica.state().read(|state| (state.applied().index, state.chain_hash()));
        let started = Instant::now();
        loop {
            let positions: Vec<_> = self.running.values().map(|replica| position(replica)).collect();
            if positions.iter().all(|other| *other == positions[0]) {
                return positions[0];
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{positions:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Returns an arbitrary command that changes the state.
pub(crate) fn command() -> Command {
    Command::AssignLink { node: NodePubkey([2; 33]), replica: None }
}

pub(crate) fn request_id(number: u8) -> Option<RequestId> {
    Some(RequestId([number; 16]))
}

/// Returns a request id that no other call in this process returns.
pub(crate) fn unique_request_id() -> RequestId {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let mut id = [0xaa; 16];
    id[8..].copy_from_slice(&NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes());
    RequestId(id)
}
