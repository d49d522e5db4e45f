//! Sees to it that every call of the client API is answered, counted and timed, and has its place in a trace.

use axum::body::Body;
use http::HeaderValue;
use http_body_util::BodyExt as _;
use mux_raft::network::{Call, GuestInfo};
use mux_raft::trace::{self, TraceContext};
use mux_raft::trace_step;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::server::TlsConnectInfo;
use tower::{Layer, Service};
use tracing::field::Empty;
use tracing::{Instrument as _, Span};

/// How long a call may still take when the replica stops. Less than the API has for its end: the answer must get out.
const LAST_ANSWERS: Duration = Duration::from_millis(600);

/// Calls at the same time on one connection, streams among them: applications follow each open invoice by a stream of its own, and
/// LND sets them no limit.
pub(super) const CALLS_PER_CONNECTION: usize = 10_000;

/// Wraps a service with [`Handled`].
#[derive(Clone, Debug)]
pub(super) struct Handling {
    /// Cancelled when the replica stops.
    pub(super) stop: CancellationToken,
}

/// A service whose calls are counted, and answered before the replica ends.
#[derive(Clone, Debug)]
pub(super) struct Handled<S> {
    inner: S,
    stop: CancellationToken,
}

impl<S> Layer<S> for Handling {
    type Service = Handled<S>;

    fn layer(&self, inner: S) -> Handled<S> {
        Handled { inner, stop: self.stop.clone() }
    }
}

impl<S, Asked> Service<http::Request<Asked>> for Handled<S>
where
    S: Service<http::Request<Asked>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Asked>) -> Self::Future {
        let method = known_method(request.uri().path());
        let started = Instant::now();
        let header = request.headers().get(trace::HEADER).and_then(|header| header.to_str().ok());
        let caller = header.and_then(TraceContext::parse);
        let (span, context) = call_span(method, caller);
        let Ok(place) = place(&request) else {
            count(method, "ResourceExhausted", Duration::ZERO);
            return Box::pin(async { Ok(too_many().into_http()) });
        };
        let answer = trace::scope(Some(context), self.inner.call(request)).instrument(span.clone());
        let stop = self.stop.clone();
        Box::pin(async move {
            let mut answer = tokio::select! {
                biased;
                answer = answer => answer?,
                () = last_moment(stop) => {
                    Status::aborted("outcome unknown: this replica stops; ask another one").into_http()
                }
            };
            blame_the_caller(answer.headers_mut());
            let code = answer.headers().get("grpc-status").and_then(|code| code.to_str().ok());
            let code = code.and_then(|code| code.parse().ok()).map_or(tonic::Code::Ok, tonic::Code::from_i32);
            let code = format!("{code:?}");
            let handling = started.elapsed();
            let handling_ms = u64::try_from(handling.as_millis()).unwrap_or(u64::MAX);
            span.in_scope(|| trace_step!(Some(context), code, handling_ms, "call answered"));
            count(method, code, handling);
            Ok(match place {
                None => answer,
                // It is given up when the last of the answer is sent, or nobody wants it any more.
                Some(place) => answer.map(|body| {
                    Body::new(body.map_frame(move |frame| {
                        let _place = &place;
                        frame
                    }))
                }),
            })
        })
    }
}

/// What tonic says of a message that cannot be read: text that is no UTF-8, a field that is cut off, too many bytes. As codes it
/// uses those of a server's own fault.
const UNREADABLE: [&str; 2] =
    ["failed%20to%20decode%20Protobuf", "Error,%20decoded%20message%20length%20too%20large"];

/// A request that cannot be read is its sender's fault, and trying it again does not help.
fn blame_the_caller(headers: &mut http::HeaderMap) {
    let said = headers.get("grpc-message").and_then(|said| said.to_str().ok());
    if said.is_some_and(|said| UNREADABLE.iter().any(|known| said.starts_with(known))) {
        let code = HeaderValue::from(tonic::Code::InvalidArgument as i32);
        headers.insert("grpc-status", code);
    }
}

/// The call's place among those of its connection; there is none if nobody says which that is.
fn place<Asked>(request: &http::Request<Asked>) -> Result<Option<Call>, ()> {
    let Some(connection) = request.extensions().get::<TlsConnectInfo<GuestInfo>>() else { return Ok(None) };
    connection.get_ref().calls.begin(CALLS_PER_CONNECTION).map(Some).ok_or(())
}

fn too_many() -> Status {
    Status::resource_exhausted(format!(
        "{CALLS_PER_CONNECTION} calls are open on this connection: end some, or open another connection"
    ))
}

fn count(method: &'static str, code: impl Into<metrics::SharedString>, handling: Duration) {
    metrics::counter!("mux_grpc_server_handled_total", "method" => method, "code" => code.into())
        .increment(1);
    metrics::histogram!("mux_grpc_server_handling_seconds", "method" => method)
        .record(handling.as_secs_f64());
}

/// Comes when the replica is about to end.
async fn last_moment(stop: CancellationToken) {
    stop.cancelled_owned().await;
    tokio::time::sleep(LAST_ANSWERS).await;
}

/// The span of a call. Its handler adds the payment hash, when it knows one.
fn call_span(method: &'static str, caller: Option<TraceContext>) -> (Span, TraceContext) {
    let span = tracing::info_span!("api_call", method, trace_id = Empty, payment_hash = Empty);
    let context = trace::begin(&span, caller);
    span.record("trace_id", context.id());
    (span, context)
}

