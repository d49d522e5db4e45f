//! The kinds of listener, and how one is opened.

use super::error::ProxyError;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// The clients that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// The cluster's replicas.
    Cluster,
    /// The interceptor at this index in the configuration.
    Interceptor(usize),
}

/// Binds a listener. `is_shared` sets `SO_REUSEPORT`, so that two processes can share the port during a hot restart.
pub(super) fn listen(address: SocketAddr, is_shared: bool) -> Result<TcpListener, ProxyError> {
    let listener = mux_raft_io::listen(address, is_shared).and_then(TcpListener::from_std);
    listener.map_err(|error| ProxyError::Listen(address, error))
}
