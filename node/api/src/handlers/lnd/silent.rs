//! Serves the subscriptions to events that never happen to the virtual node. Clients keep them open, and take an error
//! for a lost connection.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use mux_proto::lnrpc::ChanBackupSnapshot;
use mux_raft::types::Scope;
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

pub(super) type EventStream<T> = ReceiverStream<Result<T, Status>>;

/// Returns a stream without messages, which ends like every other subscription.
pub(super) fn subscribe<T: Send + 'static>(context: &Arc<Context>) -> RpcResult<EventStream<T>> {
    let ((sender, receiver), context) = (mpsc::channel(1), Arc::clone(context));
    task::spawn(async move { context.serve_subscription(&sender, std::future::pending()).await });
    Ok(Response::new(ReceiverStream::new(receiver)))
}

/// Refuses a caller that sees the front nodes' channels, because it would take silence to mean that its backup is current.
pub(super) fn subscribe_channel_backups(
    context: &Arc<Context>,
) -> RpcResult<EventStream<ChanBackupSnapshot>> {
    if context.scope() == Scope::Cluster {
        return Err(Status::unimplemented(
            "SubscribeChannelBackups is not served here: each front node has its own channel backup, so subscribe \
             at each of them",
        ));
    }
    subscribe(context)
}
