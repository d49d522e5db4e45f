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
use muxd_access::rpc::{self, IDEMPOTENCY_KEY, Rpc};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Status;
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

/// Refuses an idempotency key that would be ignored, and serves the calls of applications. Only other callers reach the cluster-wide services in `next`.
pub(crate) async fn dispatch(
    State(this): State<Arc<Dispatcher>>,
    mut request: Request,
    next: Next,
) -> Response {
    if request.headers().contains_key(IDEMPOTENCY_KEY)
        && rpc::find(request.uri().path()).is_some_and(Rpc::refuses_idempotency_key)
    {
        let why = "this call cannot honour an idempotency key, and has done nothing: omit the key, or pay with mux.v1.SendingService/Pay";
        return Status::invalid_argument(why).into_http();
    }
    let Some(caller) = request.extensions().get::<ApplicationCaller>().copied() else {
        return next.run(request).await;
    };
    if let Err(refusal) = this.gate.admit(caller, &mut request) {
        return refusal.into_http();
    }
    let Ok(response) = this.services_of(caller.id).oneshot(request).await;
    response
}
