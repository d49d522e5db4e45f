use super::{super::core::BlockingQuery, NodeService, RpcResult, guard};
use mux_proto::chainrpc::{
    GetBlockHashRequest, GetBlockHashResponse, GetBlockRequest, GetBlockResponse, chain_kit_server::ChainKit,
};
use tonic::{Request, Response, Status};

/// `chainrpc.ChainKit`. LND passes on the errors of its backend; these are btcd's.
#[tonic::async_trait]
impl ChainKit for NodeService {
    async fn get_block_hash(&self, request: Request<GetBlockHashRequest>) -> RpcResult<GetBlockHashResponse> {
        guard::check(&self.node, &request, "/chainrpc.ChainKit/GetBlockHash")?;
        self.node.until_unblocked(BlockingQuery::BestBlock).await;
        let height = u32::try_from(request.get_ref().block_height).ok();
        let hash = self.node.read(|core| core.block_hash(height?));
        let hash = hash.ok_or_else(|| Status::unknown("-1: Block number out of range"))?;
        Ok(Response::new(GetBlockHashResponse { block_hash: hash.to_vec().into() }))
    }

    async fn get_block(&self, request: Request<GetBlockRequest>) -> RpcResult<GetBlockResponse> {
        guard::check(&self.node, &request, "/chainrpc.ChainKit/GetBlock")?;
        self.node.until_unblocked(BlockingQuery::BestBlock).await;
        let hash = <[u8; 32]>::try_from(&request.get_ref().block_hash[..]).ok();
        let block = self.node.read(|core| core.raw_block(&hash?));
        let block = block.ok_or_else(|| Status::unknown("-5: Block not found"))?;
        Ok(Response::new(GetBlockResponse { raw_block: block.into() }))
    }
}
