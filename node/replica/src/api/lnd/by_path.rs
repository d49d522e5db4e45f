//! Routes the calls of `lnrpc.Lightning` that the generated trait does not serve. The trait is released, so it cannot get
//! new methods, and its `ListInvoices` would need too much memory for a large page.

use super::{channel_events, channels, graph, list, signatures};
use crate::api::RpcResult;
use crate::api::context::Context;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use mux_proto::lndapi::lnrpc;
use prost::Message;
use std::future::ready;
use std::sync::Arc;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;
use tower::service_fn;

/// Middleware that serves these calls and passes all others on.
pub(crate) async fn serve_by_path(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Response {
    let context = &context;
    match request.uri().path().strip_prefix("/lnrpc.Lightning/").unwrap_or_default() {
        "ListInvoices" => list::serve(context, request).await.unwrap_or_else(tonic::Status::into_http),
        "ListChannels" => unary(request, |message| channels::list_channels(context, message)).await,
        "PendingChannels" => unary(request, |message| channels::pending_channels(context, message)).await,
        "ClosedChannels" => unary(request, |message| channels::closed_channels(context, message)).await,
        "ListPeers" => unary(request, |message| channels::list_peers(context, message)).await,
        "FeeReport" => unary(request, |()| channels::fee_report(context)).await,
        "EstimateFee" => unary(request, |message| channels::estimate_fee(context, message)).await,
        "GetNodeInfo" => unary(request, |message| graph::get_node_info(context, message)).await,
        "GetChanInfo" => unary(request, |message| graph::get_chan_info(context, message)).await,
        "SignMessage" => unary(request, |message| ready(signatures::sign_message(context, &message))).await,
        "VerifyMessage" => unary(request, |message| signatures::verify_message(context, message)).await,
        // The virtual node has no wallet and forwards nothing.
        "GetTransactions" => empty::<lnrpc::TransactionDetails>(request).await,
        "ForwardingHistory" => empty::<lnrpc::ForwardingHistoryResponse>(request).await,
        "SubscribeChannelEvents" => {
            let service = service_fn(|_: tonic::Request<()>| ready(channel_events::subscribe(context)));
            Grpc::new(ProstCodec::default()).server_streaming(service, request).await.into_response()
        }
        _ => next.run(request).await,
    }
}

async fn unary<In, Out, Call>(request: Request, call: impl Fn(In) -> Call) -> Response
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    Call: Future<Output = RpcResult<Out>>,
{
    let service = service_fn(|request: tonic::Request<In>| call(request.into_inner()));
    Grpc::new(ProstCodec::<Out, In>::default()).unary(service, request).await.into_response()
}

async fn empty<Out: Message + Default + 'static>(request: Request) -> Response {
    unary(request, |()| ready(Ok(tonic::Response::new(Out::default())))).await
}
