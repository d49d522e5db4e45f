//! The stream of accepted HTLC sets: first the sets that are currently waiting, then each new one.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::events::next_events;
use crate::handlers::shared::view::bytes;
use mux_proto::lnmux::SubscribeInvoiceAcceptedResponse;
use mux_raft::machine::ScopedState;
use mux_raft::machine::model::EventKind;
use mux_raft::types::{PaymentHash, SetId};
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// Number of sets that are queued for a slow subscriber. Reading pauses while the queue is full, so no set is lost.
const QUEUE: usize = 256;

type Item = Result<SubscribeInvoiceAcceptedResponse, Status>;
pub(super) type AcceptedStream = ReceiverStream<Item>;

pub(super) async fn subscribe(context: &Arc<Context>) -> RpcResult<AcceptedStream> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    // Read the waiting sets and the event sequence number together, so that no set is missed between the two.
    let (waiting, sequence) =
        context.read(|state| (accepted(state), state.unscoped().receiving.event_sequence()));
    let (sender, receiver) = mpsc::channel(QUEUE);
    let context = Arc::clone(context);
    task::spawn(async move {
        context.serve_subscription(&sender, deliver(&context, waiting, sequence, &sender)).await;
    });
    Ok(Response::new(ReceiverStream::new(receiver)))
}

fn accepted(state: ScopedState<'_>) -> Vec<(PaymentHash, SetId)> {
    let sets = state.accepted_sets();
    sets.filter_map(|invoice| Some((invoice.hash, invoice.set.as_ref()?.id?))).collect()
}

async fn deliver(
    context: &Context,
    waiting: Vec<(PaymentHash, SetId)>,
    mut after: u64,
    sender: &mpsc::Sender<Item>,
) -> Result<(), ApiError> {
    for (hash, set_id) in waiting {
        if sender.send(Ok(response(hash, set_id))).await.is_err() {
            return Ok(());
        }
    }
    let mut applied = context.applied();
    loop {
        // Mark the state as seen before reading it, so that no change is missed.
        applied.mark_unchanged();
        let page = next_events(context, after).await?;
        if page.follows_pruning {
            let why =
                "the subscriber was too slow and missed events that are no longer kept; subscribe again";
            return Err(ApiError::OutOfRange(why.into()));
        }
        after = page.reached;
        for event in &page.events {
            if let EventKind::Accepted { set_id, .. } = event.kind
                && sender.send(Ok(response(event.hash, set_id))).await.is_err()
            {
                return Ok(());
            }
        }
        if !page.is_full && applied.changed().await.is_err() {
            return Ok(());
        }
    }
}

fn response(hash: PaymentHash, set_id: SetId) -> SubscribeInvoiceAcceptedResponse {
    SubscribeInvoiceAcceptedResponse { hash: bytes(&hash.0), set_id: bytes(&set_id.0) }
}
