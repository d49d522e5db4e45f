use super::admission::{AcknowledgedPositions, BootstrapState};
use super::config::{ReplicaConfig, SnapshotConfig, Timing};
use super::failure_detector::FailureDetector;
use super::group_commit::WriteQueue;
use super::leadership::LogTimeKeeper;
use super::members::{AdvertisedAddresses, LeavingReplicas};
use super::peer_status::KnownPeers;
use super::read::ReadIndexError;
use super::read_rounds::ReadBatcher;
use crate::beat::Ticker;
use crate::consensus::{ProposeError, RaftStatus, RelayHandler, StateCell, TakeoverRequests};
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::network::{LeaderContact, ParticipationGate, PeerConnections};
use crate::raft_types::TypeConfig;
use crate::snapshot::Raft;
use crate::types::{LogIndex, ReplicaId};
use openraft::RaftMetrics;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// The state that all components of a running replica share.
pub(crate) struct ReplicaCore {
    pub(crate) id: ReplicaId,
    pub(crate) timing: Timing,
    /// The tick source of all periodic tasks.
    pub(crate) beat: Ticker,
    pub(crate) initial_members: BTreeMap<ReplicaId, String>,
    pub(crate) founding: BootstrapState,
    /// This replica's member slot, which is its id in the configuration. Equals `id` unless it rejoined with an empty
    /// disk.
    pub(crate) seat: ReplicaId,
    pub(crate) data_dir: PathBuf,
    /// The new id that this replica will use after its next start.
    pub(crate) comes_back_as: OnceLock<ReplicaId>,
    /// Whether this replica is configured by name. If so, it rejoins after a removal once that name is added again.
    pub(crate) comes_back: bool,
    /// Set once the data directory is marked to be quarantined at the next start.
    pub(crate) set_aside: OnceLock<()>,
    /// For each unresponsive replica, the time at which its replacement first requested its member slot. Leader only.
    pub(crate) missed: parking_lot::Mutex<BTreeMap<ReplicaId, Instant>>,
    pub(crate) raft: Raft,
    /// The Raft log, for reading only. openraft writes it.
    pub(crate) log: LogStore,
    pub(crate) cell: Arc<StateCell>,
    pub(crate) peers: PeerConnections,
    pub(crate) heard: Arc<LeaderContact>,
    pub(crate) participation: ParticipationGate,
    pub(crate) latch: FatalErrorLatch,
    pub(crate) time: LogTimeKeeper,
    pub(crate) known_peers: KnownPeers,
    pub(crate) confirmed: AcknowledgedPositions,
    pub(crate) status: watch::Sender<RaftStatus>,
    pub(crate) proposals: Semaphore,
    pub(crate) writes: WriteQueue,
    /// This replica's batched read barrier requests to the leader.
    pub(crate) barriers: ReadBatcher<ProposeError>,
    /// The leader's batched ReadIndex checks with a quorum.
    pub(crate) read_indices: ReadBatcher<ReadIndexError>,
    pub(crate) leaving: LeavingReplicas,
    /// The unresponsive members on the leader, and the unresponsive leader on a follower; see `leadership::unresponsive`.
    pub(crate) silent: watch::Sender<BTreeSet<ReplicaId>>,
    pub(crate) addresses: AdvertisedAddresses,
    pub(crate) detector: FailureDetector,
    /// Streams that other replicas are waiting to take over; see `stream_takeover`.
    pub(crate) awaited: watch::Sender<TakeoverRequests>,
    /// The handler of calls from other replicas' client APIs; see `relay`.
    pub(crate) relay_handler: OnceLock<Weak<dyn RelayHandler>>,
    /// Number of archive records fetched from other replicas since startup.
    pub(crate) archive_fetched: Arc<AtomicU64>,
    /// The message for the operator, set once this replica learns that it was removed.
    pub(crate) removed: OnceLock<String>,
    /// Held during a membership change.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Prevents the feature level from rising while a replica joins, because the replica was checked against the
    /// current level. Held during a join and while a level increase is proposed. A proposed increase may be applied
    /// after the lock is released, so a join first waits for all earlier entries to be applied.
    pub(crate) joining: tokio::sync::Mutex<()>,
    #[cfg(feature = "mutants")]
    pub(crate) early_answer: super::early_answer::ReplyPredictor,
    handing_over: AtomicBool,
    /// See [`crate::consensus::Consensus::last_read_index`].
    pub(crate) last_read_index: AtomicU64,
}

/// A guard that blocks new proposals during a leadership transfer, until it is dropped.
pub(crate) struct LeaderTransferGuard<'core>(&'core AtomicBool);

impl Drop for LeaderTransferGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// The components that [`ReplicaCore`] is built from.
pub(crate) struct ReplicaComponents {
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) cell: Arc<StateCell>,
    pub(crate) peers: PeerConnections,
    pub(crate) participation: ParticipationGate,
    pub(crate) latch: FatalErrorLatch,
    pub(crate) time: LogTimeKeeper,
    pub(crate) feature_level_max: u16,
}

impl std::fmt::Debug for ReplicaCore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Maximum number of proposals in flight on this replica. Further proposals wait.
const PROPOSALS_MAX: usize = 8_192;

