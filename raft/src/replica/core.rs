use super::admission::{Confirmed, FoundingState};
use super::config::{Founding, SnapshotConfig, Timing};
use super::failure_detector::FailureDetector;
use super::leadership::TimeKeeper;
use super::members::{Addresses, Leaving};
use super::peer_status::KnownPeers;
use super::read::NoReadIndex;
use super::read_rounds::Rounds;
use crate::beat::Beat;
use crate::consensus::{Awaited, ProposeError, RaftStatus, StateCell};
use crate::latch::Latch;
use crate::log::LogStore;
use crate::network::{Clearance, Heard, Peers};
use crate::raft_types::{Raft, TypeConfig};
use crate::types::{LogIndex, ReplicaId};
use openraft::RaftMetrics;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout_at};

/// What the parts of a running replica share.
pub(crate) struct Core {
    pub(crate) id: ReplicaId,
    pub(crate) timing: Timing,
    /// When everything that goes by time is looked at.
    pub(crate) beat: Beat,
    pub(crate) initial_members: BTreeMap<ReplicaId, String>,
    pub(crate) founding: FoundingState,
    /// Its place in the configurations: its id, unless it came back with an empty disk.
    pub(crate) seat: ReplicaId,
    pub(crate) data_dir: PathBuf,
    /// Who it is from its next start on.
    pub(crate) comes_back_as: OnceLock<ReplicaId>,
    /// It has a name, which others may want again after its removal.
    pub(crate) comes_back: bool,
    /// From its next start on it begins with an empty data directory.
    pub(crate) set_aside: OnceLock<()>,
    /// Replicas that do not answer this leader, whose places are asked for, and since when.
    pub(crate) missed: parking_lot::Mutex<BTreeMap<ReplicaId, Instant>>,
    pub(crate) raft: Raft,
    /// To look at; openraft writes it.
    pub(crate) log: LogStore,
    pub(crate) cell: Arc<StateCell>,
    pub(crate) peers: Peers,
    pub(crate) heard: Arc<Heard>,
    pub(crate) clearance: Clearance,
    pub(crate) latch: Latch,
    pub(crate) time: TimeKeeper,
    pub(crate) known_peers: KnownPeers,
    pub(crate) confirmed: Confirmed,
    pub(crate) status: watch::Sender<RaftStatus>,
    pub(crate) proposals: Semaphore,
    /// Questions of this replica to whoever leads.
    pub(crate) barriers: Rounds<ProposeError>,
    /// Questions to a quorum, if this replica leads.
    pub(crate) read_indices: Rounds<NoReadIndex>,
    pub(crate) leaving: Leaving,
    /// Members that answer this leader no more; see `leadership::silence`.
    pub(crate) silent: watch::Sender<BTreeSet<ReplicaId>>,
    pub(crate) addresses: Addresses,
    pub(crate) detector: FailureDetector,
    /// See `awaited`.
    pub(crate) awaited: watch::Sender<Awaited>,
    /// Records of the archive taken from other replicas since the start.
    pub(crate) archive_fetched: Arc<AtomicU64>,
    /// Why this replica is no member any more.
    pub(crate) removed: OnceLock<String>,
    /// Held while members change.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Held while the feature level must stand, since a replica that knows it joins; and while it is written that it rises. That
    /// may be applied later: whoever joins waits for what is in the log before.
    pub(crate) joining: tokio::sync::Mutex<()>,
    #[cfg(feature = "mutants")]
    pub(crate) early_answer: crate::mutant::EarlyAnswer,
    handing_over: AtomicBool,
    /// See [`crate::consensus::Consensus::last_read_index`].
    pub(crate) last_read_index: AtomicU64,
}

/// Taken while leadership is handed over: no new proposals meanwhile. Released when dropped.
pub(crate) struct HandingOver<'core>(&'core AtomicBool);

impl Drop for HandingOver<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// The parts of [`Core`] that are made before it.
pub(crate) struct CoreParts {
    pub(crate) timing: Timing,
    pub(crate) initial_members: BTreeMap<ReplicaId, String>,
    pub(crate) founding: Founding,
    pub(crate) seat: ReplicaId,
    pub(crate) comes_back: bool,
    pub(crate) data_dir: PathBuf,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) cell: Arc<StateCell>,
    pub(crate) peers: Peers,
    pub(crate) clearance: Clearance,
    pub(crate) latch: Latch,
    pub(crate) time: TimeKeeper,
    pub(crate) feature_level_max: u16,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Proposals under way at this replica; more wait for a place.
const PROPOSALS_MAX: usize = 8_192;

