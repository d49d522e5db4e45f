//! LND's calls about outgoing payments, routed by path.
//!
//! A payment that the cluster will not make fails with a regular response. Applications read any gRPC error as "outcome
//! unknown" and keep their user's funds locked. They refund on FAILED, so that answer needs a linearizable read.
//!
//! * `send`: starts payments. `order`: validates requests. `legacy`: the calls of LND 0.20 and earlier.
//! * `unpayable`: the requests that the cluster fails without sending them. `track`: follows payments. `list`: lists them.

mod legacy;
mod list;
mod order;
mod send;
mod track;
mod unpayable;

use crate::api::context::{Context, deadline};
use crate::macaroon::PaymentCaller;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use prost::Message;
use std::pin::Pin;
use std::sync::Arc;
use std::task;
use tokio::time::Instant;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

/// The number of requests of one bidirectional stream that are processed at the same time.
const CONCURRENT_MAX: usize = 64;

/// The responses of a streaming call. With an alias, the compiler cannot prove that the handlers are `Send`.
struct Updates<T>(BoxStream<'static, Result<T, Status>>);

impl<T> Updates<T> {
    fn new(stream: impl Stream<Item = Result<T, Status>> + Send + 'static) -> Self {
        Self(stream.boxed())
    }
}

impl<T> Stream for Updates<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

/// One call with its caller's rights.
#[derive(Clone)]
struct Call {
    context: Arc<Context>,
    caller: PaymentCaller,
    deadline: Instant,
}

impl Call {
    fn of<T>(context: &Arc<Context>, request: &tonic::Request<T>) -> Self {
        let caller = PaymentCaller::of(request);
        Self { context: Arc::clone(context), caller, deadline: deadline(request.metadata()) }
    }
}

/// Middleware that serves the RPCs for outgoing payments and passes all other calls on.
pub(crate) async fn serve_payments(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Response {
    let context = &context;
    match request.uri().path() {
        "/routerrpc.Router/SendPaymentV2" => Box::pin(stream(context, request, send::send_payment)).await,
        "/routerrpc.Router/TrackPaymentV2" => Box::pin(stream(context, request, track::track_payment)).await,
        "/routerrpc.Router/TrackPayments" => Box::pin(stream(context, request, track::track_payments)).await,
        "/routerrpc.Router/EstimateRouteFee" => {
            Box::pin(unary(context, request, send::estimate_route_fee)).await
        }
        "/routerrpc.Router/SendToRouteV2" => {
            Box::pin(unary(context, request, legacy::send_to_route_v2)).await
        }
        "/routerrpc.Router/SendPayment" => Box::pin(stream(context, request, legacy::send_payment)).await,
        "/routerrpc.Router/TrackPayment" => Box::pin(stream(context, request, legacy::track_payment)).await,
        "/routerrpc.Router/SendToRoute" => Box::pin(unary(context, request, legacy::send_to_route)).await,
        "/lnrpc.Lightning/SendPayment" => Box::pin(each(context, request, legacy::send_payment_sync)).await,
        "/lnrpc.Lightning/SendPaymentSync" => {
            Box::pin(unary(context, request, legacy::send_payment_sync)).await
        }
        "/lnrpc.Lightning/SendToRoute" => Box::pin(each(context, request, legacy::send_to_route_sync)).await,
        "/lnrpc.Lightning/SendToRouteSync" => {
            Box::pin(unary(context, request, legacy::send_to_route_sync)).await
        }
        "/lnrpc.Lightning/ListPayments" => Box::pin(unary(context, request, list::list_payments)).await,
        _ => next.run(request).await,
    }
}

async fn unary<In, Out, F>(context: &Arc<Context>, request: Request, respond: fn(Call, In) -> F) -> Response
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Out, Status>>,
{
    let service = service_fn(|request: tonic::Request<In>| {
        respond(Call::of(context, &request), request.into_inner()).map_ok(tonic::Response::new)
    });
    Grpc::new(ProstCodec::<Out, In>::default()).unary(service, request).await.into_response()
}

async fn stream<In, Out, F>(context: &Arc<Context>, request: Request, respond: fn(Call, In) -> F) -> Response
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Updates<Out>, Status>>,
{
    let service = service_fn(|request: tonic::Request<In>| {
        respond(Call::of(context, &request), request.into_inner()).map_ok(tonic::Response::new)
    });
    Grpc::new(ProstCodec::<Out, In>::default()).server_streaming(service, request).await.into_response()
}

/// Serves a bidirectional stream with one response for each request, until the client or this replica stops.
async fn each<In, Out, F>(context: &Arc<Context>, request: Request, respond: fn(Call, In) -> F) -> Response
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    F: Future<Output = Result<Out, Status>> + Send + 'static,
{
    let service = service_fn(|request: tonic::Request<Streaming<In>>| {
        let call = Call::of(context, &request);
        let requests = request.into_inner().take_until(context.stop().cancelled_owned());
        let respond = move |request| {
            let caller = PaymentCaller { arrived: Instant::now(), ..call.caller };
            respond(Call { caller, deadline: deadline(&Default::default()), ..call.clone() }, request)
        };
        let responses = Updates::new(requests.map_ok(respond).try_buffer_unordered(CONCURRENT_MAX));
        std::future::ready(Ok(tonic::Response::new(responses)))
    });
    Grpc::new(ProstCodec::<Out, In>::default()).streaming(service, request).await.into_response()
}
