//! Streams new blocks. They come from the replicated state, so the stream survives the failure of a front node.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::relay;
use crate::handlers::shared::view::{best_tip, bytes};
use mux_proto::chainrpc::BlockEpoch;
use mux_proto::chainrpc::{GetBlockHashRequest, GetBlockHashResponse};
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

pub(super) type BlockStream = ReceiverStream<Result<BlockEpoch, Status>>;

/// `chainrpc.ChainNotifier/RegisterBlockEpochNtfn`: `known` is the client's best block, or empty.
pub(super) fn subscribe(context: &Arc<Context>, known: BlockEpoch) -> Response<BlockStream> {
    let ((sender, receiver), context) = (mpsc::channel(1), Arc::clone(context));
    let known = Some(known).filter(|known| known.height != 0 && known.hash.iter().any(|byte| *byte != 0));
    task::spawn(async move { context.serve_subscription(&sender, deliver(&context, known, &sender)).await });
    Response::new(ReceiverStream::new(receiver))
}

async fn deliver(
    context: &Context,
    mut last: Option<BlockEpoch>,
    sender: &mpsc::Sender<Result<BlockEpoch, Status>>,
) -> Result<(), ApiError> {
    context.consensus.read_barrier().await?;
    let mut applied = context.applied();
    loop {
        applied.mark_unchanged();
        let tip = context
            .read_cluster(best_tip)
            .filter(|tip| tip.hash != [0; 32])
            .map(|tip| BlockEpoch { hash: bytes(&tip.hash), height: tip.height });
        let next = match (tip, &last) {
            (Some(tip), Some(last)) if tip.height.saturating_sub(last.height) > 1 => {
                block_at(context, last.height + 1).await
            }
            // A different hash at the same height is a reorganization.
            (Some(tip), _) if last.as_ref().is_none_or(|last| tip.height >= last.height && tip != *last) => {
                Ok(tip)
            }
            _ if applied.changed().await.is_ok() => continue,
            _ => return Ok(()),
        };
        last = next.as_ref().ok().cloned();
        if sender.send(next).await.is_err() || last.is_none() {
            return Ok(());
        }
    }
}

/// Fetches an earlier block from a front node, because the state has only the latest.
async fn block_at(context: &Context, height: u32) -> Result<BlockEpoch, Status> {
    let request = GetBlockHashRequest { block_height: height.into() };
    let found: GetBlockHashResponse =
        relay::first(context, "/chainrpc.ChainKit/GetBlockHash", request).await?;
    Ok(BlockEpoch { hash: found.block_hash, height })
}
