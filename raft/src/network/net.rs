use crate::types::ReplicaId;
use std::error::Error;
use std::fmt;
use tonic::Status;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// A connection to another replica (or, outside of this crate, to an LND), for tonic's generated clients. Clones
/// share it.
pub type PeerChannel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, ChannelError>;

/// The error of a call that failed before a response arrived. It wraps an error that tonic converts to a [`Status`], or
/// a [`Status`] itself. A [`tonic::ConnectError`] means that the request definitely never reached the peer. With any
/// other error, the caller cannot know.
#[derive(Debug)]
pub struct ChannelError(Box<dyn Error + Send + Sync>);

impl ChannelError {
    /// Wraps the cause of the failure.
    pub fn new(reason: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(reason.into())
    }
}

// `ChannelError` does not implement `Error`, so that tonic sees the cause rather than a wrapper. A bare box would not
// work: the compiler cannot prove that futures which use it are `Send`.
impl From<ChannelError> for Box<dyn Error + Send + Sync> {
    fn from(error: ChannelError) -> Self {
        error.0
    }
}

/// The traffic class of a connection. Bulk transfers use their own connection so that they do not delay heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficClass {
    /// Everything but snapshots.
    Main,
    /// Snapshots and archive records.
    Snapshot,
}

/// The transport that a replica uses to reach its peers. Production uses TCP with mutual TLS; a simulation provides its
/// own implementation in [`ReplicaDependencies::net`](crate::replica::Wiring::net).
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
