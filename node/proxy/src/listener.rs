//! The kinds of listener, and how one is opened.

use super::error::ProxyError;
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpSocket};

const BACKLOG: u32 = 1_024;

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
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(is_shared)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bind().map_err(|error| ProxyError::Listen(address, error))
}
