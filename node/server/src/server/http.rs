//! The plain HTTP endpoints: `/metrics`, `/livez`, `/readyz` and `/readyz/without-quorum`.
//!
//! `/livez` fails only after a fatal error. It never depends on a quorum, because a network outage would then restart
//! every replica. `/readyz` reports whether the replica should receive traffic, and `/readyz/without-quorum` whether it
//! can serve the calls that need no quorum.

use super::readiness::{CallClass, Readiness};
use axum::Router;
use axum::extract::{ConnectInfo, RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use metrics_exporter_prometheus::PrometheusHandle;
use muxd_api::handlers::alarms::AlarmGauge;
use muxd_common::http::{ClientAddress, metrics_page};
use muxd_setup::config::Metrics;
use std::sync::Arc;

/// The variable with which the chart leaves the access to the metrics to its `NetworkPolicy`.
const BEHIND_POLICY: &str = "MUXD_METRICS_BEHIND_POLICY";

#[derive(Clone)]
struct ProbeState {
    readiness: Arc<Readiness>,
    metrics: PrometheusHandle,
    alarms: Arc<AlarmGauge>,
    config: Arc<Metrics>,
}

/// Returns the router for the metrics and probe endpoints.
pub fn router(readiness: Arc<Readiness>, metrics: PrometheusHandle) -> Router {
    router_with(readiness, metrics, Arc::default(), Metrics::default())
}

pub(super) fn router_with(
    readiness: Arc<Readiness>,
    metrics: PrometheusHandle,
    alarms: Arc<AlarmGauge>,
    config: Metrics,
) -> Router {
    // HAProxy checks with OPTIONS by default.
    Router::new()
        .route("/metrics", get(own_metrics))
        .route("/livez", get(livez).options(livez))
        .route("/readyz", get(readyz).options(readyz))
        .route("/readyz/without-quorum", get(readyz_without_quorum).options(readyz_without_quorum))
        .with_state(ProbeState { readiness, metrics, alarms, config: Arc::new(config) })
}

async fn own_metrics(
    State(shared): State<ProbeState>,
    ConnectInfo(client): ConnectInfo<ClientAddress>,
) -> Response {
    let is_open = shared.config.allow.is_empty() && std::env::var_os(BEHIND_POLICY).is_some();
    if is_open || client.0.is_some_and(|address| shared.config.admits(address.ip())) {
        return metrics_page(&shared.metrics, &shared.alarms.scrape());
    }
    let why = "this address may not read the metrics: add it to metrics.allow in muxd.toml, and restart the replica\n";
    (StatusCode::FORBIDDEN, why).into_response()
}

async fn livez(State(shared): State<ProbeState>) -> Response {
    match shared.readiness.fatal() {
        None => (StatusCode::OK, "ok\n").into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

async fn readyz(State(shared): State<ProbeState>, RawQuery(query): RawQuery) -> Response {
    ready_page(&shared.readiness, CallClass::Any, query)
}

async fn readyz_without_quorum(State(shared): State<ProbeState>, RawQuery(query): RawQuery) -> Response {
    ready_page(&shared.readiness, CallClass::WithoutQuorum, query)
}

fn ready_page(readiness: &Readiness, work: CallClass, query: Option<String>) -> Response {
    let ready = readiness.is_ready_for(work);
    let verbose = query.is_some_and(|query| query.split('&').any(|one| one.starts_with("verbose")));
    let code = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let text = if ready && !verbose { "ok\n".to_owned() } else { readiness.text(work) };
    (code, text).into_response()
}
