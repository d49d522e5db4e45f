//! LND's calls about outgoing payments. The cluster only receives, so every payment fails.
//!
//! The failure is a regular response. Applications read any gRPC error as "outcome unknown" and keep their user's funds locked,
//! and LNbits does so even for NOT_FOUND from a track call. No replica can send, so the answer needs no state and no quorum.

use super::decode::decode;
use super::view::seconds;
use crate::api::context::Context;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::lndapi::{lnrpc, routerrpc};
use prost::Message;
use std::future::ready;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

const REASON: &str = "this cluster only receives payments; send from one of its front nodes";

/// Middleware that responds to the RPCs for outgoing payments and passes all other calls on.
pub(crate) async fn fail_payments(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Response {
    let failed_status = routerrpc::PaymentStatus { state: routerrpc::PaymentState::FailedNoRoute.into() };
    match request.uri().path() {
        "/routerrpc.Router/SendPaymentV2" => once(&context, request, send_payment_v2).await,
        "/routerrpc.Router/TrackPaymentV2" => once(&context, request, track_payment_v2).await,
        "/routerrpc.Router/TrackPayments" => track_payments(&context, request).await,
        "/routerrpc.Router/SendToRouteV2" => once(&context, request, |_, ()| failed_attempt()).await,
        "/routerrpc.Router/SendPayment" | "/routerrpc.Router/TrackPayment" => {
            once(&context, request, |_, ()| failed_status).await
        }
        "/routerrpc.Router/SendToRoute" => {
            let response = routerrpc::SendToRouteResponse { failure: failed_attempt().failure };
            once(&context, request, |_, ()| response).await
        }
        "/lnrpc.Lightning/SendPayment" => each(&context, request, send_payment).await,
        "/lnrpc.Lightning/SendPaymentSync" => once(&context, request, send_payment).await,
        "/lnrpc.Lightning/SendToRoute" => each(&context, request, send_to_route).await,
        "/lnrpc.Lightning/SendToRouteSync" => once(&context, request, send_to_route).await,
        "/lnrpc.Lightning/ListPayments" => {
            once(&context, request, |_, ()| lnrpc::ListPaymentsResponse::default()).await
        }
        _ => next.run(request).await,
    }
}

fn send_payment_v2(context: &Context, request: routerrpc::SendPaymentRequest) -> lnrpc::Payment {
    // Log the reason, because LND's `Payment` message has no field for it.
    tracing::warn!("failed an application's outgoing payment: {REASON}");
    let invoice = decode(context.config.network, &request.payment_request).ok();
    let invoice_msat = invoice.as_ref().map_or(0, |invoice| invoice.num_msat);
    let amounts = [invoice_msat, request.amt_msat, request.amt.saturating_mul(1_000)];
    let value_msat = amounts.into_iter().find(|amount| *amount > 0).unwrap_or(0);
    let hash = invoice.map_or_else(|| hex::encode(&request.payment_hash), |invoice| invoice.payment_hash);
    lnrpc::Payment {
        value: value_msat / 1_000,
        value_sat: value_msat / 1_000,
        value_msat,
        payment_request: request.payment_request,
        ..failed_payment(context, hash)
    }
}

fn track_payment_v2(context: &Context, request: routerrpc::TrackPaymentRequest) -> lnrpc::Payment {
    failed_payment(context, hex::encode(request.payment_hash))
}

fn failed_payment(context: &Context, payment_hash: String) -> lnrpc::Payment {
    let now_s = seconds(context.wiring.clock.wall_ms());
    lnrpc::Payment {
        payment_hash,
        payment_preimage: hex::encode([0; 32]),
        creation_date: now_s,
        creation_time_ns: now_s.saturating_mul(1_000_000_000),
        status: lnrpc::payment::PaymentStatus::Failed.into(),
        failure_reason: lnrpc::PaymentFailureReason::FailureReasonNoRoute.into(),
        ..Default::default()
    }
}

/// Returns the failed HTLC attempt that LND reports when it has no channel to the first hop.
fn failed_attempt() -> lnrpc::HtlcAttempt {
    let code = lnrpc::failure::FailureCode::UnknownNextPeer.into();
    lnrpc::HtlcAttempt {
        status: lnrpc::htlc_attempt::HtlcStatus::Failed.into(),
        failure: Some(lnrpc::Failure { code, failure_source_index: 0 }),
        preimage: Bytes::new(),
    }
}

fn send_payment(context: &Context, request: lnrpc::SendRequest) -> lnrpc::SendResponse {
    let invoice = decode(context.config.network, &request.payment_request);
    let hash_hex = invoice.map_or(request.payment_hash_string, |invoice| invoice.payment_hash);
    payment_error(request.payment_hash, &hash_hex)
}

fn send_to_route(_: &Context, request: lnrpc::SendToRouteRequest) -> lnrpc::SendResponse {
    payment_error(request.payment_hash, &request.payment_hash_string)
}

/// Builds the failure response for LND's older send RPCs. It echoes the payment hash, which may be given as bytes or as
/// hex, because clients use it to match responses to requests.
fn payment_error(hash: Bytes, hash_hex: &str) -> lnrpc::SendResponse {
    lnrpc::SendResponse {
        payment_error: format!("unable to find a path to destination: {REASON}"),
        payment_hash: if hash_hex.is_empty() {
            hash
        } else {
            hex::decode(hash_hex).unwrap_or_default().into()
        },
        payment_preimage: Bytes::new(),
    }
}

/// Serves a call with one response. On the wire, a stream with one message is the same as a unary response.
async fn once<In, Out>(context: &Context, request: Request, respond: impl Fn(&Context, In) -> Out) -> Response
where
    In: Message + Default + 'static,
    Out: Message + 'static,
{
    let service = service_fn(|request: tonic::Request<In>| {
        ready(Ok(tonic::Response::new(respond(context, request.into_inner()))))
    });
    Grpc::new(ProstCodec::<Out, In>::default()).unary(service, request).await.into_response()
}

/// Serves a bidirectional stream with one response for each request, until the client or this replica stops.
async fn each<In: Message + Default + 'static>(
    context: &Arc<Context>,
    request: Request,
    respond: fn(&Context, In) -> lnrpc::SendResponse,
) -> Response {
    let service = service_fn(|request: tonic::Request<Streaming<In>>| {
        let context = Arc::clone(context);
        let requests = request.into_inner().take_until(context.stop().cancelled_owned());
        let responses = requests.map_ok(move |request| respond(&context, request));
        ready(Ok(tonic::Response::new(responses.boxed())))
    });
    Grpc::new(ProstCodec::default()).streaming(service, request).await.into_response()
}

/// Serves `TrackPayments` as a stream that stays open and never sends an update.
async fn track_payments(context: &Arc<Context>, request: Request) -> Response {
    let service = service_fn(|_: tonic::Request<()>| {
        let (sender, receiver) = mpsc::channel::<Result<lnrpc::Payment, Status>>(1);
        let context = Arc::clone(context);
        tokio::spawn(async move { context.serve_subscription(&sender, std::future::pending()).await });
        ready(Ok(tonic::Response::new(ReceiverStream::new(receiver))))
    });
    Grpc::new(ProstCodec::default()).server_streaming(service, request).await.into_response()
}
