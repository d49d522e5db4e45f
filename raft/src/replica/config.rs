//! The settings that a replica is started with.
//!
//! [`ReplicaConfig`] is plain data that the binary fills from its configuration. [`ReplicaDependencies`] holds the components that
//! tests and simulations replace (listener, network, clocks, partitions, disks).

use crate::archive::{DiskArchives, OpenArchive};
use crate::blocking::BlockingRunner;
use crate::clock::{Clock, SystemClock};
use crate::machine::command::COMMAND_FORMAT;
use crate::network::{Partitions, PeerNetwork};
use crate::store::{OpenEngine, SledEngine};
use crate::types::ReplicaId;
pub use mux_raft_io::TlsPaths;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A replica's identity, data directory, peers and timing.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The cluster's id, which includes a fingerprint of the cluster's seed. Replicas and stores of other clusters are
    /// rejected.
    pub cluster_id: [u8; 32],
    /// This replica's id. Ids are never reused within a cluster: a replica whose disk was wiped rejoins under a new id.
    pub id: ReplicaId,
    /// Whether the replica is configured by name and so has a permanent member slot. With an empty disk, it then
    /// rejoins automatically under a new id; see [`Replica::comes_back_as`](super::Replica::comes_back_as).
    pub comes_back: bool,
    /// The directory for the Raft log, votes and snapshots. It is created if absent, and only one process can use it at
    /// a time.
    pub data_dir: PathBuf,
    /// The address that the Raft listener binds to.
    pub listen: SocketAddr,
    /// The members that a new cluster is bootstrapped with: id → `host:port` of the Raft listener. A replica with an
    /// empty store verifies its identity with them before it votes, even if it is not in the list. If the list is
    /// empty, the replica is assumed to be new.
    pub initial_members: BTreeMap<ReplicaId, String>,
    /// The condition under which the initial members may bootstrap the cluster.
    pub founding: BootstrapPolicy,
    /// The files for mutual TLS between replicas.
    pub tls: TlsPaths,
    /// Timers and deadlines.
    pub timing: Timing,
    /// Snapshot frequency and log retention.
    pub snapshot: SnapshotConfig,
    /// Offset added to the wall clock, in milliseconds, for testing clock skew. Zero in production.
    pub wall_offset_ms: i64,
}

/// The condition under which initial members with empty stores bootstrap a cluster. They never do if a responding
/// member has written anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum BootstrapPolicy {
    /// Bootstrap when all initial members respond.
    #[default]
    WhenAllAnswer,
    /// Bootstrap when a majority responds, until the bootstrap marker expires. After that, an operator must confirm the
    /// bootstrap ([`Consensus::found`]).
    ///
    /// [`Consensus::found`]: crate::consensus::Consensus::found
    Ordered(BootstrapMarker),
}

/// A bootstrap marker: an operator's time-limited confirmation that the cluster is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootstrapMarker {
    /// A random id that identifies the marker in the log output.
    pub id: [u8; 16],
    /// The expiry time, in milliseconds since the Unix epoch.
    pub valid_until_ms: u64,
}

/// Timers and deadlines. An unresponsive leader is replaced after about `election_min`. If no majority confirms its
/// failure, the election waits for `election_max` plus a random time between `election_min` and `election_max`.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout.
    pub election_min: Duration,
    /// Maximum election timeout, which is also the duration of the leader's lease.
    pub election_max: Duration,
    /// Total deadline of a proposal or a read barrier.
    pub propose: Duration,
    /// Deadline for sending and installing a snapshot.
    pub install_snapshot: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            propose: Duration::from_secs(5),
            install_snapshot: Duration::from_secs(60),
        }
    }
}

/// Snapshot frequency and log retention.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotConfig {
    /// Number of entries after which a new snapshot is built.
    pub logs_since_last: u64,
    /// Number of entries kept in the log although a snapshot covers them. Must exceed what is written during a snapshot
    /// transfer.
    pub keep_logs: u64,
    /// Minimum number of entries purged at a time.
    pub purge_batch: u64,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        // Under load, an entry holds about a dozen payments in 4 KiB. A restart re-applies up to 5,000 entries, and up
        // to 15,000 are in memory. Snapshots are cheap because they contain only unfinished payments.
        Self { logs_since_last: 5_000, keep_logs: 10_000, purge_batch: 512 }
    }
}

/// The components that tests and simulations replace. A whole replica runs on one thread of a paused runtime if it has
/// a custom [`ReplicaDependencies::net`], inline [`ReplicaDependencies::blocking`], an in-memory engine and archive, and a clock that follows
/// tokio's.
pub struct ReplicaDependencies {
    /// An already bound listener instead of [`ReplicaConfig::listen`].
    pub listener: Option<std::net::TcpListener>,
    /// A custom transport instead of TCP with TLS. If set, the replica binds no listener and reads no certificates, and
    /// the transport must pass incoming requests to [`Replica::routes`](super::Replica::routes).
    pub net: Option<Arc<dyn PeerNetwork>>,
    /// The strategy for running blocking work.
    pub blocking: BlockingRunner,
    /// Wall clock and monotonic clock; [`ReplicaConfig::wall_offset_ms`] is added to the wall clock.
    pub clock: Arc<dyn Clock>,
    /// Simulated network partitions between replicas.
    pub partitions: Partitions,
    /// The factory for the Raft log's storage engine.
    pub engine: Arc<dyn OpenEngine>,
    /// The factory for the archive.
    pub archive: Arc<dyn OpenArchive>,
    /// The highest feature level that this replica advertises. Set it below [`COMMAND_FORMAT`] to simulate an older
    /// version.
    pub feature_level_max: u16,
}

impl Default for ReplicaDependencies {
    fn default() -> Self {
        Self {
            listener: None,
            net: None,
            blocking: BlockingRunner::on_threads(),
            clock: Arc::new(SystemClock::new()),
            partitions: Partitions::default(),
            engine: Arc::new(SledEngine::opener()),
            archive: Arc::new(DiskArchives),
            feature_level_max: COMMAND_FORMAT,
        }
    }
}

/// The reason why a replica failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is wrong: the operator must act.
    #[error("configuration: {0}")]
    Config(String),
    /// Another process uses the data directory.
    #[error("data directory {0} is in use by another process")]
    Locked(PathBuf),
    /// The data directory belongs to another cluster or replica, or must not be used again.
    #[error("data directory {path}: {reason}")]
    WrongStore {
        /// The data directory.
        path: PathBuf,
        /// The reason why the directory cannot be used.
        reason: String,
    },
    /// The data directory cannot be read or written, or its content is damaged.
    #[error("storage: {0}")]
    Storage(String),
    /// The listener could not be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The error from the operating system.
        source: std::io::Error,
    },
}
