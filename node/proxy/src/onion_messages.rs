//! Serves `OnionMessageService`.

use crate::access::MacaroonCache;
use crate::config::LndConfig;
use crate::slot::InterceptorSlotHandle;
use axum::Router;
use futures::StreamExt as _;
use mux_proto::mux::proxy::v1::onion_message_service_server::{
    OnionMessageService, OnionMessageServiceServer, SERVICE_NAME,
};
use mux_proto::mux::proxy::v1::{
    ExchangeRequest, FindMessageRouteRequest, FindMessageRouteResponse, SendMessageRequest,
    SendMessageResponse,
};
use muxd_cln::backend::ClnNet;
use muxd_front_node::{Generation, LocalLnd};
use muxd_messenger::node::{MessageNode, NodeProblem};
use muxd_messenger::routes::{Graph, LndGraph, RouteFinder};
use muxd_messenger::{ExchangeStream, LndNode, Messenger};
use secp256k1::PublicKey;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

/// The size limit of a request. An onion message has at most 64 KiB.
const REQUEST_BYTES_MAX: usize = 66 << 10;

/// The transport of onion messages for the proxy's node. It does nothing until a replica calls it.
pub(crate) struct OnionMessages {
    pub(crate) messenger: Messenger,
    finder: Arc<RouteFinder>,
}

impl OnionMessages {
    pub(crate) fn new(
        config: &LndConfig,
        lnd: LocalLnd,
        slot: InterceptorSlotHandle,
        stop: &CancellationToken,
    ) -> Self {
        let (node, graph): (Arc<dyn MessageNode>, Arc<dyn Graph>) = match &config.cln {
            Some(cln) => {
                // This backend serves no gRPC calls, so it needs no macaroon.
                let net = ClnNet::at(cln.socket.clone(), Vec::new());
                (Arc::new(net.clone()), Arc::new(net))
            }
            None => {
                let node =
                    LndNode::new(config.peer_address_or_default(), move || Box::pin(node_id(slot.clone())));
                (Arc::new(node), Arc::new(LndGraph::new(lnd)))
            }
        };
        let finder = Arc::new(RouteFinder::new(graph));
        let asked = Arc::clone(&finder);
        let warnings = move || {
            let finder = Arc::clone(&asked);
            async move { finder.warnings().await }
        };
        Self { messenger: Messenger::new(node, warnings, stop), finder }
    }
}

async fn node_id(slot: InterceptorSlotHandle) -> Result<PublicKey, NodeProblem> {
    let problem = |why: &str| NodeProblem(format!("the proxy cannot get LND's public key: {why}"));
    let lnd = slot.lnd().map_err(|status| problem(status.message()))?;
    let info = lnd.checked_info().await.map_err(|error| problem(&error.to_string()))?;
    info.identity_pubkey.parse().map_err(|_| problem("GetInfo returned an invalid key"))
}

/// Returns the routes for one listener. Without `messages`, they return UNIMPLEMENTED.
pub(crate) fn routes(messages: Option<Arc<OnionMessages>>, slot: InterceptorSlotHandle) -> Router {
    let api = OnionMessageApi { messages, slot, macaroons: MacaroonCache::default() };
    let server = OnionMessageServiceServer::new(api).max_decoding_message_size(REQUEST_BYTES_MAX);
    Router::new().route_service(&format!("/{SERVICE_NAME}/{{*method}}"), server)
}

struct OnionMessageApi {
    messages: Option<Arc<OnionMessages>>,
    slot: InterceptorSlotHandle,
    macaroons: MacaroonCache,
}

impl OnionMessageApi {
    async fn authorize(&self, metadata: MetadataMap) -> Result<&OnionMessages, Status> {
        let messages = self.messages.as_deref().ok_or_else(|| {
            Status::unimplemented("this listener of the proxy carries no onion messages: use cluster.listen")
        })?;
        self.slot.fence.admit(Generation::of_caller(metadata.as_ref()))?;
        self.macaroons.check(&self.slot.lnd()?, &metadata.into_headers()).await?;
        Ok(messages)
    }
}

#[tonic::async_trait]
impl OnionMessageService for OnionMessageApi {
    type ExchangeStream = ExchangeStream;

    async fn exchange(
        &self,
        request: Request<Streaming<ExchangeRequest>>,
    ) -> Result<Response<ExchangeStream>, Status> {
        let (metadata, _, requests) = request.into_parts();
        let refused = Arc::clone(&self.slot.fence).refused(Generation::of_caller(metadata.as_ref()));
        let messages = self.authorize(metadata).await?;
        Ok(Response::new(messages.messenger.exchange(requests).await?.take_until(refused).boxed()))
    }

    async fn find_message_route(
        &self,
        request: Request<FindMessageRouteRequest>,
    ) -> Result<Response<FindMessageRouteResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let messages = self.authorize(metadata).await?;
        messages.finder.find(request).await.map(Response::new)
    }

    async fn send_message(
        &self,
        request: Request<SendMessageRequest>,
    ) -> Result<Response<SendMessageResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let messages = self.authorize(metadata).await?;
        messages.messenger.send(request).await.map(|()| Response::new(SendMessageResponse {}))
    }
}
