//! Passes an application's calls to services that were built over the application's own [`Context`].
//!
//! REST, WebSocket and console calls are gRPC calls in this process, so they pass through here too.

use crate::handlers::Context;
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use mux_raft::types::ApplicationId;
use muxd_access::macaroon::{ApplicationCaller, ApplicationGate};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tower::ServiceExt as _;

/// The state of [`dispatch`].
pub(crate) struct Dispatcher {
    context: Arc<Context>,
    gate: ApplicationGate,
    build: fn(Arc<Context>) -> Router,
    /// The services of each application that has called this replica.
    services: Mutex<BTreeMap<ApplicationId, Router>>,
}

impl Dispatcher {
    pub(crate) fn new(context: Arc<Context>, build: fn(Arc<Context>) -> Router) -> Self {
        Self { gate: ApplicationGate::new(context.consensus()), context, build, services: Mutex::default() }
    }

    fn services_of(&self, id: ApplicationId) -> Router {
        let mut services = self.services.lock();
        services.entry(id).or_insert_with(|| (self.build)(self.context.for_application(id))).clone()
    }
}

/// Serves the calls of applications. Only other callers reach the cluster-wide services in `next`.
pub(crate) async fn dispatch(
    State(this): State<Arc<Dispatcher>>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(caller) = request.extensions().get::<ApplicationCaller>().copied() else {
        return next.run(request).await;
    };
    if let Err(refusal) = this.gate.admit(caller, &mut request) {
        return refusal.into_http();
    }
    let Ok(response) = this.services_of(caller.id).oneshot(request).await;
    response
}
