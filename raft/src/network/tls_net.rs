use super::net::{PeerNetwork, TrafficClass};
use super::tls::TlsMaterial;
use crate::types::ReplicaId;
use hyper_util::rt::TokioIo;
use mux_raft_io::connect::connect;
use mux_raft_io::{ChannelError, PeerChannel};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Endpoint;
use tower::ServiceExt as _;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Interval between HTTP/2 pings. A peer that vanishes without closing the connection is detected after this interval
/// plus [`KEEPALIVE_TIMEOUT`].
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// The production transport: TCP with mutual TLS.
#[derive(Debug)]
pub(crate) struct TlsNet {
    tls: Arc<TlsMaterial>,
}

impl TlsNet {
    pub(crate) fn new(tls: Arc<TlsMaterial>) -> Self {
        Self { tls }
    }
}

impl PeerNetwork for TlsNet {
    /// Creates a new connection on every call, so that snapshots and other traffic never share one.
    fn channel(&self, target: ReplicaId, address: &str, _lane: TrafficClass) -> Result<PeerChannel, Status> {
        let wrong = |error: tonic::transport::Error| {
            Status::unavailable(format!("replica {target} at {address:?}: {error}"))
        };
        let endpoint = Endpoint::from_shared(format!("https://{address}"))
            .map_err(wrong)?
            .tls_config(self.tls.client(target))
            .map_err(wrong)?
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let address = Arc::<str>::from(address);
        let connector = tower::service_fn(move |_| {
            let address = Arc::clone(&address);
            async move { timeout(CONNECT_TIMEOUT, connect(&address)).await?.map(TokioIo::new) }
        });
        Ok(PeerChannel::new(endpoint.connect_with_connector_lazy(connector).map_err(ChannelError::new)))
    }

    fn generation(&self) -> u64 {
        self.tls.generation()
    }
}