impl Core {
    pub(crate) fn new(parts: CoreParts) -> Self {
        let id = parts.peers.id();
        let (status, _) = watch::channel(RaftStatus { id, ..RaftStatus::default() });
        Self {
            id,
            timing: parts.timing,
            beat: Beat::default(),
            initial_members: parts.initial_members,
            founding: FoundingState::new(parts.founding),
            seat: parts.seat,
            data_dir: parts.data_dir,
            comes_back_as: OnceLock::new(),
            comes_back: parts.comes_back,
            set_aside: OnceLock::new(),
            missed: parking_lot::Mutex::default(),
            raft: parts.raft,
            log: parts.log,
            cell: parts.cell,
            peers: parts.peers,
            heard: Arc::default(),
            clearance: parts.clearance,
            latch: parts.latch,
            time: parts.time,
            known_peers: KnownPeers::new(id, parts.feature_level_max),
            confirmed: Confirmed::default(),
            status,
            proposals: Semaphore::new(PROPOSALS_MAX),
            barriers: Rounds::default(),
            read_indices: Rounds::default(),
            leaving: Leaving::default(),
            silent: watch::Sender::default(),
            addresses: Addresses::default(),
            detector: FailureDetector::default(),
            awaited: watch::Sender::default(),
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

    /// openraft's view at this moment.
    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.look(Clone::clone)
    }

    /// Looks at openraft's view without copying it. Keep it short: openraft waits meanwhile.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        use openraft::async_runtime::watch::WatchReceiver as _;
        look(&self.raft.metrics().borrow_watched())
    }

    /// Who leads, as far as known here.
    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        self.look(|metrics| metrics.current_leader)
    }

    /// Whom the configuration names, each place with who has it now.
    pub(crate) fn configured(&self) -> BTreeMap<ReplicaId, String> {
        let places = self.initial_members.iter();
        self.cell
            .read(|state| places.map(|(seat, address)| (state.holder_of(*seat), address.clone())).collect())
    }

    /// Where a replica is reached.
    pub(crate) fn address_of(&self, id: ReplicaId) -> Option<String> {
        let member =
            self.look(|metrics| metrics.membership_config.get_node(&id).map(|node| node.addr.clone()));
        member.or_else(|| self.configured().remove(&id))
    }

    /// The other voters, with their addresses.
    pub(crate) fn other_voters(&self) -> Vec<(ReplicaId, String)> {
        let membership = self.metrics().membership_config;
        let address = |id: &ReplicaId| membership.get_node(id).map(|node| node.addr.clone());
        membership
            .voter_ids()
            .filter(|id| *id != self.id)
            .filter_map(|id| address(&id).map(|address| (id, address)))
            .collect()
    }

    /// All other members, learners too, with their addresses.
    pub(crate) fn other_members(&self) -> Vec<(ReplicaId, String)> {
        let membership = self.metrics().membership_config;
        let others = membership.nodes().filter(|(id, _)| **id != self.id);
        others.map(|(id, node)| (*id, node.addr.clone())).collect()
    }

    /// Waits until an entry is applied here.
    pub(crate) async fn applied(&self, index: LogIndex, deadline: Instant) -> bool {
        let mut applied = self.cell.watch();
        timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await.is_ok_and(|got| got.is_ok())
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.handing_over.load(Ordering::Acquire)
    }

    /// `None` if it is being handed over already.
    pub(crate) fn hand_over(&self) -> Option<HandingOver<'_>> {
        let busy = self.handing_over.swap(true, Ordering::AcqRel);
        (!busy).then_some(HandingOver(&self.handing_over))
    }
}

/// openraft's settings. Failover takes about `election_max` (the lease) plus an election timeout.
pub(crate) fn raft_config(timing: &Timing, snapshot: &SnapshotConfig) -> openraft::Config {
    let millis = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "mux".into(),
        // Heartbeats are among the leader's duties, see `send_heartbeats`. What is left of this for openraft: it looks whether an
        // election is due five times in such an interval, and gives up a heartbeat that was not answered for so long.
        heartbeat_interval: millis(timing.election_min * 4 / 5),
        enable_heartbeat: false,
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        install_snapshot_timeout: millis(timing.install_snapshot),
        enable_pre_vote: Some(true),
        // On by default. A restarted leader must be elected again: its term is how the state machine knows.
        enable_leader_restore: Some(false),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(snapshot.logs_since_last),
        max_in_snapshot_log_to_keep: snapshot.keep_logs,
        purge_batch_size: snapshot.purge_batch,
        // A snapshot must bring a lagging replica nearer than the next one is away.
        replication_lag_threshold: snapshot.logs_since_last.saturating_mul(2).max(1_000),
        max_payload_entries: 512,
        max_append_entries: Some(1_024),
        backoff: "50ms 100ms 200ms ...500ms".into(),
        ..openraft::Config::default()
    }
}
