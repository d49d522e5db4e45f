use std::sync::{Arc, atomic::Ordering};

use mux_proto::lndsim::v1::{self as ctl, control_server::Control};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{
    super::core::{Command, Core, HtlcKey, Input, Rejected, Reply},
    NodeService, RpcResult,
    lazy_headers::ResponseStream,
    load,
    node::NodeRuntime,
};

/// Maximum number of outcomes buffered for one subscriber.
const OUTCOME_CAPACITY: usize = 256;

const WRONG_REPLY: &str = "the simulated node returned a reply of the wrong type for this command";

impl NodeService {
    #[allow(clippy::result_large_err)] // tonic's own error type
    fn run(&self, command: Command) -> Result<Reply, Status> {
        self.node.apply(Input::Command(Box::new(command))).map_err(|rejected| {
            let text = rejected.to_string();
            match rejected {
                Rejected::NotFound(_) => Status::not_found(text),
                Rejected::Invalid(_) => Status::invalid_argument(text),
                Rejected::Precondition(_) | Rejected::SlotTaken => Status::failed_precondition(text),
                Rejected::Exhausted(_) => Status::resource_exhausted(text),
                Rejected::Exists(_) => Status::already_exists(text),
            }
        })
    }

    #[allow(clippy::result_large_err)] // tonic's own error type
    fn done(&self, command: Command) -> RpcResult<ctl::Empty> {
        self.run(command).map(|_| Response::new(ctl::Empty {}))
    }

    #[allow(clippy::result_large_err)] // tonic's own error type
    fn chain(&self, command: Command) -> RpcResult<ctl::ChainView> {
        match self.run(command)? {
            Reply::Chain(view) => Ok(Response::new(view)),
            _ => Err(Status::internal(WRONG_REPLY)),
        }
    }
}

/// Implements the `lndsim.v1.Control` gRPC service.
#[tonic::async_trait]
impl Control for NodeService {
    type StreamLedgerStream = ResponseStream<ctl::HtlcEntry>;
    type SubscribeOutcomesStream = ResponseStream<ctl::Outcome>;
    type OfferBatchesStream = ResponseStream<ctl::VerdictBatch>;

    async fn get_state(&self, _request: Request<ctl::GetStateRequest>) -> RpcResult<ctl::GetStateResponse> {
        Ok(Response::new(self.node.read(|core| core.state())))
    }

    async fn get_ledger(
        &self,
        _request: Request<ctl::GetLedgerRequest>,
    ) -> RpcResult<ctl::GetLedgerResponse> {
        Ok(Response::new(self.node.read(|core| core.ledger())))
    }

    async fn stream_ledger(
        &self,
        request: Request<ctl::StreamLedgerRequest>,
    ) -> RpcResult<Self::StreamLedgerStream> {
        let skip = usize::try_from(request.into_inner().skip).unwrap_or(usize::MAX);
        let keys = self.node.read(Core::htlc_keys).into_iter().skip(skip);
        let node = Arc::clone(&self.node);
        let entries = keys.filter_map(move |key| node.read(|core| core.htlc(key)).map(Ok));
        Ok(Response::new(Box::pin(tokio_stream::iter(entries))))
    }

    async fn add_htlc(&self, request: Request<ctl::AddHtlcRequest>) -> RpcResult<ctl::AddHtlcResponse> {
        let command = match request.metadata().get(crate::payer::IDEMPOTENCY_KEY) {
            None => Command::AddHtlc(request.into_inner()),
            Some(value) => {
                let id = value.to_str().ok().and_then(|text| text.parse().ok());
                let id =
                    id.ok_or_else(|| Status::invalid_argument("the idempotency key must be a number"))?;
                Command::AddHtlcOnce(id, request.into_inner())
            }
        };
        match self.run(command)? {
            Reply::Added(key) => {
                Ok(Response::new(ctl::AddHtlcResponse { chan_id: key.chan_id, htlc_id: key.htlc_id }))
            }
            _ => Err(Status::internal(WRONG_REPLY)),
        }
    }

    async fn add_htlcs(&self, request: Request<ctl::AddHtlcsRequest>) -> RpcResult<ctl::AddHtlcsResponse> {
        match self.run(Command::AddHtlcs(request.into_inner()))? {
            Reply::AddedTogether(keys) => {
                let added =
                    |key: HtlcKey| ctl::AddHtlcResponse { chan_id: key.chan_id, htlc_id: key.htlc_id };
                Ok(Response::new(ctl::AddHtlcsResponse { htlcs: keys.into_iter().map(added).collect() }))
            }
            _ => Err(Status::internal(WRONG_REPLY)),
        }
    }

    async fn offer_batches(
        &self,
        request: Request<Streaming<ctl::HtlcBatch>>,
    ) -> RpcResult<Self::OfferBatchesStream> {
        Ok(Response::new(load::serve(Arc::clone(&self.node), request.into_inner())))
    }

    async fn get_htlc(&self, request: Request<ctl::GetHtlcRequest>) -> RpcResult<ctl::HtlcEntry> {
        let request = request.into_inner();
        let key = HtlcKey { chan_id: request.chan_id, htlc_id: request.htlc_id };
        let entry = self.node.read(|core| core.htlc(key));
        entry.map(Response::new).ok_or_else(|| Status::not_found(format!("no HTLC {key}")))
    }

