//! The event stream. A subscriber passes the last sequence number that it has seen and receives all later events. Any
//! replica can serve the stream; a lagging replica delivers the events later.

use super::context::Context;
use super::error::ApiError;
use super::identifiers::payment_hash;
use super::{RpcResult, view};
use mux_proto::mux::v1 as proto;
use mux_raft::archive::EventPage;
use mux_raft::machine::model::Event;
use mux_raft::types::{ApplicationId, PaymentHash, Scope};
use muxd_common::task;
use muxd_replica::paid_offers::{self, PaidOffers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The response header with the sequence number after which the stream starts.
pub const AFTER_SEQUENCE: &str = "mux-after-sequence";

/// Number of events per read. The state machine cannot apply entries during a read.
const BATCH: usize = 256;

/// Number of events that are queued for a slow subscriber. Reading pauses while the queue is full, so no event is lost.
const QUEUE: usize = 256;

pub(crate) type EventStream = ReceiverStream<Result<proto::SubscribeEventsResponse, Status>>;

pub(crate) async fn subscribe_events(
    context: &Arc<Context>,
    request: Request<proto::SubscribeEventsRequest>,
) -> RpcResult<EventStream> {
    let request = request.into_inner();
    let only = if request.hash.is_empty() { None } else { Some(payment_hash(&request.hash)?) };
    let after = if request.from_now {
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        context.read_cluster(|state| state.receiving.event_sequence())
    } else {
        check_sequence_exists(context, request.after_sequence).await?;
        context.check_resumable("after_sequence", request.after_sequence)?;
        request.after_sequence
    };
    let (sender, receiver) = mpsc::channel(QUEUE);
    let context = Arc::clone(context);
    task::spawn(async move {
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
    let last = || context.read_cluster(|state| state.receiving.event_sequence());
    if after <= last() || context.consensus.read_barrier().await.is_err() || after <= last() {
        return Ok(());
    }
    Err(ApiError::OutOfRange(format!(
        "event {after} does not exist yet, the latest event is {}: if this is a different cluster or it was restored \
         from a backup, list the invoices, then subscribe with from_now",
        last()
    )))
}

/// Returns the caller's next events after a sequence number. Uses a blocking thread only for archived events.
pub(crate) async fn next_events(context: &Context, after: u64) -> Result<EventPage, ApiError> {
    let recent = context.consensus.state().scoped(context.scope()).recent_event_page(after, BATCH);
    match recent {
        Some(page) => Ok(page),
        None => context.look_up(move |cell| cell.event_page(after, BATCH)).await,
    }
}

/// Maps the payment hashes of events to their owners. Uses a blocking thread only for archived events.
async fn owners_of(
    context: &Context,
    events: &[Event],
) -> Result<BTreeMap<PaymentHash, ApplicationId>, ApiError> {
    let (mut owners, mut archived) = (BTreeMap::new(), BTreeSet::new());
    context.read_cluster(|state| {
        let has_applications = !state.applications.all_applications().is_empty();
        for event in events {
            if let Some(owner) =
                context.scope().application().or_else(|| state.applications.event_owner(event.sequence))
            {
                owners.insert(event.hash, owner);
            } else if has_applications && event.sequence < state.receiving.first_event_in_memory() {
                archived.insert(event.hash);
            }
        }
    });
    if archived.is_empty() {
        return Ok(owners);
    }
    let read = context.look_up(move |cell| {
        for hash in archived {
            let owner = cell.find_invoice(&hash)?.and_then(|found| found.invoice.owner());
            owners.extend(owner.map(|owner| (hash, owner)));
        }
        Ok(owners)
    });
    read.await
}

/// Maps the payment hashes of events to what their payers asked of an offer.
async fn offers_of(context: &Context, scope: Scope, events: &[Event]) -> Result<PaidOffers, ApiError> {
    let found = paid_offers::of_events(events, scope, &context.consensus, &context.wiring.blocking).await;
    found.map_err(|error| ApiError::Internal(format!("{error:#}")))
}

async fn deliver(
    context: &Context,
    mut after: u64,
    only: Option<PaymentHash>,
    sender: &mpsc::Sender<Result<proto::SubscribeEventsResponse, Status>>,
) -> Result<(), ApiError> {
    let mut applied = context.applied();
    loop {
        // Mark the state as seen before reading it, so that no change is missed.
        applied.mark_unchanged();
        let EventPage { mut events, reached, is_full, follows_pruning, .. } =
            next_events(context, after).await?;
        if follows_pruning {
            let why = format!(
                "events before {} are no longer kept: list the invoices, then subscribe from there",
                events.first().map_or_else(|| reached.saturating_add(1), |first| first.sequence)
            );
            return Err(ApiError::OutOfRange(why));
        }
        after = reached;
        events.retain(|event| only.is_none_or(|hash| hash == event.hash));
        let addresses = context.addresses_of(events.iter()).await?;
        let owners = owners_of(context, &events).await?;
        let offers = offers_of(context, context.scope(), &events).await?;
        let calendar = context.calendar();
        for event in &events {
            let address = addresses.get(&event.hash).cloned().unwrap_or_default();
            let application = context.application_name(owners.get(&event.hash).copied());
            let message =
                view::event(&calendar.dated_event(event), address, application, offers.get(&event.hash));
            if sender.send(Ok(message)).await.is_err() {
                return Ok(());
            }
        }
        if !is_full && applied.changed().await.is_err() {
            return Ok(());
        }
    }
}
