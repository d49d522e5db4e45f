//! A proxy that runs: its listeners and the seat behind them.

use super::config::{Lnd, ProxyConfig};
use super::pages;
use super::service::{Service, Side};
use super::succession::Line;
use metrics_exporter_prometheus::PrometheusHandle;
use mux_raft::network::{Guests, ServerTls, tls_incoming_until};
use muxd_common::tls::ApiTls;
use muxd_front_node::{EndpointConfig, LndClient, LndError, Neighbour, TlsNet};
use rustix::net::sockopt::set_socket_reuseport;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

/// A client whose host has died is noticed after this and [`PING_TIMEOUT`].
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// Clients of one listener at the same time.
const CLIENTS_MAX: usize = 1_000;

/// Longer than a living client is silent.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// For a TLS handshake and the first word after it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Who has connected when the proxy stops is let in within this time.
const LATECOMERS: Duration = Duration::from_millis(100);

/// Connections that wait to be accepted.
const BACKLOG: u32 = 1_024;

/// How often LND's certificate is looked at.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Why a proxy does not run.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// LND's certificate or key.
    #[error("lnd.tls_cert, lnd.tls_key: {0}")]
    Certificate(String),
    /// A listener.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// It was to take over from another proxy, but cannot reach LND, or LND rejects its macaroon.
    #[error(transparent)]
    Lnd(#[from] LndError),
    /// The same, and that one has gone or goes on.
    #[error("the proxy that runs does not hand over: {0}")]
    Predecessor(io::Error),
}

/// A running proxy. Dropped: ended.
pub struct Proxy {
    addresses: Vec<SocketAddr>,
    service: Service,
    http: SocketAddr,
    /// All listeners.
    ports: Arc<Vec<OwnedFd>>,
    stop: CancellationToken,
    listeners: JoinSet<()>,
}

impl Proxy {
    /// Starts listening, and takes LND's seat as soon as it can. `predecessor`: has both, and goes on if this fails.
    ///
    /// # Errors
    /// [`ProxyError`]
    pub async fn start(
        config: &ProxyConfig,
        metrics: PrometheusHandle,
        mut predecessor: Option<Line>,
    ) -> Result<Self, ProxyError> {
        let lnd = neighbour(config);
        let client = match &mut predecessor {
            Some(line) => Some(approach(&lnd, line).await?),
            None => None,
        };
        let listeners = Listeners::bind(config, client.is_some())?;
        if let Some(line) = predecessor {
            succeed(line, &listeners.ports).await.map_err(ProxyError::Predecessor)?;
        }
        Self::start_on(listeners, config, metrics, (lnd, client))
    }

    /// Serves on bound listeners. With a client, the interceptor stream is opened on its connection.
    pub(super) fn start_on(
        listeners: Listeners,
        config: &ProxyConfig,
        metrics: PrometheusHandle,
        lnd: (Neighbour, Option<LndClient>),
    ) -> Result<Self, ProxyError> {
        let Listeners { grpc, http, ports, tls, certificate } = listeners;
        let stop = CancellationToken::new();
        let service = Service::start(lnd, &config.interceptors, config.cluster.is_some(), stop.clone())
            .with_remote_unlock(config.lnd.allow_remote_unlock);
        let pages = pages::serve(http, metrics, service.standing());
        let pages = pages.map_err(|error| ProxyError::Listen(config.metrics.listen, error))?;
        let (http, stopped) = (pages.address(), stop.clone());
        // A standby can take over only when this port is free, too.
        tokio::spawn(async move {
            stopped.cancelled().await;
            pages.stop().await;
        });
        let mut listeners = JoinSet::new();
        let renewing = renew(config.lnd.clone(), tls.clone(), certificate);
        let renewed = stop.clone();
        listeners.spawn(async move {
            renewed.run_until_cancelled(renewing).await;
        });
        let mut this = Self { addresses: Vec::new(), service, http, ports, stop, listeners };
        for (side, listener) in grpc {
            this.addresses.extend(listener.local_addr());
            let routes = this.service.routes(side);
            this.serve(listener, tls.clone(), routes);
        }
        Ok(this)
    }

    /// Where it listens: for the cluster, if there is one, then for each interceptor.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Where metrics and probes are.
    #[must_use]
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    /// Whether another process of this user may listen on the same ports.
    pub(super) fn share_ports(&self, is_shared: bool) -> io::Result<()> {
        share(&self.ports, is_shared)
    }

    /// Leaves LND's seat for good, and returns when it is free.
    pub(super) async fn resign(&self) {
        self.service.resign().await;
    }

