use super::{fault_points::FaultPointCrash, front_nodes::FrontNodeConfig, load::ProposalRecord};
use crate::sim::disk::{DiskImage, SimDisk, UnsyncedWrites};
use crate::sim::host::{CrashKind, Host, HostClock, HostId};
use crate::sim::net::{NetEndpoint, Network, SimRaftConnector, SimWebhookConnector};
use crate::sim::swarm::{FaultKind, RunConfig};
use crate::sim::{coverage::Coverage, lnd::SimLndConnector, payments::RECEIVER, random};
use crate::sim::{sending::SendingWorkload, time::SimTime, trace::TraceColumn};
use mux_raft::consensus::{Consensus, RaftStatus};
use mux_raft::machine::State;
use mux_raft::replica::{
    BootstrapMarker, BootstrapPolicy, Replica, ReplicaConfig, ReplicaDependencies, SnapshotConfig, Timing,
    TlsPaths,
};
use mux_raft::testing::copy_dir;
use mux_raft::types::{LogIndex, ReplicaId, StoreId};
use muxd_front_node::VerifiedNodes;
use muxd_replica::NodeWiring;
use muxd_replica::link::Links;
use muxd_replica::webhook::{self, AllowedNetworks, DeliveryPolicy, IpRangeParseError, Sender};
use muxd_server::server::{Node, Readiness};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The time limit for a replica to transfer its links and leadership during a graceful shutdown.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);

/// The maximum delay between webhook delivery attempts.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct SharedReplicaConfig {
    /// The initial members and their addresses.
    members: BTreeMap<ReplicaId, String>,
    /// The current replica ID on each host.
    running: Arc<Mutex<BTreeMap<HostId, ReplicaId>>>,
    dir: PathBuf,
    snapshot: SnapshotConfig,
    timing: Timing,
    founding: BootstrapPolicy,
    fronts: Arc<FrontNodeConfig>,
    sending: Option<SendingWorkload>,
}

impl SharedReplicaConfig {
    pub(super) fn new(
        ids: &[ReplicaId],
        dir: &Path,
        swarm: &RunConfig,
        fronts: Arc<FrontNodeConfig>,
        sending: Option<SendingWorkload>,
    ) -> Self {
        let members = ids.iter().map(|id| (*id, address_of(*id))).collect();
        let snapshot = SnapshotConfig {
            logs_since_last: swarm.snapshot_every,
            keep_logs: swarm.keep_logs,
            purge_batch: 1,
        };
        Self {
            members,
            running: Arc::default(),
            dir: dir.to_owned(),
            snapshot,
            timing: swarm.timing(),
            founding: founding_of(swarm),
            fronts,
            sending,
        }
    }

    /// Returns the current members other than `id`, to configure a joining replica.
    fn others(&self, id: ReplicaId) -> BTreeMap<ReplicaId, String> {
        let running = self.running.lock();
        running.values().filter(|other| **other != id).map(|id| (*id, address_of(*id))).collect()
    }

    fn data_dir(&self, id: ReplicaId) -> PathBuf {
        self.dir.join(format!("replica-{id}"))
    }

    fn config(
        &self,
        id: ReplicaId,
        comes_back: bool,
        initial_members: BTreeMap<ReplicaId, String>,
    ) -> ReplicaConfig {
        let nowhere = PathBuf::from("/nonexistent");
        ReplicaConfig {
            cluster_id: self.fronts.config.api.cluster_id,
            id,
            data_dir: self.data_dir(id),
            // This address is never bound, because the simulated network is injected.
            listen: std::net::SocketAddr::from(([192, 0, 2, 1], 1)),
            initial_members,
            founding: self.founding.clone(),
            comes_back,
            tls: TlsPaths {
                ca: nowhere.clone(),
                cert: nowhere.clone(),
                key: nowhere,
                domain: TlsPaths::DEFAULT_DOMAIN.into(),
            },
            timing: self.timing,
            snapshot: self.snapshot,
            wall_offset_ms: 0,
        }
    }
}

