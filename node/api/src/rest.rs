//! An LND-compatible REST gateway for the gRPC services in the same process. It also serves the JSON routes of `mux.v1`
//! and the files of the console.
//!
//! The gateway responds like LND's (grpc-gateway v2 with LND's options): LND's paths, proto3 JSON with the original
//! field names, streams as lines of `{"result": …}`, and errors as `{"code": …, "message": …, "details": []}`. There
//! are three deliberate differences: a stream sends its headers after one second even without a message, the body is
//! read only after the call is authorized, and requests are limited. A URL may have 16 KiB and 100 parameters. A body
//! may have 1 MiB and 128 nesting levels, and must arrive within 30 seconds.
//!
//! LND needs a separate REST port because its gateway is a client of its gRPC port. Here the API port serves both
//! protocols, so there is one address, one certificate and one connection limit. An HTTP/2 request with gRPC's content
//! type is gRPC. Every other request is REST, over HTTP/1.1 ([`connection`]) or HTTP/2.
//!
//! * `table`, `unserved`, `request`: map an HTTP request to an RPC.
//! * `call`: calls the gRPC service.
//! * `lines`, `list`: write streams and large lists. `muxd_common::rest` parses requests, and writes other responses and errors.
//! * `leftover`: drains an unread request body.
//! * `websocket`, `cors`: support browsers.
//! * `openapi`: generates the document that is served at [`OPENAPI`].

mod call;
pub mod connection;
mod cors;
mod leftover;
mod lines;
mod list;
mod openapi;
mod request;
mod table;
#[cfg(test)]
mod tests;
mod unserved;
mod websocket;

pub use cors::Origins;

use axum::Router;
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use axum::http::request::Parts;
use axum::http::{Method, Request, Response};
use bytes::Bytes;
use http::uri::PathAndQuery;
use json::{HtmlEscaping, MessageDescriptors};
use muxd_access::rpc::{self, Rpc};
use muxd_common::rest::{fields, json, read, refusal, url};
use muxd_console::files;
use prost_reflect::MethodDescriptor;
use refusal::RestError;
use request::RequestedRpc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tonic::service::Routes;
use tower::ServiceExt as _;

/// The path of the OpenAPI document, which requires no macaroon.
pub(crate) const OPENAPI: &str = "/openapi.json";

/// The extra time after the client's deadline, in which a service can still report the call's outcome.
const DEADLINE_GRACE: Duration = Duration::from_millis(500);

// These are built at the first request, because they would take most of the time that a replica needs to start.
static MESSAGES: LazyLock<MessageDescriptors> = LazyLock::new(|| {
    MessageDescriptors::new(mux_proto::LND_DESCRIPTORS)
        .expect("the descriptors that are compiled into the program should be valid")
});
static DESCRIPTION: LazyLock<Bytes> = LazyLock::new(|| openapi::describe(&MESSAGES).into());
/// The RPCs in the order of [`table::rules`].
static CALLS: LazyLock<Vec<Call>> = LazyLock::new(|| {
    let call =
        |name: &str| Some(Call { path: format!("/{name}").parse().ok()?, method: MESSAGES.method(name)? });
    table::rules()
        .map(|rule| call(rule.call).expect("each route should have a protobuf descriptor"))
        .collect()
});

/// The REST gateway. Clones share its state.
#[derive(Clone, Debug)]
pub struct Rest {
    routes: Routes,
    shared: Arc<GatewayState>,
}

#[derive(Debug)]
struct GatewayState {
    origins: Origins,
    /// The tasks that serve HTTP/1.1 connections and WebSockets.
    tasks: TaskTracker,
    /// Held while a piece of a list is converted, so that lists leave the other threads to Raft.
    list_turn: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Call {
    path: PathAndQuery,
    method: MethodDescriptor,
}

impl Rest {
    /// Creates a gateway for the LND services in `routes`.
    #[must_use]
    pub fn new(routes: Routes, origins: Origins) -> Self {
        let shared =
            GatewayState { origins, tasks: TaskTracker::new(), list_turn: tokio::sync::Mutex::default() };
        Self { routes: routes.prepare(), shared: Arc::new(shared) }
    }

