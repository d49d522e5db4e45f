//! A plain HTTP server for metrics, probes and other small pages.

use axum::Router;
use axum::http::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use metrics_exporter_prometheus::PrometheusHandle;
use mux_raft::network::{Guest, Guests};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// As Prometheus wants it named.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Probes and scrapers at the same time.
const CONNECTIONS_MAX: usize = 256;

/// Who connects and asks for nothing is closed after this.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A connection is for one page: who keeps one for the next takes a place that a probe may need.
async fn once(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Everything that was recorded.
pub fn metrics_page(metrics: &PrometheusHandle) -> Response {
    ([(CONTENT_TYPE, METRICS_TYPE)], metrics.render()).into_response()
}

/// A listener with places.
struct Visited {
    listener: TcpListener,
    guests: Guests,
}

impl Listener for Visited {
    type Io = Guest;
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Guest, Option<SocketAddr>) {
        let guest = self.guests.next(&self.listener, || false).await;
        let address = guest.address();
        (guest, address)
    }

    fn local_addr(&self) -> std::io::Result<Option<SocketAddr>> {
        self.listener.local_addr().map(Some)
    }
}

/// The running pages.
pub struct HttpServer {
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl HttpServer {
    /// Serves on a bound listener until [`HttpServer::stop`].
    ///
    /// # Errors
    /// The socket has no address.
    pub fn start(listener: TcpListener, router: Router) -> std::io::Result<Self> {
        Self::start_as(("http", CONNECTIONS_MAX), listener, router.layer(map_response(once)))
    }

    /// The same for other pages, with connections that are kept for the next request. `places`: a name for metrics, and how many
    /// connections there may be.
    ///
    /// # Errors
    /// As there.
    pub fn start_as(
        places: (&'static str, usize),
        listener: TcpListener,
        router: Router,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let guests = Guests::new(places.0, places.1, SILENCE_MAX);
        let serve = axum::serve(Visited { listener, guests }, router).with_graceful_shutdown(stopped);
        Ok(Self { address, stop, task: tokio::spawn(async move { serve.await }) })
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Takes no more requests and waits for those under way.
    pub async fn stop(self) {
        self.stop.cancel();
        // An error here only says that the listener is gone, which is the aim.
        let _ = self.task.await;
    }
}