/// Returns the bootstrap setting. A bootstrap marker is valid for a day, which is longer than any run.
fn founding_of(swarm: &RunConfig) -> BootstrapPolicy {
    let valid_until_ms = HostClock::wall_at(SimTime::ZERO + Duration::from_secs(24 * 3_600));
    let order = BootstrapMarker { id: [7; 16], valid_until_ms };
    if swarm.has(FaultKind::FoundedShort) {
        BootstrapPolicy::Ordered(order)
    } else {
        BootstrapPolicy::default()
    }
}

fn address_of(id: ReplicaId) -> String {
    format!("replica-{id}:7401")
}

pub(super) fn api_of(id: ReplicaId) -> String {
    format!("replica-{id}:api")
}

fn host_of(id: ReplicaId) -> HostId {
    HostId(usize::try_from(id).unwrap_or(usize::MAX))
}

/// A replica's host, with the disk that outlives its processes.
pub(super) struct ReplicaHost {
    id: ReplicaId,
    /// The replica ID in the configuration, which differs from `id` after a rejoin.
    seat: ReplicaId,
    /// Whether the configuration has a replica name, which lets the replica rejoin with an empty disk.
    named: bool,
    host: Host,
    network: Network,
    disk: SimDisk,
    /// The front nodes that this replica has verified. Like a file on its disk, the record survives restarts.
    met: VerifiedNodes,
    /// The store IDs of the disks that this replica has lost.
    lost: Vec<StoreId>,
    cluster: SharedReplicaConfig,
    /// The members listed in the replica's configuration.
    initial_members: BTreeMap<ReplicaId, String>,
    wall_offset_ms: i64,
    /// The highest feature level that the replica's version supports, initially and now.
    levels: (u16, u16),
    life: Arc<Mutex<ReplicaPhase>>,
    seen: Option<RunningReplica>,
    /// A crash at a fault point that has not been cleaned up yet.
    died: Option<FaultPointCrash>,
}

#[derive(Default)]
enum ReplicaPhase {
    #[default]
    Starting,
    Running(Arc<Replica>, Links, Arc<Notify>),
    /// The replica has finished its handover, and its process can be ended.
    Left,
    Stopped(String),
}

/// The driver's handles to a running replica.
pub(super) struct RunningReplica {
    pub(super) replica: Arc<Replica>,
    pub(super) links: Links,
    pub(super) status: watch::Receiver<RaftStatus>,
    pub(super) applied: watch::Receiver<LogIndex>,
    leave: Arc<Notify>,
}

impl RunningReplica {
    pub(super) fn applied_index(&self) -> LogIndex {
        self.read(|state| state.applied().index)
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.replica.state().read(read)
    }
}

impl ReplicaHost {
    pub(super) fn new(
        id: ReplicaId,
        cluster: &SharedReplicaConfig,
        network: &Network,
        swarm: &RunConfig,
    ) -> Self {
        let host = host_of(id);
        network.name(&address_of(id), host);
        network.name(&api_of(id), host);
        cluster.running.lock().insert(host, id);
        let rng = random::stream(swarm.seed, &format!("disk of {id}"));
        Self {
            id,
            seat: id,
            named: swarm.has(FaultKind::LosesNamed),
            host: Host::new(host, network.clone()),
            network: network.clone(),
            disk: SimDisk::new(rng, swarm.disk.clone(), swarm.torn_writes),
            met: VerifiedNodes::default(),
            lost: Vec::new(),
            cluster: cluster.clone(),
            initial_members: cluster.members.clone(),
            wall_offset_ms: 0,
            levels: (swarm.first_level(), swarm.first_level()),
            life: Arc::default(),
            seen: None,
            died: None,
        }
    }

    pub(super) fn id(&self) -> ReplicaId {
        self.id
    }

    /// Returns whether the replica rejoins automatically after losing its disk.
    pub(super) const fn is_named(&self) -> bool {
        self.named
    }

    pub(super) fn host_id(&self) -> HostId {
        self.host.id()
    }

    pub(super) fn column(&self) -> TraceColumn {
        self.host.id().0
    }

