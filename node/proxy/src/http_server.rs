//! The HTTP server for `/metrics`, `/livez` and `/readyz`.

use super::error::ProxyError;
use super::listener::listen;
use super::slot::InterceptorSlotStatus;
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
    slot_status: watch::Receiver<InterceptorSlotStatus>,
) -> std::io::Result<HttpServer> {
    let router = liveness()
        .route("/metrics", get(move || std::future::ready(metrics_page(&metrics, ""))))
        .route("/readyz", get(ready).options(ready))
        .with_state(slot_status);
    HttpServer::start(listener, router)
}

/// Serves `/livez` for this process, whether it is active or a standby.
pub fn serve_liveness(address: SocketAddr) -> Result<HttpServer, ProxyError> {
    // The port is shared, because the next process binds it during a reload.
    HttpServer::start(listen(address, true)?, liveness()).map_err(|error| ProxyError::Listen(address, error))
}

fn liveness<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new().route("/livez", get(|| std::future::ready("ok\n")))
}

/// Reports ready while the proxy holds the interceptor slot, even if no client is connected.
async fn ready(State(slot_status): State<watch::Receiver<InterceptorSlotStatus>>) -> (StatusCode, String) {
    let failed = |why: String| (StatusCode::SERVICE_UNAVAILABLE, format!("[-]seat failed: {why}\n"));
    match slot_status.borrow().clone() {
        InterceptorSlotStatus::Held => (StatusCode::OK, "ok\n".into()),
        InterceptorSlotStatus::HeldWithoutCluster(why) => {
            (StatusCode::OK, format!("ok, but replicas cannot use this LND: {why}\n"))
        }
        InterceptorSlotStatus::NotHeld(why) => failed(why),
        InterceptorSlotStatus::Refused(refusal) => failed(refusal.to_string()),
    }
}
