//! The event stream. A subscriber passes the last sequence number that it has seen and receives all later events. Any
//! replica can serve the stream; a lagging replica delivers the events later.

use super::cancel_invoice::payment_hash;
use super::context::Context;
use super::error::ApiError;
use super::{RpcResult, view};
use mux_proto::mux::v1 as proto;
use mux_raft::machine::model::Event;
use mux_raft::types::PaymentHash;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The response header with the sequence number after which the stream starts.
pub const AFTER_SEQUENCE: &str = "mux-after-sequence";

/// Number of events per read. The state machine cannot apply entries during a read.
pub(super) const BATCH: usize = 256;

/// Number of events that are queued for a slow subscriber. Reading pauses while the queue is full, so no event is lost.
const QUEUE: usize = 256;

pub(super) type EventStream = ReceiverStream<Result<proto::SubscribeEventsResponse, Status>>;

pub(super) async fn subscribe_events(
    context: &Arc<Context>,
    request: Request<proto::SubscribeEventsRequest>,
) -> RpcResult<EventStream> {
    let request = request.into_inner();
    let only = if request.hash.is_empty() { None } else { Some(payment_hash(&request.hash)?) };
    let after = if request.from_now {
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        context.read(mux_raft::machine::State::event_sequence)
    } else {
        check_sequence_exists(context, request.after_sequence).await?;
        context.check_resumable("after_sequence", request.after_sequence)?;
        request.after_sequence
    };
    let (sender, receiver) = mpsc::channel(QUEUE);
    let context = Arc::clone(context);
    tokio::spawn(async move {
        let delivery = async {
            tokio::select! {
                biased;
                error = context.gap_found("after_sequence", after) => Err(error),
                end = deliver(&context, after, only, &sender) => end,
            }
        };
        context.serve_subscription(&sender, delivery).await;
    });
    let mut response = Response::new(ReceiverStream::new(receiver));
    response.metadata_mut().insert(AFTER_SEQUENCE, after.into());
    Ok(response)
}

/// Rejects a sequence number that the cluster has not reached. Such a number comes from another cluster or from before
/// a restore, and the subscriber would miss all events up to it. Without a quorum the check is skipped.
async fn check_sequence_exists(context: &Context, after: u64) -> Result<(), ApiError> {
    let last = || context.read(mux_raft::machine::State::event_sequence);
    if after <= last() || context.consensus.read_barrier().await.is_err() || after <= last() {
        return Ok(());
    }
    Err(ApiError::OutOfRange(format!(
        "event {after} does not exist yet, the latest event is {}: if this is a different cluster or it was restored \
         from a backup, list the invoices, then subscribe with from_now",
        last()
    )))
}

/// Returns the next batch of events after a sequence number. Uses a blocking thread only for archived events.
pub(super) async fn next_events(context: &Context, after: u64) -> Result<Vec<Event>, ApiError> {
    let recent = context.read(|state| {
        let is_recent = after.saturating_add(1) >= state.first_event_in_memory();
        is_recent.then(|| state.events_after(after).take(BATCH).cloned().collect())
    });
    match recent {
        Some(events) => Ok(events),
        None => context.look_up(move |cell| cell.list_events(after, BATCH)).await,
    }
}

async fn deliver(
    context: &Context,
    mut after: u64,
    only: Option<PaymentHash>,
    sender: &mpsc::Sender<Result<proto::SubscribeEventsResponse, Status>>,
) -> Result<(), ApiError> {
    let mut applied = context.consensus.state().watch();
    loop {
        // Mark the state as seen before reading it, so that no change is missed.
        applied.mark_unchanged();
        let batch = next_events(context, after).await?;
        if let Some(first) = batch.first()
            && context.read(|state| state.are_events_pruned(after, first.sequence))
        {
            let why = format!(
                "events before {} are no longer kept: list the invoices, then subscribe from there",
                first.sequence
            );
            return Err(ApiError::OutOfRange(why));
        }
        let full = batch.len() == BATCH;
        let is_wanted = |event: &&Event| only.is_none_or(|hash| hash == event.hash);
        let addresses = context.addresses_of(batch.iter().filter(is_wanted)).await?;
        after = batch.last().map_or(after, |last| last.sequence);
        for event in batch.iter().filter(is_wanted) {
            let address = addresses.get(&event.hash).cloned().unwrap_or_default();
            if sender.send(Ok(view::event(event, address))).await.is_err() {
                return Ok(());
            }
        }
        if !full && applied.changed().await.is_err() {
            return Ok(());
        }
    }
}