impl ReplicaCore {
    pub(crate) fn new(config: &ReplicaConfig, parts: ReplicaComponents) -> Self {
        let id = parts.peers.id();
        let (status, _) = watch::channel(RaftStatus { id, ..RaftStatus::default() });
        Self {
            id,
            timing: config.timing,
            beat: Ticker::default(),
            initial_members: config.initial_members.clone(),
            founding: BootstrapState::new(config.founding.clone()),
            seat: config.id,
            data_dir: config.data_dir.clone(),
            comes_back_as: OnceLock::new(),
            comes_back: config.comes_back,
            set_aside: OnceLock::new(),
            missed: parking_lot::Mutex::default(),
            raft: parts.raft,
            log: parts.log,
            cell: parts.cell,
            peers: parts.peers,
            heard: Arc::default(),
            participation: parts.participation,
            latch: parts.latch,
            time: parts.time,
            known_peers: KnownPeers::new(id, parts.feature_level_max),
            confirmed: AcknowledgedPositions::default(),
            status,
            proposals: Semaphore::new(PROPOSALS_MAX),
            writes: WriteQueue::new(),
            barriers: ReadBatcher::default(),
            read_indices: ReadBatcher::default(),
            leaving: LeavingReplicas::default(),
            silent: watch::Sender::default(),
            addresses: AdvertisedAddresses::default(),
            detector: FailureDetector::default(),
            awaited: watch::Sender::default(),
            relay_handler: OnceLock::new(),
            archive_fetched: Arc::default(),
            removed: OnceLock::new(),
            changing: tokio::sync::Mutex::new(()),
            joining: tokio::sync::Mutex::new(()),
            #[cfg(feature = "mutants")]
            early_answer: Default::default(),
            handing_over: AtomicBool::new(false),
            last_read_index: AtomicU64::new(0),
        }
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.with_metrics(Clone::clone)
    }

    /// Reads openraft's metrics without copying them. Keep the closure short, because it blocks openraft.
    pub(crate) fn with_metrics<T>(&self, with_metrics: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        use openraft::async_runtime::watch::WatchReceiver as _;
        with_metrics(&self.raft.metrics().borrow_watched())
    }

    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.with_metrics(|metrics| metrics.current_leader)
    }

    /// Returns the configured addresses, keyed by the id of the replica that currently holds each member slot.
    pub(crate) fn configured(&self) -> BTreeMap<ReplicaId, String> {
        let places = self.initial_members.iter();
        self.cell
            .read(|state| places.map(|(seat, address)| (state.holder_of(*seat), address.clone())).collect())
    }

    /// Returns a replica's address from the Raft membership, or else from the configuration.
    pub(crate) fn address_of(&self, id: ReplicaId) -> Option<String> {
        let member = self
            .with_metrics(|metrics| metrics.membership_config.get_node(&id).map(|node| node.addr.clone()));
        member.or_else(|| self.configured().remove(&id))
    }

    pub(crate) fn other_voters(&self) -> Vec<(ReplicaId, String)> {
        let membership = self.metrics().membership_config;
        let address = |id: &ReplicaId| membership.get_node(id).map(|node| node.addr.clone());
        membership
            .voter_ids()
            .filter(|id| *id != self.id)
            .filter_map(|id| address(&id).map(|address| (id, address)))
            .collect()
    }

    /// Returns all other members, including learners, with their addresses.
    pub(crate) fn other_members(&self) -> Vec<(ReplicaId, String)> {
        let membership = self.metrics().membership_config;
        let others = membership.nodes().filter(|(id, _)| **id != self.id);
        others.map(|(id, node)| (*id, node.addr.clone())).collect()
    }

    /// Waits until entry `index` is applied on this replica. Returns `false` if the deadline passes first.
    pub(crate) async fn applied(&self, index: LogIndex, deadline: Instant) -> bool {
        let mut applied = self.cell.watch();
        timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await.is_ok_and(|got| got.is_ok())
    }

    /// Returns once another replica is the leader, so that a call does not wait for an unresponsive leader that was
    /// replaced. A call of normal duration ends before this starts to watch.
    pub(crate) async fn replaced(&self, leader: ReplicaId) {
        tokio::time::sleep(self.timing.election_min).await;
        // This cannot fail, because `self` holds the sender.
        let _ = self.status.subscribe().wait_for(|status| status.leader.is_some_and(|id| id != leader)).await;
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.handing_over.load(Ordering::Acquire)
    }

    /// Marks the start of a leadership transfer. Returns `None` if one is already in progress.
    pub(crate) fn hand_over(&self) -> Option<LeaderTransferGuard<'_>> {
        let busy = self.handing_over.swap(true, Ordering::AcqRel);
        (!busy).then_some(LeaderTransferGuard(&self.handing_over))
    }
}

/// Builds openraft's configuration. Failover takes about `election_max` (the lease) plus an election timeout.
pub(crate) fn raft_config(timing: &Timing, snapshot: &SnapshotConfig) -> openraft::Config {
    let millis = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "mux".into(),
        // This crate sends the heartbeats itself; see `send_heartbeats`. openraft still uses the interval to check for
        // an election timeout (five times per interval) and as the deadline of a heartbeat.
        heartbeat_interval: millis(timing.election_min * 4 / 5),
        enable_heartbeat: false,
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        install_snapshot_timeout: millis(timing.install_snapshot),
        enable_pre_vote: Some(true),
        // openraft enables this by default. It is disabled so that a restarted leader must win a new election, because
        // the state machine detects the restart by the new term.
        enable_leader_restore: Some(false),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(snapshot.logs_since_last),
        max_in_snapshot_log_to_keep: snapshot.keep_logs,
        purge_batch_size: snapshot.purge_batch,
        // This threshold must exceed the number of entries between snapshots. Otherwise openraft could consider a
        // replica to be lagging right after it installed the latest snapshot.
        replication_lag_threshold: snapshot.logs_since_last.saturating_mul(2).max(1_000),
        max_payload_entries: 512,
        max_append_entries: Some(1_024),
        backoff: "50ms 100ms 200ms ...500ms".into(),
        ..openraft::Config::default()
    }
}
