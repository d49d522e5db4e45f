//! The stream of changes. A subscriber names the last sequence number it has seen and gets everything after
//! it, at any replica: one that lags just delivers later.

use super::cancel_invoice::payment_hash;
use super::context::Context;
use super::error::ApiError;
use super::view;
use mux_proto::mux::v1 as proto;
use mux_raft::machine::model::Event;
use mux_raft::types::PaymentHash;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Header of the answer: the stream has what comes after this number.
pub const AFTER_SEQUENCE: &str = "mux-after-sequence";

/// Events read at a time: apply waits meanwhile.
pub(super) const BATCH: usize = 256;

/// Events that wait for a slow subscriber. When it is full the reading stops, nothing is lost.
const QUEUE: usize = 256;

pub(super) type EventStream = ReceiverStream<Result<proto::SubscribeEventsResponse, Status>>;

/// `mux.v1.InvoiceService/SubscribeEvents`
pub(super) async fn subscribe_events(
    context: &Arc<Context>,
    request: Request<proto::SubscribeEventsRequest>,
) -> Result<Response<EventStream>, Status> {
    let request = request.into_inner();
    let only = if request.hash.is_empty() { None } else { Some(payment_hash(&request.hash)?) };
    let after = if request.from_now {
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        context.read(mux_raft::machine::State::event_sequence)
    } else {
        still_to_come(context, request.after_sequence).await?;
        request.after_sequence
    };
    let (sender, receiver) = mpsc::channel(QUEUE);
    let context = Arc::clone(context);
    tokio::spawn(async move {
        context.serve_subscription(&sender, deliver(&context, after, only, &sender)).await;
    });
    let mut response = Response::new(ReceiverStream::new(receiver));
    response.metadata_mut().insert(AFTER_SEQUENCE, after.into());
    Ok(response)
}

/// Refuses a number that the cluster has not reached: whoever has it got it from another cluster, or from this one before it
/// was restored from a backup, and would miss everything up to it. Without a quorum the check is skipped.
async fn still_to_come(context: &Context, after: u64) -> Result<(), ApiError> {
    let last = || context.read(mux_raft::machine::State::event_sequence);
    if after <= last() || context.consensus.read_barrier().await.is_err() || after <= last() {
        return Ok(());
    }
    Err(ApiError::OutOfRange(format!(
        "event {after} is still to come, the last one is {}: if this cluster was restored from a backup, or is another one, list \
         the invoices, then subscribe from there (from_now)",
        last()
    )))
}

/// The next events after a sequence number; those in memory without leaving the thread.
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
) {
    let mut applied = context.consensus.state().watch();
    loop {
        // Marked as seen before it is read, so that no change is missed.
        applied.mark_unchanged();
        let batch = match next_events(context, after).await {
            Ok(batch) => batch,
            Err(error) => {
                // The subscriber may be gone.
                let _ = sender.send(Err(error.into())).await;
                return;
            }
        };
        if let Some(first) = batch.first()
            && first.sequence > after.saturating_add(1)
        {
            let why = format!(
                "events before {} are no longer kept: list the invoices, then subscribe from there",
                first.sequence
            );
            // The subscriber may be gone.
            let _ = sender.send(Err(ApiError::OutOfRange(why).into())).await;
            return;
        }
        let full = batch.len() == BATCH;
        let is_wanted = |event: &&Event| only.is_none_or(|hash| hash == event.hash);
        let addresses = match context.addresses_of(batch.iter().filter(is_wanted)).await {
            Ok(addresses) => addresses,
            Err(error) => {
                // The subscriber may be gone.
                let _ = sender.send(Err(error.into())).await;
                return;
            }
        };
        after = batch.last().map_or(after, |last| last.sequence);
        for event in batch.iter().filter(is_wanted) {
            let address = addresses.get(&event.hash).cloned().unwrap_or_default();
            if sender.send(Ok(view::event(event, address))).await.is_err() {
                return;
            }
        }
        if !full && applied.changed().await.is_err() {
            return;
        }
    }
}
