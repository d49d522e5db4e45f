use super::admission::{AcknowledgedPositions, BootstrapState};
use super::config::{BootstrapPolicy, SnapshotConfig, Timing};
use super::disk_space::DiskMonitor;
use super::failure_detector::FailureDetector;
use super::leadership::{Failover, LeaderTransfer, LogTimeKeeper};
use super::members::{LeavingReplicas, Membership};
use super::peer_status::KnownPeers;
use super::propose::Proposer;
use super::read_rounds::LinearizableReader;
use crate::beat::Ticker;
use crate::consensus::{ProposeError, RaftStatus, RelayHandler, StateCell, TakeoverRequests};
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::machine::State;
use crate::network::{
    LeaderContact, MESSAGE_BYTES_MAX, ParticipationGate, PeerChannel, PeerConnections, TrafficClass,
};
use crate::raft_types::TypeConfig;
use crate::snapshot::Raft;
use crate::suspension::AWAITS_PROXIES;
use crate::types::{LogIndex, ReplicaId};
use mux_proto::mux::raft::v1::leader_gateway_client::LeaderGatewayClient;
use openraft::RaftMetrics;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

pub(super) type GatewayClient = LeaderGatewayClient<PeerChannel>;

/// The topics of a running replica. A topic owns its state and can reach only what its constructor is given.
#[derive(derive_more::Debug)]
#[debug("Core {{ id: {:?}, .. }}", self.local.id)]
pub(crate) struct ReplicaCore {
    pub(crate) local: Arc<LocalReplica>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) reader: Arc<LinearizableReader>,
    pub(crate) transfer: Arc<LeaderTransfer>,
    pub(crate) failover: Arc<Failover>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) leaving: Arc<LeavingReplicas>,
    pub(crate) detector: Arc<FailureDetector>,
    pub(crate) founding: BootstrapState,
    pub(crate) confirmed: AcknowledgedPositions,
    /// Streams that other replicas are waiting to take over; see `stream_takeover`.
    pub(crate) awaited: watch::Sender<TakeoverRequests>,
    /// The handler of calls from other replicas' client APIs; see `relay`.
    pub(crate) relay_handler: OnceLock<Weak<dyn RelayHandler>>,
    /// Number of archive records fetched from other replicas since startup.
    pub(crate) archive_fetched: Arc<AtomicU64>,
    pub(crate) disk: DiskMonitor,
}

impl ReplicaCore {
    pub(crate) fn new(local: Arc<LocalReplica>, founding: BootstrapPolicy) -> Self {
        let (leaving, detector): (Arc<LeavingReplicas>, Arc<FailureDetector>) = Default::default();
        let transfer = Arc::new(LeaderTransfer::new(local.clone(), leaving.clone()));
        let proposer = Arc::new(Proposer::new(local.clone(), transfer.clone()));
        let membership = Membership::new(
            local.clone(),
            proposer.clone(),
            transfer.clone(),
            leaving.clone(),
            detector.clone(),
        );
        Self {
            reader: Arc::new(LinearizableReader::new(local.clone())),
            failover: Arc::new(Failover::new(local.clone(), detector.clone())),
            membership: Arc::new(membership),
            local,
            proposer,
            transfer,
            leaving,
            detector,
            founding: BootstrapState::new(founding),
            confirmed: AcknowledgedPositions::default(),
            awaited: watch::Sender::default(),
            relay_handler: OnceLock::new(),
            archive_fetched: Arc::default(),
            disk: DiskMonitor::default(),
        }
    }
}

