//! `/metrics`, `/livez`, `/readyz`.

use super::desk::Standing;
use super::run::{ProxyError, listen};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use metrics_exporter_prometheus::PrometheusHandle;
use muxd_common::http::{HttpServer, metrics_page};
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio::sync::watch;

pub(super) fn serve(
    listener: TcpListener,
    metrics: PrometheusHandle,
    standing: watch::Receiver<Standing>,
) -> std::io::Result<HttpServer> {
    let router = liveness()
        .route("/metrics", get(move || std::future::ready(metrics_page(&metrics))))
        .route("/readyz", get(ready))
        .with_state(standing);
    HttpServer::start(listener, router)
}

/// Serves `/livez` for this process, whether it is active or a standby.
pub fn serve_liveness(address: SocketAddr) -> Result<HttpServer, ProxyError> {
    // Shared, because the next process binds it during a reload.
    HttpServer::start(listen(address, true)?, liveness()).map_err(|error| ProxyError::Listen(address, error))
}

fn liveness<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new().route("/livez", get(|| std::future::ready("ok\n")))
}

/// Ready: HTLCs come here. Whoever intercepts may be away.
async fn ready(State(standing): State<watch::Receiver<Standing>>) -> (StatusCode, String) {
    match standing.borrow().clone() {
        Standing::Held => (StatusCode::OK, "ok\n".into()),
        Standing::HeldForOthers(why) => (StatusCode::OK, format!("ok, but not for the cluster: {why}\n")),
        Standing::Away(why) | Standing::Refused(why) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("[-]seat failed: {why}\n"))
        }
    }
}