    /// Returns routes that pass gRPC requests to the services and all other requests to this gateway.
    #[must_use]
    pub(crate) fn with_services(self) -> Routes {
        let services: Router = self.routes.clone().into_axum_router();
        let otherwise = move |request: Request<Body>| {
            let rest = self.clone();
            async move {
                let kind = request.headers().get(CONTENT_TYPE);
                if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
                    let Ok(response) = rest.routes.oneshot(request).await;
                    return response.map(Body::new);
                }
                rest.answer(request).await
            }
        };
        services.fallback(otherwise).into()
    }

    fn tasks(&self) -> &TaskTracker {
        &self.shared.tasks
    }

    /// Waits until every HTTP/1.1 connection and every WebSocket has closed.
    pub async fn ended(&self) {
        self.tasks().close();
        self.tasks().wait().await;
    }

    /// Handles a REST request. The request's extensions carry the connection info.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        if let Some(file) = files::serve(&parts) {
            return file;
        }
        let (cors, is_own) =
            (self.shared.origins.headers(&parts.headers), parts.uri.path().starts_with("/mux/"));
        let mut response = if cors.is_some() && parts.method == Method::OPTIONS {
            Response::new(Body::empty())
        } else if self.shared.origins.refuse(&parts.headers) {
            let text = "cross-origin request refused: the origin is not listed in api.rest_cors";
            RestError::new(Code::PermissionDenied, text).into_response()
        } else if websocket::is_wanted(&parts.headers) {
            websocket::serve(self.clone(), parts).await
        } else {
            self.answer_call(parts, body).await
        };
        if is_own {
            files::protect(response.headers_mut());
        }
        response.headers_mut().extend(cors.unwrap_or_default());
        response
    }

    async fn answer_call(&self, parts: Parts, body: Body) -> Response<Body> {
        if parts.uri.path() == OPENAPI && parts.method == Method::GET {
            return refusal::json(DESCRIPTION.clone().into());
        }
        let (body, left) = leftover::watch(body);
        let response = self.call(&parts, body).await.unwrap_or_else(RestError::into_response);
        left.discard().await;
        response
    }

    async fn call(&self, parts: &Parts, body: Body) -> Result<Response<Body>, RestError> {
        let time_limit = request::timeout(&parts.headers)?;
        let metadata = call::metadata(&parts.headers);
        let (call, given) = match request::parse(parts, body, &CALLS)? {
            RequestedRpc::Call(call, given) => (call, given),
            RequestedRpc::Unserved(call) => {
                return Err(call::call_unserved(self.routes.clone(), call, metadata).await);
            }
        };
        let (routes, path, kind) = (self.routes.clone(), call.path.clone(), call.method.output());
        let answers = call::make(routes, path, kind, metadata, &parts.extensions, given);
        let streams = call.method.is_server_streaming();
        let answered = async {
            if streams {
                let mut response = self.lines(answers.await).await;
                // By default, nginx passes nothing on until its buffer is full.
                response.headers_mut().insert("x-accel-buffering", http::HeaderValue::from_static("no"));
                return Ok(response);
            }
            let (headers, mut answers) = answers.await?;
            let message = answers.message().await?;
            let message = message.ok_or_else(|| {
                RestError::new(Code::Internal, "the gRPC service returned no response message")
            })?;
            let mut text = String::new();
            MESSAGES.write(&message, HtmlEscaping::Plain, &mut text);
            let is_list = rpc::find(call.path.path()).is_some_and(Rpc::is_large_list);
            let mut response =
                if is_list { list::respond(self, text, answers).await? } else { refusal::json(text.into()) };
            response.headers_mut().extend(shown(&headers));
            Ok(response)
        };
        match time_limit {
            None => answered.await,
            Some(time_limit) => timeout(time_limit.saturating_add(DEADLINE_GRACE), answered)
                .await
                .unwrap_or_else(|_| Err(RestError::new(Code::DeadlineExceeded, "context deadline exceeded"))),
        }
    }
}

/// Converts gRPC response metadata to `grpc-metadata-*` HTTP headers.
fn shown(headers: &HeaderMap) -> HeaderMap {
    let name = |name: &HeaderName| HeaderName::try_from(format!("grpc-metadata-{name}")).ok();
    headers.iter().filter_map(|(own, value)| Some((name(own)?, value.clone()))).collect()
}
