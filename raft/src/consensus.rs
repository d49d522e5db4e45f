//! The consensus interface that the rest of a replica uses.
//!
//! Links and APIs propose commands, wait for read barriers, and read the *applied* state of their own replica. They
//! never see uncommitted entries. This guarantees that a decision is durable before a preimage is revealed.

pub use crate::archive::state_cell::StateCell;
pub use crate::propose_error::ProposeError;

use crate::beat::Ticker;
use crate::clock::OutsideTime;
use crate::log_chunk::LogChunk;
use crate::machine::{Command, LogPosition, Reply, RequestId};
use crate::members::{MemberChange, MemberChanged, MemberError, MemberView, Refusal, RefusalKind};
use crate::types::{LogIndex, NodePubkey, ReplicaId};
use mux_proto::mux::raft::v1::{RelayResponse, relay_request::Call};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

/// One replica's interface to consensus. Every replica accepts proposals and forwards them to the leader.
#[async_trait::async_trait]
pub trait Consensus: Send + Sync + 'static {
    /// Proposes a command and waits until it is committed **and applied on this replica**.
    ///
    /// # Errors
    /// See [`ProposeError`]. Every call returns within the configured proposal deadline.
    async fn propose(
        &self,
        command: Command,
        request_id: Option<RequestId>,
    ) -> Result<Committed, ProposeError>;

    /// Waits until this replica has applied everything that was committed when the call was made.
    ///
    /// # Errors
    /// [`ProposeError::Unavailable`] without a quorum.
    async fn read_barrier(&self) -> Result<LogIndex, ProposeError>;

    /// Passes a [`Consensus::read_barrier`] even while this replica awaits the proxies, to compare the state with them.
    async fn unconfirmed_read_barrier(&self) -> Result<LogIndex, ProposeError> {
        self.read_barrier().await
    }

    /// Returns the highest commit index that a leader has returned to a [`Consensus::read_barrier`] on this replica.
    /// While the applied index is lower, this replica is known to be behind.
    fn last_read_index(&self) -> LogIndex {
        0
    }

    /// Returns this replica's applied state.
    fn state(&self) -> &StateCell;

    /// Subscribes to this replica's view of the cluster.
    fn status(&self) -> watch::Receiver<RaftStatus>;

    /// Transfers leadership to `target` (`None`: any voter with an up-to-date log) and waits until that voter is the
    /// leader.
    ///
    /// # Errors
    /// [`ProposeError::Unavailable`] with the reason, e.g. that the target does not respond or that a different replica
    /// became the leader. Leadership may still move afterwards.
    async fn transfer_leader(&self, target: Option<ReplicaId>) -> Result<ReplicaId, ProposeError>;

    /// Lists the members as the leader sees them.
    ///
    /// # Errors
    /// [`ProposeError::Unavailable`] without a leader.
    async fn members(&self) -> Result<Vec<MemberView>, ProposeError>;

    /// Lists the members like [`Consensus::members`]. If they allow a drain of this replica, the leader counts it as leaving for
    /// some seconds, in which it must call [`Consensus::leave`]. So two drains at the same time cannot both rely on the other replica.
    async fn reserve_drain(&self) -> Result<Vec<MemberView>, ProposeError> {
        self.members().await
    }

    /// Adds, promotes or removes a replica through the leader; see [`crate::members`]. The call is safe to repeat.
    ///
    /// # Errors
    /// See [`MemberError`].
    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError>;

    /// Bootstraps the cluster after an operator has confirmed that it is new. A majority of the initial members is then
    /// enough, provided that no responding replica has ever written anything. Call this on a replica that is not part
    /// of a cluster yet.
    ///
    /// # Errors
    /// [`MemberError::Refused`] if the cluster already exists or the bootstrap is still waiting for something.
    async fn found(&self) -> Result<(), MemberError> {
        Err(Refusal::new(RefusalKind::Exists, "the cluster is already bootstrapped").into())
    }

    /// Subscribes to the set of replicas that have lost their connection to this one. A lost connection suggests, but
    /// does not prove, that the process has died. The set omits replicas that never connected.
    fn gone(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        watch::channel(BTreeSet::new()).1
    }

    /// Returns the feature level at which a member holds the cluster, if it supports a higher one.
    fn level_hold_of(&self, _member: ReplicaId) -> Option<u16> {
        None
    }

    /// Records whether this replica can reach a front node and could take over its interceptor stream. The other
    /// replicas learn of the change within seconds.
    fn reaches(&self, _node: NodePubkey, _reached: bool) {}

    /// Records whether a front node runs a supported release, for which the feature level may wait.
    fn note_supported(&self, _node: NodePubkey, _is_supported: bool) {}

    /// Records what the front nodes' clocks show at this moment. A cluster with front nodes steps its log time only as
    /// far as the leader's report allows. A program that never calls this relies on the replicas' clocks alone.
    fn report_outside_time(&self, _time: OutsideTime) {}

    /// Notifies the replica that holds a front node's stream that this replica is waiting to take it over. Delivery is
    /// best effort.
    async fn await_stream(&self, _holder: ReplicaId, _node: NodePubkey) {}

    /// Subscribes to the requests of other replicas to take over interceptor streams; see [`Consensus::await_stream`].
    fn awaited(&self) -> watch::Receiver<TakeoverRequests> {
        watch::channel(TakeoverRequests::default()).1
    }

    /// Passes a call to the [`RelayHandler`] of another replica. The caller must limit the time that it waits.
    ///
    /// # Errors
    /// The replica is unreachable, or its handler fails.
    async fn relay(&self, target: ReplicaId, _call: Call) -> Result<RelayResponse, Status> {
        Err(Status::not_found(format!("there is no replica {target}")))
    }

    /// Makes a TLS handshake with another member, and returns why it fails if a certificate or a clock is the cause.
    /// Takes at most half a second.
    async fn test_handshake(&self, _target: ReplicaId) -> Option<HandshakeFailure> {
        None
    }

    /// Sets the handler of the calls that other replicas relay. Only the first handler is kept.
    fn set_relay_handler(&self, _handler: Weak<dyn RelayHandler>) {}

    /// Returns the tick source of this replica's periodic tasks. A task that shares it causes no additional wake-ups.
    fn beat(&self) -> Ticker {
        Ticker::default()
    }

    /// Returns advice for the operator if this replica's files were deleted or replaced. The replica has then left the
    /// cluster, but its applied state stays readable, because it may be the last copy.
    fn lost_files(&self) -> Option<String> {
        None
    }

    /// Returns whether this replica's disk has not completed a sync of the Raft log for two seconds.
    fn is_log_stalled(&self) -> bool {
        false
    }

    /// Returns the next applied entries from `first` on, or from the oldest that is not purged, for a proxy's copy of the
    /// Raft log. Returns `None` if there are none.
    fn applied_entries(&self, _first: LogIndex) -> Option<LogChunk> {
        None
    }

    /// Makes this replica act as if it had no quorum, for this reason, or ends that. It keeps replicating.
    fn set_suspension(&self, _reason: Option<String>) {}

    /// Returns why the cluster is suspended, or else the reason of [`Consensus::set_suspension`].
    fn suspension(&self) -> Option<String> {
        None
    }

    /// Announces that this replica is about to shut down. The replica keeps notifying the leader from now on, so that
    /// its links and leadership move to other replicas.
    fn leave(&self);
}