    pub(super) fn disk(&self) -> &SimDisk {
        &self.disk
    }

    pub(super) fn is_up(&self) -> bool {
        self.host.is_up()
    }

    pub(super) fn port(&self) -> Option<NetEndpoint> {
        self.host.port().cloned()
    }

    pub(super) fn address(&self) -> String {
        address_of(self.id)
    }

    pub(super) fn feature_level_max(&self) -> u16 {
        self.levels.1
    }

    pub(super) fn was_upgraded(&self) -> bool {
        self.levels.0 < self.levels.1
    }

    /// Sets the highest supported feature level, effective from the next start.
    pub(super) fn set_feature_level_max(&mut self, level: u16) {
        self.levels.1 = level;
    }

    /// Erases all of the replica's data. The process must be down.
    pub(super) fn wipe(&mut self) {
        self.lost.extend(self.disk.wipe());
        self.met = VerifiedNodes::default();
        // The directory may not exist yet.
        let _ = std::fs::remove_dir_all(self.cluster.data_dir(self.seat));
    }

    /// Copies the disk and the data directory, as a volume snapshot does.
    pub(super) fn copy_volume(&self) -> std::io::Result<DiskImage> {
        copy_dir(&self.data_dir(), &self.data_dir().with_extension("copy")).map(|()| self.disk.image())
    }

    /// Returns to the time of [`Self::copy_volume`]. The process must be down.
    pub(super) fn put_back(&self, image: DiskImage) -> std::io::Result<()> {
        self.disk.put_back(image);
        copy_dir(&self.data_dir().with_extension("copy"), &self.data_dir())
    }

    pub(super) fn lost(&self) -> &[StoreId] {
        &self.lost
    }

    /// Wipes the disk and configures a new replica ID for the next start.
    pub(super) fn reset_with_id(&mut self, id: ReplicaId) {
        self.wipe();
        self.lost.clear();
        (self.seat, self.named) = (id, false);
        self.set_id(id);
        self.initial_members = self.cluster.others(id);
    }

    /// Wipes the disk and configures the host as a member of another cluster.
    pub(super) fn move_to(&mut self, cluster: &SharedReplicaConfig, id: ReplicaId) {
        self.cluster = cluster.clone();
        self.reset_with_id(id);
        self.initial_members = cluster.members.clone();
    }

    /// Moves the replica with its data to another host, and leaves this one with an empty disk. The process must be down.
    pub(super) fn move_away(&mut self, host: HostId, swarm: &RunConfig) -> Self {
        let mut moved = Self::new(self.id, &self.cluster, &self.network, swarm);
        self.cluster.running.lock().remove(&self.host.id());
        self.network.name(&api_of(ReplicaId::try_from(host.0).unwrap_or_default()), host);
        moved.host = Host::new(host, self.network.clone());
        moved.set_id(self.id);
        std::mem::swap(&mut moved.disk, &mut self.disk);
        self.seat = 0;
        moved
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.cluster.data_dir(self.seat)
    }

    fn set_id(&mut self, id: ReplicaId) {
        self.id = id;
        self.network.name(&address_of(id), self.host.id());
        self.cluster.running.lock().insert(self.host.id(), id);
    }

    /// Reads the ID that the cluster assigned to a rejoining replica from its data directory.
    fn given_id(&self) -> Option<ReplicaId> {
        let given = std::fs::read_to_string(self.cluster.data_dir(self.seat).join("replica-id"));
        given.ok()?.trim().parse().ok().filter(|_| self.named)
    }

