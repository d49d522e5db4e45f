//! Event subscribers. Each subscribes at a random replica. When its stream breaks or stalls, it resumes at another
//! replica after the last event that it received.

use super::roster::ReplicaList;
use crate::{
    check::{events::ReceivedEvent, webhooks},
    receiver::InvoiceChange,
};
use mux_proto::mux::v1::{EventKind, SubscribeEventsResponse};
use mux_raft::types::PaymentHash;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// A stream is abandoned after this long without an event, because a paused replica's connection does not fail quickly.
const SILENT: Duration = Duration::from_secs(2);

/// Delay before subscribing at another replica.
const TRY_NEXT: Duration = Duration::from_millis(50);

/// Maximum number of events after which a subscriber deliberately switches streams.
const LEAVE_AFTER_MAX: u32 = 400;

/// Capacity of the queue of accepted HTLC sets for the application. The subscriber stops reading while it is full.
const ACCEPTED: usize = 256;

/// An event subscriber. Dropping it stops its task.
pub(crate) struct EventSubscriber {
    name: String,
    /// Whether the subscriber requested all events from the first one.
    from_start: bool,
    seen: Arc<Mutex<Vec<ReceivedEvent>>>,
    changes: Arc<Mutex<Vec<InvoiceChange>>>,
    _task: AbortOnDropHandle<()>,
}

impl EventSubscriber {
    /// Subscribes after the event `before`, or from the first event. The returned receiver yields the payment hash of
    /// every accepted HTLC set.
    pub(crate) fn start(
        name: &str,
        roster: ReplicaList,
        before: Option<ReceivedEvent>,
        seed: u64,
    ) -> (Self, mpsc::Receiver<PaymentHash>) {
        let (accepted, receiver) = mpsc::channel(ACCEPTED);
        let last = before.as_ref().map_or(0, |seen| seen.sequence);
        let from_start = before.is_none();
        let seen = Arc::new(Mutex::new(before.into_iter().collect()));
        let changes = Arc::default();
        let rng = StdRng::seed_from_u64(seed);
        let watching = SubscriberTask {
            roster,
            rng,
            seen: Arc::clone(&seen),
            changes: Arc::clone(&changes),
            accepted,
            last,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(watching.run()));
        (Self { name: name.to_owned(), from_start, seen, changes, _task: task }, receiver)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn subscribed_from_start(&self) -> bool {
        self.from_start
    }

    /// Returns the sequence number of the last event received.
    pub(crate) fn last(&self) -> u64 {
        self.seen.lock().last().map_or(0, |seen| seen.sequence)
    }

    /// Returns the received events, preceded by the event that the subscriber resumed after, if any.
    pub(crate) fn seen(&self) -> Vec<ReceivedEvent> {
        self.seen.lock().clone()
    }

    /// Returns the invoice changes received so far. Call it after [`EventSubscriber::seen`] to cover all those events.
    pub(crate) fn changes(&self) -> Vec<InvoiceChange> {
        self.changes.lock().clone()
    }
}

#[cfg(test)]
impl EventSubscriber {
    /// Creates a subscriber that has received these events and receives no more.
    pub(crate) fn with_events(name: &str, seen: Vec<ReceivedEvent>) -> Self {
        let task = AbortOnDropHandle::new(tokio::spawn(std::future::pending()));
        let (seen, changes) = (Arc::new(Mutex::new(seen)), Arc::default());
        Self { name: name.to_owned(), from_start: true, seen, changes, _task: task }
    }
}

struct SubscriberTask {
    roster: ReplicaList,
    rng: StdRng,
    seen: Arc<Mutex<Vec<ReceivedEvent>>>,
    changes: Arc<Mutex<Vec<InvoiceChange>>>,
    accepted: mpsc::Sender<PaymentHash>,
    last: u64,
}

impl SubscriberTask {
    async fn run(mut self) {
        loop {
            self.follow().await;
            tokio::time::sleep(TRY_NEXT).await;
        }
    }

    /// Reads one stream until it breaks, stalls, or has delivered a random number of events.
    async fn follow(&mut self) {
        let client = self.roster.any(&mut self.rng);
        let subscribed = tokio::time::timeout(SILENT, client.events(self.last)).await;
        let Ok(Ok(mut stream)) = subscribed else { return };
        for _ in 0..self.rng.random_range(1..LEAVE_AFTER_MAX) {
            let Ok(Ok(Some(event))) = tokio::time::timeout(SILENT, stream.message()).await else { return };
            self.record(event).await;
        }
    }

    async fn record(&mut self, event: SubscribeEventsResponse) {
        // The order of events is not checked here, but after the round.
        self.last = event.sequence;
        // Record the change first, so that a subscriber resuming after the last recorded event misses no change.
        self.changes.lock().extend(webhooks::change(&event));
        self.seen.lock().push(ReceivedEvent { sequence: event.sequence, what: text(&event) });
        if event.kind() == EventKind::Accepted
            && let Ok(hash) = PaymentHash::try_from(event.hash.as_ref())
        {
            // The send fails for every subscriber except the one that feeds the application.
            let _ = self.accepted.send(hash).await;
        }
    }
}

fn text(event: &SubscribeEventsResponse) -> String {
    format!(
        "{:?} {} {:?} {} msat {} at {} {}",
        event.kind(),
        hex::encode(&event.hash),
        event.invoice_state(),
        event.amount_msat,
        hex::encode(&event.set_id),
        event.log_time_ms,
        event.detail
    )
}