/// Handles the calls that another replica makes on behalf of an API client.
#[async_trait::async_trait]
pub trait RelayHandler: Send + Sync + 'static {
    /// Handles one call from the replica `source`, which has authorized the client.
    ///
    /// # Errors
    /// The call is invalid or cannot be carried out.
    async fn handle(&self, source: ReplicaId, call: Call) -> Result<RelayResponse, Status>;
}

/// The reason why two replicas refuse each other's certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HandshakeFailure {
    /// The named replica's certificate has expired.
    Expired(ReplicaId),
    /// The named replica's certificate is dated in the future.
    NotValidYet(ReplicaId),
    /// The named replica refuses the dates of a valid certificate.
    WrongClock(ReplicaId),
    /// The certificates are from different CAs.
    OtherCa,
}

/// For each front node, the replica that is waiting to take over its stream and the time of that replica's last
/// request.
pub type TakeoverRequests = BTreeMap<NodePubkey, (ReplicaId, Instant)>;

/// The result of a command that was committed to the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The position of the entry in the Raft log.
    pub at: LogPosition,
    /// The state machine's reply.
    pub reply: Reply,
}

/// A replica's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// This replica's id.
    pub id: ReplicaId,
    /// Current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<ReplicaId>,
    /// Whether this replica is the leader and a quorum has acknowledged it recently.
    pub leads: bool,
    /// Whether this replica is in contact with a quorum. For a leader, a quorum must have acknowledged it recently. A
    /// follower must have heard from the leader within the election timeout.
    pub quorum: bool,
    /// Index of the last entry in the local Raft log.
    pub last_log_index: LogIndex,
    /// Highest index that this replica knows to be committed.
    pub committed: LogIndex,
    /// Highest index applied on this replica.
    pub applied: LogIndex,
    /// Index of the last entry in the latest local snapshot.
    pub snapshot: LogIndex,
    /// Index of the last entry deleted from the local Raft log. The snapshot covers all entries up to it.
    pub purged: LogIndex,
    /// The cluster members, by id.
    pub members: BTreeMap<ReplicaId, Member>,
    /// The highest index that each follower has acknowledged. Set only on the leader.
    pub matched: BTreeMap<ReplicaId, LogIndex>,
    /// The cluster's feature level in this replica's applied state.
    pub feature_level: u16,
    /// Members that this replica knows are about to shut down.
    pub leaving: BTreeSet<ReplicaId>,
    /// Members that have stopped responding, although there is no sign that their process exited. Set only on the
    /// leader.
    pub silent: BTreeSet<ReplicaId>,
    /// The latest error of each member that rejects this replica's requests.
    pub refusals: BTreeMap<ReplicaId, String>,
    /// The reason why this replica has not joined the cluster yet, has lost its files or is suspended, with advice for the operator.
    pub waits: Option<String>,
    /// Advice for the operator, set if this replica was removed from the cluster.
    pub removed: Option<String>,
    /// Why this replica stopped, if it did.
    pub fatal: Option<String>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// `host:port` of its Raft listener.
    pub address: String,
    /// Whether the member is a voter (`false`: a learner).
    pub voter: bool,
    /// The software version that the member last reported to this replica.
    pub program: Option<SoftwareVersion>,
    /// The front nodes that the member last reported it can reach. `None` if it has not reported yet or its version is
    /// too old. A member that reports this also supports [`Consensus::await_stream`].
    pub reached: Option<BTreeSet<NodePubkey>>,
}

impl Member {
    /// Returns whether the member can reach a front node, or `None` if that is unknown.
    #[must_use]
    pub fn reaches(&self, node: &NodePubkey) -> Option<bool> {
        self.reached.as_ref().map(|reached| reached.contains(node))
    }
}

/// The software version that a replica runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SoftwareVersion {
    /// The `muxd` version.
    pub version: String,
    /// The highest feature level that the replica supports.
    pub feature_level_max: u16,
}

impl std::fmt::Display for SoftwareVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "muxd {}", self.version)
    }
}
