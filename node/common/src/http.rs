//! A plain HTTP server for metrics, probes and other small pages.

use axum::Router;
use axum::extract::connect_info::Connected;
use axum::http::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::serve::{IncomingStream, Listener};
use metrics_exporter_prometheus::PrometheusHandle;
use mux_raft_io::{ConnectionLimiter, InboundConnection};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Maximum number of concurrent connections from probes and scrapers.
const CONNECTIONS_MAX: usize = 256;

/// Time after which a connection that sends no request is closed.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Closes the connection after the response, so that idle connections cannot exhaust the limit and block probes.
async fn close_after_response(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Renders all metrics in the Prometheus text format, followed by `more` in the same format.
pub fn metrics_page(metrics: &PrometheusHandle, more: &str) -> Response {
    ([(CONTENT_TYPE, METRICS_TYPE)], metrics.render() + more).into_response()
}

struct LimitedListener {
    listener: TcpListener,
    limiter: ConnectionLimiter,
}

impl Listener for LimitedListener {
    type Io = InboundConnection;
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (InboundConnection, Option<SocketAddr>) {
        let connection = self.limiter.next(&self.listener, || false).await;
        let address = connection.address();
        (connection, address)
    }

    fn local_addr(&self) -> std::io::Result<Option<SocketAddr>> {
        self.listener.local_addr().map(Some)
    }
}

/// The address of a request's client, for `ConnectInfo`.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub Option<SocketAddr>);

impl Connected<IncomingStream<'_, LimitedListener>> for ClientAddress {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Self {
        Self(*stream.remote_addr())
    }
}

/// A running HTTP server.
pub struct HttpServer {
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl HttpServer {
    /// Serves `router` on a bound listener until [`HttpServer::stop`] is called.
    pub fn start(listener: TcpListener, router: Router) -> std::io::Result<Self> {
        Self::start_as(("http", CONNECTIONS_MAX), listener, router.layer(map_response(close_after_response)))
    }

    /// Starts a server like [`HttpServer::start`], but keeps connections alive between requests. `limit` is a pair of
    /// the listener's name in metrics and its connection limit.
    pub fn start_as(
        limit: (&'static str, usize),
        listener: TcpListener,
        router: Router,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let limiter = ConnectionLimiter::new(limit.0, limit.1, SILENCE_MAX);
        let service = router.into_make_service_with_connect_info::<ClientAddress>();
        let serve =
            axum::serve(LimitedListener { listener, limiter }, service).with_graceful_shutdown(stopped);
        Ok(Self { address, stop, task: tokio::spawn(async move { serve.await }) })
    }

    /// Returns the listen address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting requests and waits for those in flight.
    pub async fn stop(self) {
        self.stop.cancel();
        // An error only means that the server has already stopped.
        let _ = self.task.await;
    }
}
