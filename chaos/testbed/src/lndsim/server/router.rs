use std::sync::Arc;

use futures::{StreamExt as _, stream};
use mux_proto::lndsim::routerrpc::{
    ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, HtlcEvent, SubscribeHtlcEventsRequest,
    SubscribedEvent, htlc_event, router_server::Router,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream};
use tonic::{Request, Status, Streaming};

use super::{
    NodeService, RpcResult,
    conn::ConnId,
    guard, interceptor,
    lazy_headers::{ResponseStream, lazy},
};

/// Number of HTLCs buffered between the core and the connection. Once this buffer and the HTTP/2 window are full, a
/// client that does not read blocks LND.
const BODY_CAPACITY: usize = 1;

/// Implements the `routerrpc.Router` gRPC service.
#[tonic::async_trait]
impl Router for NodeService {
    type HtlcInterceptorStream = ResponseStream<ForwardHtlcInterceptRequest>;
    type SubscribeHtlcEventsStream = ResponseStream<HtlcEvent>;

    async fn htlc_interceptor(
        &self,
        request: Request<Streaming<ForwardHtlcInterceptResponse>>,
    ) -> RpcResult<Self::HtlcInterceptorStream> {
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
    ) -> RpcResult<Self::SubscribeHtlcEventsStream> {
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
