//! Middleware that counts, times and traces every call of the client API, and responds to pending calls at shutdown.

use axum::body::Body;
use http::HeaderValue;
use http_body_util::BodyExt as _;
use mux_raft::network::{InFlightCallGuard, InboundConnectionInfo};
use mux_raft::trace::{self, TraceContext};
use mux_raft::trace_step;
use muxd_access::rpc::{self, Rpc};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Code, Status};
use tower::{Layer, Service};
use tracing::field::Empty;
use tracing::{Instrument as _, Span};

/// The time that a call may still take after shutdown begins. It is shorter than the API's stop timeout, so that the
/// response can be sent.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(600);

/// The call that responds at the end of the shutdown.
const DRAIN: &str = "mux.v1.ClusterService/Drain";

/// The limit of concurrent calls per connection, including streams. It is high because LND has no such limit, and
/// applications written for LND open one stream per unpaid invoice.
pub(super) const CALLS_PER_CONNECTION: usize = 10_000;

#[derive(Clone, Debug)]
pub(super) struct InstrumentLayer {
    /// Cancelled when the replica stops.
    pub(super) stop: CancellationToken,
}

/// A service that counts, times and traces its calls, and aborts them with an error at shutdown.
#[derive(Clone, Debug)]
pub(super) struct InstrumentedService<S> {
    inner: S,
    stop: CancellationToken,
}

impl<S> Layer<S> for InstrumentLayer {
    type Service = InstrumentedService<S>;

    fn layer(&self, inner: S) -> InstrumentedService<S> {
        InstrumentedService { inner, stop: self.stop.clone() }
    }
}

impl<S, RequestBody> Service<http::Request<RequestBody>> for InstrumentedService<S>
where
    S: Service<http::Request<RequestBody>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<RequestBody>) -> Self::Future {
        let method = known_method(request.uri().path());
        let started = Instant::now();
        let header = request.headers().get(trace::HEADER).and_then(|header| header.to_str().ok());
        let caller = header.and_then(TraceContext::parse);
        let (span, context) = call_span(method, caller);
        let Ok(place) = reserve_call_slot(&request) else {
            count(method, Code::ResourceExhausted, Duration::ZERO);
            return Box::pin(async { Ok(too_many().into_http()) });
        };
        let answer = trace::scope(Some(context), self.inner.call(request));
        let stop = self.stop.clone();
        let mut call = CountedCall { method, started, code: Code::Cancelled };
        let answered = async move {
            let mut answer = tokio::select! {
                biased;
                answer = answer => answer?,
                () = shutdown_deadline(stop), if method != DRAIN => {
                    Status::aborted("outcome unknown: this replica is shutting down; use another replica").into_http()
                }
            };
            reclassify_undecodable_request(answer.headers_mut());
            let code = answer.headers().get("grpc-status").and_then(|code| code.to_str().ok());
            let code = code.and_then(|code| code.parse().ok()).map_or(tonic::Code::Ok, tonic::Code::from_i32);
            call.code = code;
            let code = format!("{code:?}");
            let handling = started.elapsed();
            let handling_ms = u64::try_from(handling.as_millis()).unwrap_or(u64::MAX);
            trace_step!(Some(context), code, handling_ms, "call answered");
            drop(call);
            Ok::<_, S::Error>(match place {
                None => answer,
                // The call counts towards the connection's limit until its response ends or the client cancels.
                Some(place) => answer.map(|body| {
                    Body::new(body.map_frame(move |frame| {
                        let _place = &place;
                        frame
                    }))
                }),
            })
        };
        Box::pin(answered.instrument(span))
    }
}

/// The prefixes of tonic's errors for a request that is malformed or too large. tonic gives them status codes that
/// suggest a server fault.
const UNREADABLE: [&str; 2] =
    ["failed%20to%20decode%20Protobuf", "Error,%20decoded%20message%20length%20too%20large"];

