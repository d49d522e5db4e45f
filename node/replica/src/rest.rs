//! LND's REST interface, in front of gRPC services of the same process.
//!
//! It answers as LND's gateway does (grpc-gateway v2 with LND's options): LND's paths, proto3 JSON with original field names,
//! streams as lines of `{"result": …}`, errors as `{"code": …, "message": …, "details": []}`. What differs, on purpose: a stream
//! shows its headers after a second even if nothing has happened, the body is read only when the caller was let in, and there are
//! limits (below).
//!
//! **Where it listens.** LND has a port for it, because its gateway is a client of its gRPC port. Here both are the same services
//! in the same process, so the API's port takes both: one address for applications, one certificate, one limit of connections,
//! and nothing to configure. TLS and HTTP tell them apart: gRPC is HTTP/2 with its own content type, everything else is REST, over
//! HTTP/1.1 ([`connection`]) or HTTP/2.
//!
//! * `table`, `asked`: which request is which call; `elsewhere`: those of single LND nodes. `call`: makes it. `refusal`: errors.
//!   `lines`: streams. `leftover`: what is still sent when the answer is ready.
//! * `json`, `read`: messages; `fields`, `url`: requests that are in the URL.
//! * `websocket`, `cors`: for browsers. `openapi`: the description, at [`OPENAPI`].
//!
//! Limits: a URL has 16 KiB and 100 parameters, a body 1 MiB, 128 levels and 30 seconds to arrive.

mod asked;
mod call;
pub mod connection;
mod cors;
mod elsewhere;
mod fields;
mod json;
mod leftover;
mod lines;
mod openapi;
mod read;
mod refusal;
mod table;
#[cfg(test)]
mod tests;
mod url;
mod websocket;

pub use cors::Origins;

use asked::Asked;
use axum::Router;
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use axum::http::request::Parts;
use axum::http::{Method, Request, Response};
use bytes::Bytes;
use http::uri::PathAndQuery;
use json::{Markup, Messages};
use prost_reflect::MethodDescriptor;
use refusal::Refusal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tonic::service::Routes;
use tower::ServiceExt as _;

/// Where the OpenAPI description is, for everybody.
pub const OPENAPI: &str = "/openapi.json";

/// The services know the caller's deadline, and may still say what became of the call.
const LAST_WORD: Duration = Duration::from_millis(500);

/// The interface. Clones share it.
#[derive(Clone, Debug)]
pub struct Rest {
    routes: Routes,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    messages: Messages,
    /// As the table has them.
    calls: Vec<Call>,
    origins: Origins,
    openapi: Bytes,
    /// Connections and sockets that are served.
    tasks: TaskTracker,
}

#[derive(Debug)]
struct Call {
    path: PathAndQuery,
    method: MethodDescriptor,
}

impl Rest {
    /// In front of LND's services.
    ///
    /// # Errors
    /// A text: the services' descriptions cannot be used.
    pub fn new(routes: Routes, origins: Origins) -> Result<Self, String> {
        let messages = Messages::new(mux_proto::lndapi::DESCRIPTORS)?;
        let calls: Result<Vec<Call>, String> = table::rules()
            .map(|rule| {
                let method =
                    messages.method(rule.call).ok_or_else(|| format!("{} is not described", rule.call))?;
                let path = PathAndQuery::try_from(format!("/{}", rule.call));
                Ok(Call { path: path.map_err(|error| error.to_string())?, method })
            })
            .collect();
        let openapi = openapi::describe(&messages).into();
        let shared = Shared { messages, calls: calls?, origins, openapi, tasks: TaskTracker::new() };
        Ok(Self { routes: routes.prepare(), shared: Arc::new(shared) })
    }

    /// The services, and this interface for every request that is not for them.
    #[must_use]
    pub fn with_services(self) -> Routes {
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

    /// Waits until every HTTP/1.1 connection and every WebSocket has ended.
    pub async fn ended(&self) {
        self.tasks().close();
        self.tasks().wait().await;
    }

    /// Answers a request. What it knows of its connection is in its extensions.
    pub async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let cors = self.shared.origins.headers(&parts.headers);
        let mut response = if cors.is_some() && parts.method == Method::OPTIONS {
            Response::new(Body::empty())
        } else if self.shared.origins.refuse(&parts.headers) {
            let text = "web pages of this origin may not call: api.rest_cors does not name it";
            Refusal::new(Code::PermissionDenied, text).into_response()
        } else if websocket::is_wanted(&parts.headers) {
            websocket::serve(self.clone(), parts).await
        } else {
            self.answer_call(parts, body).await
        };
        response.headers_mut().extend(cors.unwrap_or_default());
        response
    }

    async fn answer_call(&self, parts: Parts, body: Body) -> Response<Body> {
        if parts.uri.path() == OPENAPI && parts.method == Method::GET {
            return refusal::json(self.shared.openapi.clone().into());
        }
        let (body, left) = leftover::watch(body);
        let response = self.call(&parts, body).await.unwrap_or_else(Refusal::into_response);
        left.discard().await;
        response
    }

    async fn call(&self, parts: &Parts, body: Body) -> Result<Response<Body>, Refusal> {
        let patience = asked::patience(&parts.headers)?;
        let metadata = call::metadata(&parts.headers);
        let (call, given) = match asked::asked(parts, body, &self.shared.calls)? {
            Asked::Call(call, given) => (call, given),
            Asked::Elsewhere(call) => {
                return Err(call::try_elsewhere(self.routes.clone(), call, metadata).await);
            }
        };
        let (routes, path, kind) = (self.routes.clone(), call.path.clone(), call.method.output());
        let answers = call::make(routes, path, kind, metadata, &parts.extensions, given);
        let streams = call.method.is_server_streaming();
        let answered = async {
            if streams {
                return Ok(self.lines(answers.await).await);
            }
            let (headers, mut answers) = answers.await?;
            let message = answers.message().await?;
            let message =
                message.ok_or_else(|| Refusal::new(Code::Internal, "the service answered nothing"))?;
            let mut text = String::new();
            self.shared.messages.write(&message, Markup::Plain, &mut text);
            let mut response = refusal::json(text.into());
            response.headers_mut().extend(shown(&headers));
            Ok(response)
        };
        match patience {
            None => answered.await,
            Some(patience) => timeout(patience.saturating_add(LAST_WORD), answered)
                .await
                .unwrap_or_else(|_| Err(Refusal::new(Code::DeadlineExceeded, "context deadline exceeded"))),
        }
    }
}

/// What the services say beside the answer, under the names that HTTP has for it.
fn shown(headers: &HeaderMap) -> HeaderMap {
    let name = |name: &HeaderName| HeaderName::try_from(format!("grpc-metadata-{name}")).ok();
    headers.iter().filter_map(|(own, value)| Some((name(own)?, value.clone()))).collect()
}
