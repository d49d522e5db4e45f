//! The errors of the proxy's start.

use muxd_front_node::LndError;
use std::io;
use std::net::SocketAddr;

/// An error that prevents the proxy from starting.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// The TLS certificate or key is unusable, or the credentials for a Core Lightning node cannot be created.
    #[error("{0}")]
    Certificate(String),
    /// A listener cannot be opened on this address.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// During a hot restart, the new process cannot reach LND, or LND rejects its macaroon.
    #[error(transparent)]
    Lnd(#[from] LndError),
    /// During a hot restart, the previous process exited or did not hand over.
    #[error("the running proxy did not hand over: {0}")]
    Predecessor(io::Error),
}