/// Changes the status of an undecodable request to INVALID_ARGUMENT, because the client is at fault and a retry cannot
/// succeed.
fn reclassify_undecodable_request(headers: &mut http::HeaderMap) {
    let message = headers.get("grpc-message").and_then(|message| message.to_str().ok());
    if message.is_some_and(|message| UNREADABLE.iter().any(|known| message.starts_with(known))) {
        let code = HeaderValue::from(tonic::Code::InvalidArgument as i32);
        headers.insert("grpc-status", code);
    }
}

/// Reserves one of the connection's call slots, or fails if all are taken. Returns `None` if the request has no
/// connection info.
fn reserve_call_slot<RequestBody>(
    request: &http::Request<RequestBody>,
) -> Result<Option<InFlightCallGuard>, ()> {
    let Some(connection) = request.extensions().get::<TlsConnectInfo<InboundConnectionInfo>>() else {
        return Ok(None);
    };
    connection.get_ref().calls.begin(CALLS_PER_CONNECTION).map(Some).ok_or(())
}

fn too_many() -> Status {
    Status::resource_exhausted(format!(
        "{CALLS_PER_CONNECTION} calls are open on this connection: close some streams, or open another connection"
    ))
}

/// Counts a call when it is dropped. A call that times out or that the client cancels never gets a response, and must
/// be counted too.
struct CountedCall {
    method: &'static str,
    started: Instant,
    code: Code,
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        count(self.method, self.code, self.started.elapsed());
    }
}

/// Returns the `result` label of a call.
fn result_label(method: &str, code: Code) -> &'static str {
    match code {
        Code::Ok => "ok",
        Code::Cancelled => "canceled",
        // Like LND, the LND-compatible services return UNKNOWN for invalid requests.
        Code::Unknown if method.starts_with("lnrpc.") || method.starts_with("invoicesrpc.") => "refused",
        Code::Unknown
        | Code::Unavailable
        | Code::Aborted
        | Code::Internal
        | Code::DataLoss
        | Code::DeadlineExceeded => "failed",
        _ => "refused",
    }
}

fn count(method: &'static str, code: Code, handling: Duration) {
    // The duration of a canceled call shows only the client's timeout.
    if code != Code::Cancelled {
        metrics::histogram!("mux_grpc_server_handling_seconds", "method" => method)
            .record(handling.as_secs_f64());
    }
    let (result, code) = (result_label(method, code), format!("{code:?}"));
    metrics::counter!("mux_api_calls_total", "result" => result).increment(1);
    metrics::counter!("mux_grpc_server_handled_total", "method" => method, "code" => code).increment(1);
}

/// Completes [`SHUTDOWN_GRACE`] after shutdown begins.
async fn shutdown_deadline(stop: CancellationToken) {
    stop.cancelled_owned().await;
    tokio::time::sleep(SHUTDOWN_GRACE).await;
}

/// Creates a call's span. The handler adds the payment hash if the call has one.
fn call_span(method: &'static str, caller: Option<TraceContext>) -> (Span, TraceContext) {
    let span = tracing::info_span!("api_call", method, trace_id = Empty, payment_hash = Empty);
    let context = trace::begin(&span, caller);
    span.record("trace_id", context.id());
    (span, context)
}

/// Returns the `method` label for a path. Clients choose the path, so all unknown paths share one label.
fn known_method(path: &str) -> &'static str {
    rpc::find(path).map_or("other", Rpc::name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_server_errors_get_the_result_label_failed() {
        assert_eq!(result_label("lnrpc.Lightning/AddInvoice", Code::Unavailable), "failed");
        assert_eq!(result_label("lnrpc.Lightning/AddInvoice", Code::Unknown), "refused");
        assert_eq!(result_label("lnmux.Service/AddInvoice", Code::Unknown), "failed");
        assert_eq!(result_label("lnmux.Service/AddInvoice", Code::InvalidArgument), "refused");
    }

    #[test]
    fn an_unknown_method_path_gets_the_metric_label_other() {
        assert_eq!(known_method("/lnmux.Service/GetInfo"), "lnmux.Service/GetInfo");
        assert_eq!(known_method("/lnmux.Service/GetInfo2"), "other");
        assert_eq!(known_method(""), "other");
    }
}
