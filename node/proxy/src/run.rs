//! A running proxy: its listeners and the service behind them.

use super::closing::until_closing;
use super::config::{LndConfig, ProxyConfig};
use super::error::ProxyError;
use super::fence::Fence;
use super::firewall::FirewallSetup;
use super::handover_channel::HandoverChannel;
use super::held_calls::HOLD_MAX;
use super::http_server;
use super::journal::Journals;
use super::lingering::{LINGER_MAX, Lingering};
use super::listener::{ListenerKind, listen};
use super::listener_tls::ListenerTls;
use super::service::Service;
use super::slot::InterceptorSlotHandle;
use axum::middleware::map_response;
use metrics_exporter_prometheus::PrometheusHandle;
use mux_raft_io::{ConnectionLimiter, ServerTls, tls_incoming_until};
use muxd_cln::backend::ClnNet;
use muxd_common::task;
use muxd_front_node::{EndpointConfig, LndClient, LocalLnd};
use rustix::net::sockopt::set_socket_reuseport;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

/// The interval between HTTP/2 pings. A client whose host has died is detected after this plus [`PING_TIMEOUT`].
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of concurrent connections on one listener.
const CLIENTS_MAX: usize = 1_000;

/// The idle timeout of a connection. A live client is never silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The timeout for the TLS handshake and the first bytes after it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long listeners keep accepting at shutdown, so that connections waiting in the TCP backlog are served.
const ACCEPT_GRACE: Duration = Duration::from_millis(100);

/// How long a stop waits for the replicas' payments. It is short, because no process may be serving meanwhile.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// How long a stop waits for clients to close their connections. After a handover, they first get [`LINGER_MAX`].
const DISCONNECT_WAIT: Duration = Duration::from_millis(500);

/// A running proxy. Dropping it stops the proxy.
pub struct Proxy {
    addresses: Vec<SocketAddr>,
    service: Service,
    http: SocketAddr,
    /// The file descriptors of all listeners.
    ports: Arc<Vec<OwnedFd>>,
    stop: CancellationToken,
    /// Cancelled shortly after `stop`, to end the remaining response streams.
    closing: CancellationToken,
    listeners: JoinSet<()>,
}

impl Proxy {
    /// Starts listening, and takes LND's interceptor slot as soon as possible.
    ///
    /// In a hot restart, `predecessor` is the socket to the old process, which has the ports and the interceptor slot.
    /// That process keeps running if this call fails.
    pub async fn start(
        config: &ProxyConfig,
        metrics: PrometheusHandle,
        mut predecessor: Option<HandoverChannel>,
    ) -> Result<Self, ProxyError> {
        let lnd = local_lnd(config)?;
        let client = match &mut predecessor {
            Some(handover) => Some(prepare_takeover(&lnd, handover).await?),
            None => None,
        };
        let listeners = BoundListeners::bind(config, client.is_some())?;
        if let Some(handover) = predecessor {
            take_over(handover, &listeners.ports).await.map_err(ProxyError::Predecessor)?;
        }
        Self::start_on(listeners, config, metrics, (lnd, client))
    }

