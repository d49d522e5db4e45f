//! The network between replicas: gRPC over mutual TLS.
//!
//! Every request carries the cluster id, the sender and the recipient. The receiver checks all three, including the
//! sender's certificate, before it does anything else. A replica keeps two connections open to each peer: one for
//! snapshots and one for everything else. This module sets all deadlines, because openraft sets none.
//!
//! * `net`: the transport abstraction, which a simulation can replace. `tls_net`: its implementation over TCP and TLS.
//! * `tls`: certificates, name checks, and the test that explains a failed handshake.
//! * `peers`: outbound connections.
//! * `peer_client`: openraft's client for one peer.
//! * `append_stream`: the sending side of pipelined replication. `heartbeat_stream`: heartbeats over such a stream.
//! * `identity`: checks that each replica id uses its registered data directory. `guard`: authenticates callers.
//!   `participation`: whether this replica may accept entries and vote.
//! * `transport`: the Raft gRPC service.
//! * `incoming_snapshot`: receives a snapshot into a file.
//! * `archive_fetch`: fetches the archive records that a snapshot references. `archive_source`: serves them.
//! * `partitions`: simulated network partitions, for tests.

mod append_stream;
mod archive_fetch;
mod archive_source;
mod guard;
mod heartbeat_stream;
mod identity;
mod incoming_snapshot;
mod net;
mod participation;
mod partitions;
mod peer_client;
mod peers;
mod tls;
mod tls_net;
mod transport;

pub(crate) use archive_fetch::ArchiveFetcher;
pub(crate) use archive_source::ArchiveTransferService;
pub(crate) use guard::{CallerAuth, PeerAuthorizer};
pub(crate) use identity::StoreIdRegistry;
pub use mux_raft_io::{
    ChannelError, ConnectionLimiter, InFlightCallGuard, InFlightCalls, InboundConnection,
    InboundConnectionInfo, PeerChannel, ServerTls, listen, tls_incoming, tls_incoming_until,
};
pub use net::{CallerId, PeerNetwork, TrafficClass};
pub(crate) use participation::{ParticipationGate, ParticipationLevel};
pub use partitions::Partitions;
pub(crate) use peers::PeerConnections;
pub(crate) use tls::{HANDSHAKE_TIMEOUT, HandshakeParties, TlsMaterial};
pub(crate) use tls_net::TlsNet;
pub(crate) use transport::{LeaderContact, RaftService};

/// Maximum size of a sent or received message, in bytes. The Raft log limits a batch of entries to 1 MiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;