    /// Ends all streams; LND keeps what it had offered.
    pub async fn stop(mut self) {
        // Nobody shall connect where nobody listens any more.
        self.ports = Arc::default();
        self.stop.cancel();
        while self.listeners.join_next().await.is_some() {}
    }

    fn serve(&mut self, listener: TcpListener, tls: ServerTls, routes: Routes) {
        let stopped = self.stop.clone().cancelled_owned();
        let guests = Guests::new("api", CLIENTS_MAX, SILENCE_MAX);
        let incoming = tls_incoming_until(listener, tls, guests, HANDSHAKE_TIMEOUT, stopped, LATECOMERS);
        let server = Server::builder()
            .http2_keepalive_interval(Some(PING_INTERVAL))
            .http2_keepalive_timeout(Some(PING_TIMEOUT))
            .add_routes(routes);
        self.listeners.spawn(async move {
            if let Err(error) = server.serve_with_incoming(incoming).await {
                tracing::error!(%error, "a listener has ended");
            }
        });
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// A proxy's bound ports and its certificate.
pub(super) struct Listeners {
    grpc: Vec<(Side, TcpListener)>,
    http: TcpListener,
    /// Second handles to all of them.
    ports: Arc<Vec<OwnedFd>>,
    tls: ServerTls,
    certificate: ApiTls,
}

impl Listeners {
    /// Binds all ports or none. `is_shared`: as for [`listen`].
    pub(super) fn bind(config: &ProxyConfig, is_shared: bool) -> Result<Self, ProxyError> {
        let mut grpc = Vec::new();
        for (side, address) in config.listeners() {
            grpc.push((side, listen(address, is_shared)?));
        }
        let http = listen(config.metrics.listen, is_shared)?;
        let handles = grpc.iter().map(|(_, listener)| listener).chain([&http]);
        let handles: Result<Vec<_>, _> =
            handles.map(|listener| listener.as_fd().try_clone_to_owned()).collect();
        let ports = Arc::new(handles.map_err(|error| ProxyError::Listen(config.metrics.listen, error))?);
        let lnd = &config.lnd;
        let certificate = ApiTls::read(&lnd.tls_cert, &lnd.tls_key).map_err(ProxyError::Certificate)?;
        let tls =
            ServerTls::new(&certificate.cert, &certificate.key, None).map_err(ProxyError::Certificate)?;
        Ok(Self { grpc, http, ports, tls, certificate })
    }
}

/// The configured LND node.
pub(super) fn neighbour(config: &ProxyConfig) -> Neighbour {
    let lnd = &config.lnd;
    let endpoint = EndpointConfig { address: lnd.address.clone(), tls_cert: lnd.tls_cert.clone().into() };
    Neighbour::new(Arc::new(TlsNet), &endpoint, lnd.macaroon.clone())
}

/// `is_shared`: with the proxy that this one takes over from.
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

fn share(ports: &[OwnedFd], is_shared: bool) -> io::Result<()> {
    ports.iter().try_for_each(|port| Ok(set_socket_reuseport(port, is_shared)?))
}

/// Reaches LND, and asks the proxy that has its seat for the ports.
async fn approach(neighbour: &Neighbour, line: &mut Line) -> Result<LndClient, ProxyError> {
    let client = neighbour.connect_authorized().await?;
    let asked = async {
        line.say().await?;
        line.hear().await
    };
    asked.await.map_err(ProxyError::Predecessor)?;
    Ok(client)
}

/// Takes over. From when the other one has ended a third would be told that the ports are taken.
async fn succeed(mut line: Line, ports: &Arc<Vec<OwnedFd>>) -> io::Result<()> {
    line.say().await?;
    line.hear().await?;
    let ports = Arc::downgrade(ports);
    tokio::spawn(async move {
        line.ended().await;
        if let Some(Err(error)) = ports.upgrade().map(|ports| share(&ports, false)) {
            tracing::warn!(%error, "another proxy could be started on the same ports");
        }
    });
    Ok(())
}

/// LND makes a new certificate when the old one ends, and clients pin that.
async fn renew(lnd: Lnd, tls: ServerTls, mut used: ApiTls) {
    loop {
        sleep(RENEW_INTERVAL).await;
        let (cert, key) = (lnd.tls_cert.clone(), lnd.tls_key.clone());
        let Ok(Ok(found)) = tokio::task::spawn_blocking(move || ApiTls::read(&cert, &key)).await else {
            continue;
        };
        if found.cert == used.cert && found.key == used.key {
            continue;
        }
        match tls.replace(&found.cert, &found.key, None) {
            Ok(()) => tracing::info!("LND has another certificate: new connections see it"),
            Err(why) => tracing::error!(why, "LND's new certificate cannot be used: the former one stays"),
        }
        used = found;
    }
}
