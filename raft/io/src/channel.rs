//! A gRPC connection, independent of its transport.

use std::error::Error;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// A connection to another replica or to a front node, for tonic's generated clients. Clones
/// share it.
pub type PeerChannel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, ChannelError>;

/// The error of a call that failed before a response arrived. It wraps an error that tonic converts to a [`tonic::Status`], or
/// a [`tonic::Status`] itself. A [`tonic::ConnectError`] means that the request definitely never reached the peer. With any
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
