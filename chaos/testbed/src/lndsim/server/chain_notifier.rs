use futures::{StreamExt as _, stream};
use mux_proto::{
    chainrpc::{BlockEpoch, chain_notifier_server::ChainNotifier},
    lndsim::v1::Power,
};
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Request, Status};

use super::{
    super::core::{BlockingQuery, Input},
    NodeService, RpcResult, guard,
    lazy_headers::{ResponseStream, lazy},
};

/// Implements the `chainrpc.ChainNotifier` gRPC service.
#[tonic::async_trait]
impl ChainNotifier for NodeService {
    async fn register_block_epoch_ntfn(
        &self,
        request: Request<BlockEpoch>,
    ) -> RpcResult<ResponseStream<BlockEpoch>> {
        guard::check(&self.node, &request, "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn")?;
        if self.node.read(|core| core.power()) != Power::ServerActive {
            let text = "chain notifier RPC is still in the process of starting";
            return Err(Status::unavailable(text));
        }
        let known = request.into_inner();
        // LND uses the starting block only if both hash and height are set (lnrpc/chainrpc/chain_server.go).
        let knows = known.hash.iter().any(|byte| *byte != 0) && known.height != 0;
        if knows {
            drop(self.node.apply(Input::MissedBlocksRequested));
        }
        let query = if knows { BlockingQuery::BlocksSince } else { BlockingQuery::Blocks };
        self.node.until_unblocked(query).await;
        let (blocks, backlog) = self.node.watch_blocks(|core| {
            if knows { core.epochs_above(known.height) } else { vec![core.tip_epoch()] }
        });
        let blocks = BroadcastStream::new(blocks).map(|epoch| {
            epoch.map_err(|_| Status::unknown("events were dropped because the subscriber read too slowly"))
        });
        lazy(Box::pin(stream::iter(backlog.into_iter().map(Ok)).chain(blocks))).await
    }
}