    /// Spawns a task in the replica's process, to run from the next step on.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.host.spawn(task));
    }

    /// Records a crash at a fault point. The process has already lost access to its disk and the network.
    pub(super) fn died(&mut self, died: FaultPointCrash) {
        self.died = Some(died);
    }

    pub(super) fn take_died(&mut self) -> Option<FaultPointCrash> {
        self.died.take()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.host.is_paused()
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_up() && !self.is_paused()
    }

    pub(super) fn pause(&mut self, paused: bool) {
        if paused { self.host.pause() } else { self.host.resume() }
    }

    /// Returns how far the wall clock is ahead, in milliseconds.
    pub(super) const fn wall_offset_ms(&self) -> i64 {
        self.wall_offset_ms
    }

    /// Sets the wall clock's offset from the correct time. The offset survives restarts.
    pub(super) fn set_wall_offset_ms(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
        if let Some(clock) = self.host.clock() {
            clock.set_wall_offset_ms(offset_ms);
        }
    }

    /// Starts a process from the disk's contents.
    pub(super) fn start(&mut self, now: SimTime, proposed: &ProposalRecord, coverage: &Coverage) {
        if let Some(id) = self.given_id() {
            self.set_id(id);
        }
        self.life = Arc::default();
        let life = Arc::clone(&self.life);
        let start = ReplicaProcess {
            id: self.id,
            config: self.cluster.config(self.seat, self.named, self.initial_members.clone()),
            running: Arc::clone(&self.cluster.running),
            feature_level_max: self.feature_level_max(),
            fronts: Arc::clone(&self.cluster.fronts),
            sending: self.cluster.sending.clone(),
            host: self.host.id(),
            // The API address belongs to the host and does not change with the replica ID.
            api: api_of(ReplicaId::try_from(self.host.id().0).unwrap_or(self.id)),
            disk: self.disk.clone(),
            met: self.met.clone(),
            proposed: proposed.clone(),
            coverage: coverage.clone(),
        };
        self.host.start(now, self.wall_offset_ms, |port, clock| start.run(port, clock, life));
    }

    /// Crashes the replica's process.
    pub(super) fn end(&mut self, how: CrashKind) -> UnsyncedWrites {
        // Cut off the disk first, so that dropped tasks cannot write.
        let remains = self.disk.process_ended(how);
        self.host.crash(how);
        self.seen = None;
        self.life = Arc::default();
        remains
    }

    pub(super) fn step(&mut self, now: SimTime, until: SimTime) {
        self.host.step(now, until);
    }

    /// Takes the reason why the replica stopped itself, if it did.
    pub(super) fn take_stopped(&mut self) -> Option<String> {
        if !self.host.is_up() {
            return None;
        }
        let mut life = self.life.lock();
        let ReplicaPhase::Stopped(reason) = &mut *life else { return None };
        let reason = std::mem::take(reason);
        *life = ReplicaPhase::Starting;
        Some(reason)
    }

    /// Returns the running replica, and fetches its handles on first use.
    pub(super) fn seen(&mut self) -> Option<&mut RunningReplica> {
        if self.seen.is_none()
            && let ReplicaPhase::Running(replica, links, leave) = &*self.life.lock()
        {
            let (replica, links, leave) = (Arc::clone(replica), links.clone(), Arc::clone(leave));
            let (mut status, mut applied) = (replica.status(), replica.cell().watch());
            status.mark_changed();
            applied.mark_changed();
            self.seen = Some(RunningReplica { replica, links, status, applied, leave });
        }
        self.seen.as_mut()
    }

    pub(super) fn leave(&self) {
        if let Some(seen) = &self.seen {
            seen.leave.notify_one();
        }
    }

    /// Returns whether the handover has finished or timed out, so that the process can be ended.
    pub(super) fn has_left(&self) -> bool {
        matches!(*self.life.lock(), ReplicaPhase::Left)
    }

    /// Returns the running replica, if its handles have already been fetched.
    pub(super) fn replica(&self) -> Option<&RunningReplica> {
        self.seen.as_ref()
    }

    pub(super) fn leads_after(&self, term: u64) -> bool {
        self.seen.as_ref().is_some_and(|seen| seen.status.borrow().leads && seen.status.borrow().term > term)
    }

    /// Returns whether the replica considers itself the leader.
    pub(super) fn leads(&self) -> bool {
        self.seen.as_ref().is_some_and(|seen| seen.status.borrow().leads)
    }
}