    /// Starts serving on listeners that are already bound. If a connection to LND is given, the interceptor stream is
    /// opened on it.
    pub(super) fn start_on(
        listeners: BoundListeners,
        config: &ProxyConfig,
        metrics: PrometheusHandle,
        lnd: (LocalLnd, Option<LndClient>),
    ) -> Result<Self, ProxyError> {
        let BoundListeners { grpc, http, ports, tls } = listeners;
        let stop = CancellationToken::new();
        let has_cluster = config.cluster.is_some();
        let firewall = FirewallSetup::load(&config.lnd.firewall, has_cluster);
        let journals = config.lnd.journal.as_ref().map(|journal| Journals::in_directory(journal, &stop));
        let stored = (journals, Fence::in_directory(config.fence_dir(), config.lnd.journal.is_some()));
        let dialer = lnd.0.clone();
        let service = Service::start(lnd, &config.interceptors, has_cluster, firewall, stored, stop.clone())
            .with_remote_unlock(config.lnd.allow_remote_unlock)
            .with_onion_messages(&config.lnd, dialer, &stop)
            .with_sending(config.lnd.sending.clone());
        let pages = http_server::serve(http, metrics, service.slot_status());
        let pages = pages.map_err(|error| ProxyError::Listen(config.metrics.listen, error))?;
        let (http, stopped) = (pages.address(), stop.clone());
        // Release the HTTP port as soon as the proxy stops, because a standby must bind it to take over.
        task::spawn(async move {
            stopped.cancelled().await;
            pages.stop().await;
        });
        let listeners = JoinSet::new();
        let mut this = Self {
            addresses: Vec::new(),
            service,
            http,
            ports,
            stop,
            closing: CancellationToken::new(),
            listeners,
        };
        for (side, listener, tls) in grpc {
            this.addresses.extend(listener.local_addr());
            let routes =
                side.map_or_else(|| this.service.firewall_routes(), |side| this.service.routes(side));
            this.serve(listener, tls, routes);
        }
        let (reloading, stop) = (tls.reload(config.lnd.clone()), this.stop.clone());
        this.listeners.spawn(async move {
            stop.run_until_cancelled(reloading).await;
        });
        Ok(this)
    }

    /// Returns the gRPC listen addresses: first the cluster's, if any, then each interceptor's, then the firewall's.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Tells the replicas why the configuration file on disk is invalid. An empty text means that it is valid.
    pub fn set_config_error(&self, error: &str) {
        self.slot().health.set_config_error(error);
    }

    /// Returns the listen address for metrics and probes.
    #[must_use]
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    pub(super) fn slot(&self) -> InterceptorSlotHandle {
        self.service.slot.clone()
    }

    /// Sets whether another process of the same user may listen on the same ports (`SO_REUSEPORT`).
    pub(super) fn share_ports(&self, is_shared: bool) -> io::Result<()> {
        share(&self.ports, is_shared)
    }

    /// Releases LND's interceptor slot permanently, and returns once it is free.
    pub(super) async fn resign(&self) {
        self.service.resign().await;
    }

    /// Closes all streams. LND keeps holding the HTLCs that it has delivered.
    pub async fn stop(mut self) {
        self.stop_within(DISCONNECT_WAIT, STOP_WAIT).await;
    }

    /// Stops like [`Self::stop`], but waits for all of the replicas' payments, because another process now serves.
    pub async fn stop_after_handover(mut self) {
        self.stop_within(LINGER_MAX, HOLD_MAX).await;
        // The last call may have ended with a refusal, which only its response can prove.
        self.wait_for_clients(DISCONNECT_WAIT).await;
    }

    async fn stop_within(&mut self, disconnect_wait: Duration, payment_wait: Duration) {
        self.service.close_cap();
        self.service.close_journal().await;
        // Close the duplicate descriptors, so that no client can connect to a port that is no longer served.
        self.ports = Arc::default();
        self.stop.cancel();
        sleep(ACCEPT_GRACE).await;
        self.closing.cancel();
        self.wait_for_clients(disconnect_wait).await;
        let left = self.service.held_calls.wait(payment_wait).await;
        if left > 0 {
            tracing::warn!(
                payments = left,
                "stopping during outgoing payments, so LND sends no more HTLCs for them"
            );
        }
    }

    async fn wait_for_clients(&mut self, within: Duration) {
        let _ = timeout(within, async { while self.listeners.join_next().await.is_some() {} }).await;
    }

    fn serve(&mut self, listener: TcpListener, tls: ServerTls, routes: Routes) {
        let stopped = self.stop.clone().cancelled_owned();
        let limiter = ConnectionLimiter::new("api", CLIENTS_MAX, SILENCE_MAX);
        let incoming = tls_incoming_until(listener, tls, limiter, HANDSHAKE_TIMEOUT, stopped, ACCEPT_GRACE);
        let incoming = incoming.map(|connection| connection.map(Lingering::new));
        let closing = self.closing.clone();
        let routes = routes.into_axum_router().layer(map_response(move |response| {
            std::future::ready(until_closing(response, closing.clone()))
        }));
        let server = Server::builder()
            .http2_keepalive_interval(Some(PING_INTERVAL))
            .http2_keepalive_timeout(Some(PING_TIMEOUT))
            .add_routes(routes.into());
        self.listeners.spawn(async move {
            // With a signal, the server sends GOAWAY when `incoming` ends, so new calls go to the next process.
            if let Err(error) = server.serve_with_incoming_shutdown(incoming, std::future::pending()).await {
                tracing::error!(%error, "a gRPC listener failed");
            }
        });
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop.cancel();
        self.closing.cancel();
    }
}