/// Whether there is such a call.
pub(super) fn is_served(path: &str) -> bool {
    known_method(path) != OTHER
}

/// Label of what does not exist.
const OTHER: &str = "other";

/// Only paths that exist become labels: callers choose the path.
fn known_method(path: &str) -> &'static str {
    METHODS.iter().copied().find(|method| path.strip_prefix('/') == Some(*method)).unwrap_or(OTHER)
}

const METHODS: &[&str] = &[
    "lnmux.Service/GetInfo",
    "lnmux.Service/AddInvoice",
    "lnmux.Service/SubscribeInvoiceAccepted",
    "lnmux.Service/WaitForInvoiceFinalStatus",
    "lnmux.Service/SettleInvoice",
    "lnmux.Service/CancelInvoice",
    "lnmux.Service/ListInvoices",
    "mux.v1.ClusterService/GetStatus",
    "mux.v1.ClusterService/FoundCluster",
    "mux.v1.ClusterService/TransferLeader",
    "mux.v1.ClusterService/ListMembers",
    "mux.v1.ClusterService/AddMember",
    "mux.v1.ClusterService/PromoteMember",
    "mux.v1.ClusterService/RemoveMember",
    "mux.v1.ClusterService/WantMembers",
    "mux.v1.ClusterService/Drain",
    "mux.v1.ClusterService/ListHtlcs",
    "mux.v1.ClusterService/ResolveHtlc",
    "mux.v1.ClusterService/UpdateSettings",
    "mux.v1.ClusterService/SaveBackup",
    "mux.v1.ClusterService/AcceptRestoration",
    "mux.v1.ClusterService/ConfirmBackup",
    "mux.v1.ClusterService/ListFrontNodes",
    "mux.v1.ClusterService/AddFrontNode",
    "mux.v1.ClusterService/SetFrontNodeMode",
    "mux.v1.ClusterService/RemoveFrontNode",
    "mux.v1.InvoiceService/AddInvoice",
    "mux.v1.InvoiceService/GetInvoice",
    "mux.v1.InvoiceService/ListInvoices",
    "mux.v1.InvoiceService/SubscribeEvents",
    "mux.v1.InvoiceService/SettleInvoice",
    "mux.v1.InvoiceService/CancelInvoice",
    "mux.v1.WebhookService/AddWebhook",
    "mux.v1.WebhookService/ListWebhooks",
    "mux.v1.WebhookService/UpdateWebhook",
    "mux.v1.WebhookService/RemoveWebhook",
    "mux.v1.WebhookService/GetWebhookSecret",
    "mux.v1.WebhookService/TestWebhook",
    "mux.v1.WebhookService/RedeliverEvent",
    "lnrpc.Lightning/GetInfo",
    "lnrpc.Lightning/ChannelBalance",
    "lnrpc.Lightning/WalletBalance",
    "lnrpc.Lightning/AddInvoice",
    "lnrpc.Lightning/ListInvoices",
    "lnrpc.Lightning/LookupInvoice",
    "lnrpc.Lightning/SubscribeInvoices",
    "lnrpc.Lightning/DeleteCanceledInvoice",
    "lnrpc.Lightning/DecodePayReq",
    "lnrpc.Lightning/BakeMacaroon",
    "lnrpc.Lightning/ListMacaroonIDs",
    "lnrpc.Lightning/DeleteMacaroonID",
    "lnrpc.Lightning/ListPermissions",
    "lnrpc.Lightning/CheckMacaroonPermissions",
    "lnrpc.State/SubscribeState",
    "lnrpc.State/GetState",
    "verrpc.Versioner/GetVersion",
    "invoicesrpc.Invoices/SubscribeSingleInvoice",
    "invoicesrpc.Invoices/CancelInvoice",
    "invoicesrpc.Invoices/AddHoldInvoice",
    "invoicesrpc.Invoices/SettleInvoice",
    "invoicesrpc.Invoices/LookupInvoiceV2",
    "lnrpc.Lightning/ListPayments",
    "lnrpc.Lightning/SendPayment",
    "lnrpc.Lightning/SendPaymentSync",
    "lnrpc.Lightning/SendToRoute",
    "lnrpc.Lightning/SendToRouteSync",
    "routerrpc.Router/SendPaymentV2",
    "routerrpc.Router/TrackPaymentV2",
    "routerrpc.Router/TrackPayments",
    "routerrpc.Router/SendToRouteV2",
    "routerrpc.Router/SendPayment",
    "routerrpc.Router/TrackPayment",
    "routerrpc.Router/SendToRoute",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strangers_path_is_no_label() {
        assert_eq!(known_method("/lnmux.Service/GetInfo"), "lnmux.Service/GetInfo");
        assert_eq!(known_method("/lnmux.Service/GetInfo2"), "other");
        assert_eq!(known_method(""), "other");
    }

    #[test]
    fn every_method_of_our_services_is_known() {
        use prost::Message as _;
        let read = |bytes| prost_types::FileDescriptorSet::decode(bytes).unwrap().file;
        let ours = read(mux_proto::DESCRIPTORS);
        let ours = ours.iter().filter(|file| ["lnmux", "mux.v1"].contains(&file.package()));
        for file in ours.chain(&read(mux_proto::lndapi::DESCRIPTORS)) {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    assert_ne!(known_method(&path), "other", "{path}");
                }
            }
        }
    }
}