struct ReplicaProcess {
    id: ReplicaId,
    config: ReplicaConfig,
    running: Arc<Mutex<BTreeMap<HostId, ReplicaId>>>,
    feature_level_max: u16,
    fronts: Arc<FrontNodeConfig>,
    sending: Option<SendingWorkload>,
    host: HostId,
    api: String,
    disk: SimDisk,
    met: VerifiedNodes,
    proposed: ProposalRecord,
    coverage: Coverage,
}

impl ReplicaProcess {
    async fn run(self, port: NetEndpoint, clock: HostClock, life: Arc<Mutex<ReplicaPhase>>) {
        let end = self.serve(port, clock, &life).await;
        *life.lock() = end.unwrap_or_else(ReplicaPhase::Stopped);
    }

    async fn serve(
        self,
        port: NetEndpoint,
        clock: HostClock,
        life: &Mutex<ReplicaPhase>,
    ) -> Result<ReplicaPhase, String> {
        let (id, seat) = (self.id, self.config.id);
        let wiring = ReplicaDependencies {
            net: Some(Arc::new(SimRaftConnector::new(port.clone()))),
            blocking: self.disk.blocking(),
            clock: Arc::new(clock.clone()),
            engine: self.disk.engine(),
            archive: self.disk.archive(),
            feature_level_max: self.feature_level_max,
            ..ReplicaDependencies::default()
        };
        let replica = Replica::start_awaiting_proxies(self.config, wiring, None).await;
        let replica = replica.map_err(|error| format!("cannot start the replica: {error}"))?;
        let admit = SimRaftConnector::admit(move |host| self.running.lock().get(&host).copied());
        port.listen(&address_of(seat), replica.routes(), Arc::clone(&admit));
        if id != seat {
            port.listen(&address_of(id), replica.routes(), admit);
        }
        let webhooks = webhooks(&port).map_err(|error| format!("cannot set up webhooks: {error}"))?;
        let lnd = SimLndConnector::new(port.clone(), Arc::clone(&self.fronts.macaroons));
        let trap = self.sending.as_ref().map(|sending| sending.trap.clone());
        let wiring = NodeWiring {
            lnd: Arc::new(lnd.with_trap(self.host, trap)),
            met: self.met,
            blocking: self.disk.blocking(),
            clock: Arc::new(clock),
            webhooks,
        };
        let (config, keys) = (self.fronts.config.clone(), Arc::clone(&self.fronts.keys));
        let consensus = Arc::clone(&replica) as Arc<dyn Consensus>;
        let security = self.fronts.security.clone();
        let node = Node::start(config, security, keys, consensus, Arc::new(Readiness::default()), wiring);
        let node =
            Box::pin(node).await.map_err(|error| format!("cannot start the links and API: {error}"))?;
        let routes = self.sending.map_or_else(|| node.routes(), |sending| sending.wrap_api(node.routes()));
        port.listen(&self.api, routes, Arc::new(|_, _| ()));
        let leave = Arc::new(Notify::new());
        *life.lock() = ReplicaPhase::Running(Arc::clone(&replica), node.links(), Arc::clone(&leave));
        self.proposed.begin(&replica, &port, &self.coverage);
        let leaves = async {
            leave.notified().await;
            node.hand_over(Instant::now() + HAND_OVER_MAX).await
        };
        let end = tokio::select! {
            biased;
            reason = replica.stopped() => ReplicaPhase::Stopped(reason),
            _ = leaves => ReplicaPhase::Left,
        };
        drop(node);
        Ok(end)
    }
}

/// Sets up webhooks that may reach only the simulated receiver.
fn webhooks(port: &NetEndpoint) -> Result<webhook::WebhookConfig, String> {
    let receiver = RECEIVER.ip().to_string().parse().map_err(|error: IpRangeParseError| error.to_string())?;
    let sender =
        Sender::new(AllowedNetworks(vec![receiver]), None, Arc::new(SimWebhookConnector(port.clone())))?;
    // Limit the backoff, so that pending deliveries complete soon after the faults end.
    let rules = DeliveryPolicy { longest_pause: PAUSE_MAX, ..DeliveryPolicy::default() };
    Ok(webhook::WebhookConfig { sender: Arc::new(sender), rules })
}
