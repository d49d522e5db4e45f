use super::conditions::KeepAlive;
use super::packet::ConnectionId;
use super::port::{ConnectionLost, NetEndpoint};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use mux_raft::network::ChannelError;
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::ConnectError;
use tonic::body::Body;
use tower::Service;

/// The timeouts of a client connection.
#[derive(Clone, Copy, Debug)]
pub struct ChannelSettings {
    /// The time limit for connecting.
    pub connect_timeout: Duration,
    /// The client's keep-alive settings.
    pub client: KeepAlive,
    /// The server's keep-alive settings.
    pub server: KeepAlive,
}

impl ChannelSettings {
    /// The settings used between replicas (raft/src/network/tls_net.rs, raft/src/replica/startup.rs).
    pub const REPLICAS: Self = Self {
        connect_timeout: Duration::from_secs(1),
        client: KeepAlive { interval: Duration::from_secs(1), timeout: Duration::from_secs(2) },
        server: KeepAlive { interval: Duration::from_secs(2), timeout: Duration::from_secs(4) },
    };
}

/// A connection for tonic's generated clients. It connects on first use and reconnects after a loss. Clones share the
/// connection.
#[derive(Clone, derive_more::Debug)]
#[debug("SimChannel {{ address: {:?}, .. }}", self.shared.address)]
pub struct SimChannel {
    shared: Arc<SimChannelInner>,
}

struct SimChannelInner {
    port: NetEndpoint,
    address: Arc<str>,
    settings: ChannelSettings,
    state: Mutex<ConnectionState>,
}

type ConnectAttempt = Shared<BoxFuture<'static, Result<ConnectionId, &'static str>>>;

enum ConnectionState {
    Idle,
    UnderWay(ConnectAttempt),
    Made(ConnectionId),
}

impl SimChannel {
    /// Creates a channel from a host to an address.
    #[must_use]
    pub fn new(port: NetEndpoint, address: &str, settings: ChannelSettings) -> Self {
        let state = Mutex::new(ConnectionState::Idle);
        Self { shared: Arc::new(SimChannelInner { port, address: address.into(), settings, state }) }
    }

    /// Returns the connection, and connects first if necessary.
    async fn connection(&self) -> Result<ConnectionId, &'static str> {
        let attempt = {
            let mut state = self.shared.state.lock();
            match &*state {
                ConnectionState::Made(id) if self.shared.port.is_connected(*id) => return Ok(*id),
                ConnectionState::UnderWay(attempt) if attempt.peek().is_none() => attempt.clone(),
                _ => {
                    let attempt = connect(Arc::clone(&self.shared)).boxed().shared();
                    *state = ConnectionState::UnderWay(attempt.clone());
                    attempt
                }
            }
        };
        let made = attempt.await;
        let mut state = self.shared.state.lock();
        if let (Ok(id), ConnectionState::UnderWay(_)) = (&made, &*state) {
            *state = ConnectionState::Made(*id);
        }
        made
    }
}

async fn connect(channel: Arc<SimChannelInner>) -> Result<ConnectionId, &'static str> {
    let settings = channel.settings;
    let (id, accepted) = channel.port.connect(&channel.address, [settings.client, settings.server]);
    match tokio::time::timeout(settings.connect_timeout, accepted).await {
        Ok(Ok(true)) => Ok(id),
        Ok(_) => Err("connection refused"),
        Err(_) => {
            channel.port.abandon(id);
            Err("connecting timed out")
        }
    }
}

impl Service<http::Request<Body>> for SimChannel {
    type Response = http::Response<Body>;
    type Error = ChannelError;
    type Future = BoxFuture<'static, Result<Self::Response, ChannelError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let unreachable = |reason: &str| {
                ChannelError::new(ConnectError(format!("{}: {reason}", this.shared.address).into()))
            };
            let connection = this.connection().await.map_err(unreachable)?;
            let called = this.shared.port.call(connection, request).await;
            called.map_err(|status| ChannelError::new(ConnectionLost(status)))
        })
    }
}
