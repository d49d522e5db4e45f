//! Accepts TLS connections and registers them with [`Connections`](super::conn::Connections).

use std::{sync::Arc, time::Duration};

use tokio::{
    net::{TcpListener, TcpStream},
    sync::mpsc,
};
use tokio_rustls::TlsAcceptor;

use super::{conn::FaultyTlsStream, node::NodeRuntime, tls::TlsIdentity};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, for example when file descriptors run out.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections until the server stops. While the node is down, resets them immediately.
pub(super) async fn accept(
    node: Arc<NodeRuntime>,
    tls: Arc<TlsIdentity>,
    listener: TcpListener,
    connections: mpsc::Sender<Result<FaultyTlsStream, std::io::Error>>,
) {
    loop {
        let accepted = tokio::select! {
            () = node.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((tcp, _)) if *node.listening.borrow() => {
                tokio::spawn(handshake(Arc::clone(&node), tls.acceptor(), tcp, connections.clone()));
            }
            Ok((tcp, _)) => drop(tcp.set_zero_linger()),
            Err(error) => {
                tracing::warn!(%error, "the simulated LND could not accept a TCP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn handshake(
    node: Arc<NodeRuntime>,
    acceptor: TlsAcceptor,
    tcp: TcpStream,
    connections: mpsc::Sender<Result<FaultyTlsStream, std::io::Error>>,
) {
    drop(tcp.set_nodelay(true));
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await {
        // Drop the connection if the node went down during the handshake.
        Ok(Ok(tls)) if *node.listening.borrow() => {
            drop(connections.send(Ok(node.connections.add(tls))).await);
        }
        Ok(Ok(_)) | Err(_) => {}
        Ok(Err(error)) => tracing::debug!(%error, "TLS handshake failed"),
    }
}