    async fn subscribe_outcomes(
        &self,
        request: Request<ctl::SubscribeOutcomesRequest>,
    ) -> RpcResult<Self::SubscribeOutcomesStream> {
        let (sender, receiver) = mpsc::channel(OUTCOME_CAPACITY);
        let from = request.into_inner().from_seq.max(1);
        tokio::spawn(follow_outcomes(Arc::clone(&self.node), from, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn fail_htlc(&self, request: Request<ctl::FailHtlcRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::FailHtlc(request.into_inner()))
    }

    async fn open_channel(
        &self,
        request: Request<ctl::OpenChannelRequest>,
    ) -> RpcResult<ctl::OpenChannelResponse> {
        let request = request.into_inner();
        if !request.remote_alias.is_empty() {
            self.node.aliases.lock().insert(request.remote_pubkey.clone(), request.remote_alias.clone());
        }
        match self.run(Command::OpenChannel(request))? {
            Reply::Opened(chan_id, channel_point) => {
                Ok(Response::new(ctl::OpenChannelResponse { chan_id, channel_point }))
            }
            _ => Err(Status::internal(WRONG_REPLY)),
        }
    }

    async fn peer_disconnect(&self, request: Request<ctl::ChannelRef>) -> RpcResult<ctl::Empty> {
        self.done(Command::PeerDisconnect(request.into_inner()))
    }

    async fn peer_reconnect(&self, request: Request<ctl::ChannelRef>) -> RpcResult<ctl::Empty> {
        self.done(Command::PeerReconnect(request.into_inner()))
    }

    async fn peer_flap(&self, request: Request<ctl::ChannelRef>) -> RpcResult<ctl::Empty> {
        self.done(Command::PeerFlap(request.into_inner()))
    }

    async fn force_close(&self, request: Request<ctl::ForceCloseRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::ForceClose(request.into_inner()))
    }

    async fn set_stage_limit(&self, request: Request<ctl::SetStageLimitRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::SetStageLimit(request.into_inner()))
    }

    async fn stop_signing(&self, request: Request<ctl::StopSigningRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::StopSigning(request.into_inner()))
    }

    async fn set_downstream(&self, request: Request<ctl::SetDownstreamRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::SetDownstream(request.into_inner()))
    }

    async fn set_paying(&self, request: Request<ctl::SetPayingRequest>) -> RpcResult<ctl::Empty> {
        if let Some(port) = request.get_ref().neighbour_port {
            self.node.neighbour_port.store(port, Ordering::Relaxed);
        }
        self.done(Command::SetPaying(request.into_inner()))
    }

    async fn get_payouts(
        &self,
        _request: Request<ctl::GetPayoutsRequest>,
    ) -> RpcResult<ctl::GetPayoutsResponse> {
        Ok(Response::new(self.node.payouts()))
    }

    async fn mine_blocks(&self, request: Request<ctl::MineBlocksRequest>) -> RpcResult<ctl::ChainView> {
        self.chain(Command::MineBlocks(request.into_inner()))
    }

    async fn set_height(&self, request: Request<ctl::SetHeightRequest>) -> RpcResult<ctl::ChainView> {
        self.chain(Command::SetHeight(request.into_inner()))
    }

    async fn reorg(&self, request: Request<ctl::ReorgRequest>) -> RpcResult<ctl::ChainView> {
        self.chain(Command::Reorg(request.into_inner()))
    }

    async fn set_chain_view(&self, request: Request<ctl::SetChainViewRequest>) -> RpcResult<ctl::ChainView> {
        self.chain(Command::SetChainView(request.into_inner()))
    }

    async fn stop_chain_backend(
        &self,
        request: Request<ctl::StopChainBackendRequest>,
    ) -> RpcResult<ctl::Empty> {
        self.done(Command::StopChainBackend(request.into_inner()))
    }

    async fn set_flags(&self, request: Request<ctl::SetFlagsRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::SetFlags(request.into_inner()))
    }

    async fn set_wallet_state(&self, request: Request<ctl::SetWalletStateRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::SetWalletState(request.into_inner()))
    }

    async fn restart(&self, request: Request<ctl::RestartRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::Restart(request.into_inner()))
    }

    async fn cut_streams(&self, request: Request<ctl::CutStreamsRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::CutStreams(request.into_inner()))
    }

    async fn freeze_reads(&self, request: Request<ctl::FreezeReadsRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::FreezeReads(request.into_inner()))
    }

    async fn drop_final_events(
        &self,
        request: Request<ctl::DropFinalEventsRequest>,
    ) -> RpcResult<ctl::Empty> {
        self.done(Command::DropFinalEvents(request.into_inner()))
    }

    async fn rotate_tls_cert(&self, _request: Request<ctl::RotateTlsCertRequest>) -> RpcResult<ctl::Empty> {
        self.done(Command::RotateTlsCert)
    }
}

/// Sends every outcome once, in order, until the subscriber disconnects.
async fn follow_outcomes(
    node: Arc<NodeRuntime>,
    from: u64,
    sender: mpsc::Sender<Result<ctl::Outcome, Status>>,
) {
    let mut changed = node.changed.subscribe();
    let mut next = from;
    loop {
        let batch = node.read(|core| core.outcomes_from(next, OUTCOME_CAPACITY));
        let empty = batch.is_empty();
        for outcome in batch {
            next = outcome.seq.saturating_add(1);
            if sender.send(Ok(outcome)).await.is_err() {
                return;
            }
        }
        if empty {
            tokio::select! {
                result = changed.changed() => if result.is_err() { return },
                () = sender.closed() => return,
                () = node.stop.cancelled() => return,
            }
        }
    }
}
