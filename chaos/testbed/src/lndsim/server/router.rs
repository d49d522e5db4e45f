use std::sync::Arc;

use futures::{StreamExt as _, stream};
use mux_proto::lnrpc::Payment;
use mux_proto::routerrpc::{
    ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, HtlcEvent, RouteFeeRequest, RouteFeeResponse,
    SendPaymentRequest, SubscribeHtlcEventsRequest, SubscribedEvent, TrackPaymentRequest, htlc_event,
    router_server::Router,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream};
use tonic::{Request, Response, Status, Streaming};

use super::super::core::BlockingQuery;
use super::{
    NodeService, RpcResult,
    conn::ConnId,
    guard, interceptor,
    lazy_headers::{ResponseStream, lazy},
    paying,
};

/// Number of HTLCs buffered between the core and the connection. Once this buffer and the HTTP/2 window are full, a
/// client that does not read blocks LND.
const BODY_CAPACITY: usize = 1;

/// Implements the `routerrpc.Router` gRPC service.
#[tonic::async_trait]
impl Router for NodeService {
    async fn send_payment_v2(
        &self,
        request: Request<SendPaymentRequest>,
    ) -> RpcResult<ResponseStream<Payment>> {
        paying::send(&self.node, request).await
    }

    async fn track_payment_v2(
        &self,
        request: Request<TrackPaymentRequest>,
    ) -> RpcResult<ResponseStream<Payment>> {
        paying::track(&self.node, request).await
    }

    async fn estimate_route_fee(&self, request: Request<RouteFeeRequest>) -> RpcResult<RouteFeeResponse> {
        guard::check(&self.node, &request, "/routerrpc.Router/EstimateRouteFee")?;
        self.node.until_unblocked(BlockingQuery::BestBlock).await;
        let estimate = self.node.read(|core| core.estimate_route_fee(request.get_ref()));
        let estimate = estimate.map_err(|rejected| Status::unknown(rejected.to_string()))?;
        if !request.get_ref().payment_request.is_empty() {
            paying::probe(&self.node, request.into_inner()).await?;
        }
        Ok(Response::new(estimate))
    }

    async fn htlc_interceptor(
        &self,
        request: Request<Streaming<ForwardHtlcInterceptResponse>>,
    ) -> RpcResult<ResponseStream<ForwardHtlcInterceptRequest>> {
        guard::check(&self.node, &request, "/routerrpc.Router/HtlcInterceptor")?;
        let conn = request.extensions().get::<ConnId>().copied();
        let port = self.node.open_stream(conn).map_err(|refused| Status::unknown(refused.to_string()))?;
        let (sender, receiver) = mpsc::channel(BODY_CAPACITY);
        tokio::spawn(interceptor::run(Arc::clone(&self.node), port, request.into_inner(), sender));
        lazy(Box::pin(ReceiverStream::new(receiver))).await
    }

    async fn subscribe_htlc_events(
        &self,
        request: Request<SubscribeHtlcEventsRequest>,
    ) -> RpcResult<ResponseStream<HtlcEvent>> {
        guard::check(&self.node, &request, "/routerrpc.Router/SubscribeHtlcEvents")?;
        self.node.started().await;
        let events = BroadcastStream::new(self.node.htlc_events.subscribe());
        let first = HtlcEvent {
            event: Some(htlc_event::Event::SubscribedEvent(SubscribedEvent {})),
            ..HtlcEvent::default()
        };
        let events = events.map(|event| {
            event.map_err(|_| Status::unknown("events were dropped because the subscriber read too slowly"))
        });
        lazy(Box::pin(stream::once(async { Ok(first) }).chain(events))).await
    }
}