/// A proxy's bound ports and its certificate.
pub(super) struct BoundListeners {
    grpc: Vec<(Option<ListenerKind>, TcpListener, ServerTls)>,
    http: TcpListener,
    /// Duplicate file descriptors of all listeners.
    ports: Arc<Vec<OwnedFd>>,
    tls: ListenerTls,
}

impl BoundListeners {
    /// Binds all ports or none. `is_shared` sets `SO_REUSEPORT`, for a hot restart.
    pub(super) fn bind(config: &ProxyConfig, is_shared: bool) -> Result<Self, ProxyError> {
        let mut grpc = Vec::new();
        for (side, address) in config.listeners() {
            grpc.push((side, address, listen(address, is_shared)?));
        }
        let http = listen(config.metrics.listen, is_shared)?;
        let handles = grpc.iter().map(|(.., listener)| listener).chain([&http]);
        let handles: Result<Vec<_>, _> =
            handles.map(|listener| listener.as_fd().try_clone_to_owned()).collect();
        let ports = Arc::new(handles.map_err(|error| ProxyError::Listen(config.metrics.listen, error))?);
        let tls = ListenerTls::load(&config.lnd).map_err(|why| {
            let keys =
                if config.lnd.cln.is_some() { "cln.credentials_dir" } else { "lnd.tls_cert and lnd.tls_key" };
            ProxyError::Certificate(format!("cannot use the TLS certificate and key in {keys}: {why:#}"))
        })?;
        let grpc = grpc.into_iter().map(|(side, address, listener)| (side, listener, tls.of(side, address)));
        Ok(Self { grpc: grpc.collect(), http, ports, tls })
    }
}

/// Returns the dialer for the proxy's node. For Core Lightning, it first creates the credentials if there are none.
pub(super) fn local_lnd(config: &ProxyConfig) -> Result<LocalLnd, ProxyError> {
    let LndConfig { address, tls_cert, macaroon, cln, .. } = &config.lnd;
    let Some(cln) = cln else { return Ok(config.dialer(address.clone())) };
    let expected = cln.macaroon().map_err(|error| ProxyError::Certificate(format!("{error:#}")))?;
    let net = ClnNet::at(cln.socket.clone(), expected);
    let endpoint = EndpointConfig { address: address.clone(), tls_cert: tls_cert.clone().into() };
    Ok(LocalLnd::new(Arc::new(net), &endpoint, macaroon.clone()))
}

fn share(ports: &[OwnedFd], is_shared: bool) -> io::Result<()> {
    ports.iter().try_for_each(|port| Ok(set_socket_reuseport(port, is_shared)?))
}

/// Connects to LND, and then asks the running proxy to share its ports.
async fn prepare_takeover(
    local_lnd: &LocalLnd,
    handover: &mut HandoverChannel,
) -> Result<LndClient, ProxyError> {
    let client = local_lnd.connect_authorized().await?;
    let exchange = async {
        handover.send_step().await?;
        handover.await_step().await
    };
    exchange.await.map_err(ProxyError::Predecessor)?;
    Ok(client)
}

/// Takes over from the running proxy. Once that process has exited, the ports stop being shared, so a third proxy
/// cannot bind them.
async fn take_over(mut handover: HandoverChannel, ports: &Arc<Vec<OwnedFd>>) -> io::Result<()> {
    handover.send_step().await?;
    handover.await_step().await?;
    let ports = Arc::downgrade(ports);
    task::spawn(async move {
        handover.ended().await;
        if let Some(Err(error)) = ports.upgrade().map(|ports| share(&ports, false)) {
            tracing::warn!(%error, "cannot stop sharing the listen ports, so another proxy could bind them too");
        }
    });
    Ok(())
}
