use std::sync::Arc;

use futures::StreamExt as _;
use mux_proto::lnrpc::{
    AddInvoiceResponse, BakeMacaroonRequest, BakeMacaroonResponse, ChanInfoRequest, ChannelCloseUpdate,
    ChannelEdge, ChannelEventSubscription, ChannelEventUpdate, CheckMacPermRequest, CheckMacPermResponse,
    CloseChannelRequest, CloseStatusUpdate, ClosedChannelsRequest, ClosedChannelsResponse, GetInfoRequest,
    GetInfoResponse, Invoice, LightningNode, ListChannelsRequest, ListChannelsResponse,
    ListMacaroonIDsRequest, ListMacaroonIDsResponse, ListPaymentsRequest, ListPaymentsResponse,
    ListPeersRequest, ListPeersResponse, LookupHtlcResolutionRequest, LookupHtlcResolutionResponse, NodeInfo,
    NodeInfoRequest, PendingChannelsRequest, PendingChannelsResponse, PendingUpdate,
    close_status_update::Update, lightning_server::Lightning,
};
use mux_raft::types::Preimage;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream};
use tonic::{Request, Response, Status};

use super::{
    super::core::{BlockingQuery, Input, Reply, ResolutionLookupError},
    NodeService, RpcResult, guard,
    lazy_headers::{ResponseStream, lazy},
    node::NodeRuntime,
};

/// Number of messages on a `CloseChannel` stream.
const CLOSE_CAPACITY: usize = 2;