/// What all topics share: this replica's identity, Raft instance, applied state and connections.
pub(crate) struct LocalReplica {
    pub(crate) id: ReplicaId,
    pub(crate) timing: Timing,
    /// The tick source of all periodic tasks.
    pub(crate) beat: Ticker,
    pub(crate) initial_members: BTreeMap<ReplicaId, String>,
    /// This replica's member slot, which is its id in the configuration. Equals `id` unless it rejoined with an empty
    /// disk.
    pub(crate) seat: ReplicaId,
    pub(crate) data_dir: PathBuf,
    /// Whether this replica is configured by name. If so, it rejoins after a removal once that name is added again.
    pub(crate) comes_back: bool,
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
    /// Whether each front node that has answered this replica runs a supported release. `None` in a program without links.
    pub(crate) supported_nodes:
        Option<parking_lot::Mutex<std::collections::BTreeMap<crate::types::NodePubkey, bool>>>,
    pub(crate) status: watch::Sender<RaftStatus>,
    /// The message for the operator, set once this replica learns that it was removed.
    pub(crate) removed: OnceLock<String>,
    /// Why this replica acts as if it had no quorum for the time being. A lasting cause is in `cell`.
    pub(crate) suspension: parking_lot::Mutex<Option<String>>,
}

impl LocalReplica {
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

    pub(crate) fn suspension_reason(&self) -> Option<String> {
        self.cell.suspension().mark().map(|mark| mark.reason).or_else(|| self.suspension.lock().clone())
    }

    /// Returns whether the cluster may change its state without a request.
    pub(crate) fn may_act(&self) -> bool {
        !self.cell.suspension().awaits_proxies() && self.suspension.lock().is_none()
    }

    /// Returns the error for a call that no leader handled. Without a quorum, `last_failure` is only a symptom.
    pub(crate) fn leader_unavailable(&self, last_failure: String) -> ProposeError {
        if let Some(reason) = self.suspension_reason() {
            return ProposeError::Unavailable(reason);
        }
        if self.status.borrow().quorum || last_failure == AWAITS_PROXIES {
            return ProposeError::Unavailable(last_failure);
        }
        ProposeError::Unavailable(
            "no quorum: this replica cannot reach a majority of the replicas; use another replica, or start those that are down"
                .into(),
        )
    }

    /// Returns the configured addresses, keyed by the id of the replica that currently holds each member slot.
    pub(crate) fn configured(&self) -> BTreeMap<ReplicaId, String> {
        let places = self.initial_members.iter();
        self.cell.read(|state| {
            places.map(|(seat, address)| (state.cluster.members.holder_of(*seat), address.clone())).collect()
        })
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

    pub(crate) fn gateway_of(&self, peer: ReplicaId) -> Result<GatewayClient, Status> {
        let address = self
            .address_of(peer)
            .ok_or_else(|| Status::unavailable(format!("replica {peer} is not a member")))?;
        self.gateway_at(peer, &address)
    }

    pub(crate) fn gateway_at(&self, peer: ReplicaId, address: &str) -> Result<GatewayClient, Status> {
        self.peers.check_link(peer)?;
        let channel = self.peers.channel(peer, address, TrafficClass::Main)?;
        Ok(LeaderGatewayClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(crate) fn feature_level(&self) -> u16 {
        self.cell.read(State::feature_level)
    }

    pub(crate) fn is_member(&self, id: ReplicaId) -> bool {
        self.with_metrics(|metrics| metrics.membership_config.get_node(&id).is_some())
    }

    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        self.with_metrics(|metrics| metrics.membership_config.voter_ids().any(|voter| voter == id))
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
}

/// Builds openraft's configuration. Failover takes about `election_max` (the lease) plus an election timeout.
pub(crate) fn raft_config(timing: &Timing, snapshot: &SnapshotConfig) -> openraft::Config {
    let millis = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "mux".into(),
        // This crate sends the heartbeats itself; see `send_heartbeats`. openraft still uses the interval as the
        // deadline of a heartbeat.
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
        max_payload_entries: 512,
        max_append_entries: Some(1_024),
        // Short, so that a recovered peer gets entries within one or two heartbeats.
        backoff: Some("50ms ...100ms".into()),
        ..openraft::Config::default()
    }
}
