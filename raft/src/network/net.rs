use crate::types::ReplicaId;
use mux_raft_io::PeerChannel;
use std::fmt;
use tonic::Status;

/// The traffic class of a connection. Bulk transfers use their own connection so that they do not delay heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficClass {
    /// Everything but snapshots.
    Main,
    /// Snapshots and archive records.
    Snapshot,
}

/// The transport that a replica uses to reach its peers. Production uses TCP with mutual TLS; a simulation provides its
/// own implementation in [`ReplicaDependencies::net`](crate::replica::ReplicaDependencies::net).
pub trait PeerNetwork: fmt::Debug + Send + Sync + 'static {
    /// Returns a channel to the replica at `address`. The channel connects and reconnects on demand. The caller keeps
    /// using it until the address or [`PeerNetwork::generation`] changes.
    ///
    /// # Errors
    /// UNAVAILABLE if the address is invalid.
    fn channel(&self, target: ReplicaId, address: &str, lane: TrafficClass) -> Result<PeerChannel, Status>;

    /// Returns a counter that changes whenever existing channels must be replaced.
    fn generation(&self) -> u64 {
        0
    }
}

/// The caller's replica id, as a request extension ([`http::Request::extensions_mut`]). A replica with a custom [`PeerNetwork`]
/// trusts it instead of a certificate. A TLS listener ignores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerId(pub ReplicaId);