/// Implements the `lnrpc.Lightning` gRPC service.
#[tonic::async_trait]
impl Lightning for NodeService {
    async fn get_info(&self, request: Request<GetInfoRequest>) -> RpcResult<GetInfoResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/GetInfo")?;
        self.node.until_unblocked(BlockingQuery::BestBlock).await;
        let uris = self.node.uri.get().into_iter().cloned().collect();
        Ok(Response::new(GetInfoResponse { uris, ..self.node.read(|core| core.get_info()) }))
    }

    async fn list_channels(&self, request: Request<ListChannelsRequest>) -> RpcResult<ListChannelsResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/ListChannels")?;
        self.node.until_unblocked(BlockingQuery::Channels).await;
        Ok(Response::new(self.node.read(|core| core.list_channels(request.get_ref()))))
    }

    async fn list_peers(&self, request: Request<ListPeersRequest>) -> RpcResult<ListPeersResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/ListPeers")?;
        Ok(Response::new(super::peers::list(&self.node)))
    }

    async fn get_chan_info(&self, request: Request<ChanInfoRequest>) -> RpcResult<ChannelEdge> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/GetChanInfo")?;
        self.node.until_unblocked(BlockingQuery::Graph).await;
        let edge = self.node.read(|core| core.get_chan_info(request.get_ref()));
        edge.map(Response::new).ok_or_else(|| Status::not_found("edge not found"))
    }

    async fn get_node_info(&self, request: Request<NodeInfoRequest>) -> RpcResult<NodeInfo> {
        if request.get_ref().include_channels {
            return Err(Status::unimplemented("the simulated LND knows only the aliases of other nodes"));
        }
        guard::check(&self.node, &request, "/lnrpc.Lightning/GetNodeInfo")?;
        let pub_key = request.into_inner().pub_key;
        let alias = self.node.aliases.lock().get(&pub_key).cloned();
        let alias = alias.ok_or_else(|| Status::not_found("unable to find node"))?;
        Ok(Response::new(NodeInfo {
            node: Some(LightningNode { pub_key, alias, ..Default::default() }),
            ..Default::default()
        }))
    }

    async fn subscribe_channel_events(
        &self,
        request: Request<ChannelEventSubscription>,
    ) -> RpcResult<ResponseStream<ChannelEventUpdate>> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/SubscribeChannelEvents")?;
        self.node.started().await;
        let events = BroadcastStream::new(self.node.channel_events.subscribe());
        lazy(Box::pin(events.map(|event| {
            event.map_err(|_| Status::unknown("events were dropped because the subscriber read too slowly"))
        })))
        .await
    }

    async fn lookup_htlc_resolution(
        &self,
        request: Request<LookupHtlcResolutionRequest>,
    ) -> RpcResult<LookupHtlcResolutionResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/LookupHtlcResolution")?;
        self.node.until_unblocked(BlockingQuery::Resolutions).await;
        let found = self.node.read(|core| core.lookup_resolution(*request.get_ref()));
        found.map(Response::new).map_err(|missing| match missing {
            ResolutionLookupError::NotStored => Status::unavailable(missing.to_string()),
            ResolutionLookupError::Unknown => Status::not_found(missing.to_string()),
        })
    }

    async fn pending_channels(
        &self,
        request: Request<PendingChannelsRequest>,
    ) -> RpcResult<PendingChannelsResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/PendingChannels")?;
        self.node.until_unblocked(BlockingQuery::BestBlock).await;
        Ok(Response::new(self.node.read(|core| core.pending_channels())))
    }

    async fn closed_channels(
        &self,
        request: Request<ClosedChannelsRequest>,
    ) -> RpcResult<ClosedChannelsResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/ClosedChannels")?;
        Ok(Response::new(self.node.read(|core| core.closed_channels(*request.get_ref()))))
    }

    async fn bake_macaroon(&self, request: Request<BakeMacaroonRequest>) -> RpcResult<BakeMacaroonResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/BakeMacaroon")?;
        let uris = request.into_inner().permissions.into_iter().map(|permission| permission.action);
        let macaroon = hex::encode(self.node.macaroons.bake(uris.collect()));
        Ok(Response::new(BakeMacaroonResponse { macaroon }))
    }

    async fn check_macaroon_permissions(
        &self,
        request: Request<CheckMacPermRequest>,
    ) -> RpcResult<CheckMacPermResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/CheckMacaroonPermissions")?;
        if self.node.macaroons.are_off {
            // Some LND versions crash with a nil pointer dereference on this call if macaroons are disabled.
            self.node.kill();
            return Err(Status::unavailable(
                "the simulated LND crashed, as real LND does on this call with --no-macaroons",
            ));
        }
        let CheckMacPermRequest { macaroon, full_method, .. } = request.get_ref();
        let verified = self.node.macaroons.verify(macaroon, full_method, self.node.now_ms());
        verified.map_err(Status::invalid_argument)?;
        Ok(Response::new(CheckMacPermResponse { valid: true }))
    }

    async fn list_macaroon_i_ds(
        &self,
        request: Request<ListMacaroonIDsRequest>,
    ) -> RpcResult<ListMacaroonIDsResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/ListMacaroonIDs")?;
        if self.node.macaroons.are_off {
            return Err(Status::unknown(
                "macaroon authentication disabled, remove --no-macaroons flag to enable",
            ));
        }
        Ok(Response::new(ListMacaroonIDsResponse { root_key_ids: vec![0] }))
    }

    async fn list_payments(&self, request: Request<ListPaymentsRequest>) -> RpcResult<ListPaymentsResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/ListPayments")?;
        let page = self.node.read(|core| core.list_payments(request.get_ref()));
        page.map(Response::new).map_err(|rejected| Status::unknown(rejected.to_string()))
    }

    async fn add_invoice(&self, request: Request<Invoice>) -> RpcResult<AddInvoiceResponse> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/AddInvoice")?;
        let bytes = request.get_ref().r_preimage.as_ref();
        let invalid = |_| Status::unknown(format!("invalid preimage length of {}, want 32", bytes.len()));
        let hash = Preimage(bytes.try_into().map_err(invalid)?).payment_hash();
        self.node.apply(Input::AddInvoice(hash)).map_err(|rejected| Status::unknown(rejected.to_string()))?;
        Ok(Response::new(AddInvoiceResponse { r_hash: hash.0.to_vec().into(), ..Default::default() }))
    }

    async fn close_channel(
        &self,
        request: Request<CloseChannelRequest>,
    ) -> RpcResult<ResponseStream<CloseStatusUpdate>> {
        guard::check(&self.node, &request, "/lnrpc.Lightning/CloseChannel")?;
        self.node.until_unblocked(BlockingQuery::BestBlock).await;
        let reply = self.node.apply(Input::CloseChannel(request.into_inner()));
        let reply = reply.map_err(|rejected| Status::unknown(rejected.to_string()))?;
        let Reply::Closing(chan_id, txid) = reply else {
            return Err(Status::internal(
                "the simulated node returned a reply of the wrong type for this command",
            ));
        };
        let (sender, receiver) = mpsc::channel(CLOSE_CAPACITY);
        tokio::spawn(follow_close(Arc::clone(&self.node), chan_id, txid, sender));
        lazy(Box::pin(ReceiverStream::new(receiver))).await
    }
}

/// Sends one update when the closing transaction is broadcast, and another when it confirms.
async fn follow_close(
    node: Arc<NodeRuntime>,
    chan_id: u64,
    txid: [u8; 32],
    sender: mpsc::Sender<Result<CloseStatusUpdate, Status>>,
) {
    let pending = PendingUpdate { txid: txid.to_vec().into(), output_index: 0, ..Default::default() };
    let closed = ChannelCloseUpdate { closing_txid: txid.to_vec().into(), success: true };
    let mut changed = node.changed.subscribe();
    let message = |update| Ok(CloseStatusUpdate { update: Some(update) });
    if sender.send(message(Update::ClosePending(pending))).await.is_err() {
        return;
    }
    while !node.read(|core| core.is_close_confirmed(chan_id)) {
        tokio::select! {
            result = changed.changed() => if result.is_err() { return },
            () = sender.closed() => return,
        }
    }
    drop(sender.send(message(Update::ChanClose(closed))).await);
}
