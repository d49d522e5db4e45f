//! The webhook dispatcher, which runs on the leader. It reads events, sends them, and checkpoints each webhook's
//! delivery cursor in the Raft log.
//!
//! The dispatcher only reads state and proposes commands. An unresponsive receiver ties up only its own few
//! connections. A paused webhook keeps its delivery cursor.

use super::WebhookConfig;
use super::deliveries::{Deliveries, Failure, Progress};
use super::failures::LatestFailures;
use super::key::SigningKey;
use super::message::{Change, Message};
use super::sender::ConnectionPool;
use super::target::Target;
use crate::lnurl::Addresses;
use mux_proto::mux::v1::WebhookFailure;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::clock::Clock;
use mux_raft::consensus::Consensus;
use mux_raft::machine::model::Event;
use mux_raft::machine::{Command, DeadLetter, WEBHOOK_TEXT_BYTES_MAX, Webhook};
use mux_raft::types::PaymentHash;
use muxd_lightning::keys::ClusterKeys;
use rand::Rng as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Number of events per read. The state machine cannot apply entries during a read.
const BATCH: usize = 256;

/// The interval at which an idle dispatcher checks for webhooks.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between two checkpoints of one webhook. If the leader fails, events that were delivered since the
/// last checkpoint are delivered again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for proposing a checkpoint. After a timeout, the progress is proposed again.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);

#[doc(hidden)]
pub struct Dispatcher {
    pub setup: WebhookConfig,
    pub keys: Arc<ClusterKeys>,
    pub addresses: Arc<Addresses>,
    pub consensus: Arc<dyn Consensus>,
    pub clock: Arc<dyn Clock>,
    pub blocking: BlockingRunner,
    pub failures: LatestFailures,
}

/// Runs the dispatcher until `stop` is cancelled. It is idle unless this replica is the leader.
#[doc(hidden)]
pub async fn run(dispatcher: Dispatcher, stop: CancellationToken) {
    let mut status = dispatcher.consensus.status();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            led = status.wait_for(|status| status.leads) => if led.is_err() { return },
        }
        tokio::select! {
            () = stop.cancelled() => return,
            // Losing leadership aborts the deliveries in flight. The next leader sends them again.
            _ = status.wait_for(|status| !status.leads) => {}
            () = dispatcher.lead() => {}
        }
        set_gauges(Duration::ZERO, 0);
        dispatcher.failures.clear();
    }
}

/// The leader's in-memory state for one webhook.
struct WebhookState {
    url: String,
    active: bool,
    /// The parsed URL, or `None` if an older version registered a URL that this version cannot parse.
    target: Option<Arc<Target>>,
    key: SigningKey,
    idle: Arc<ConnectionPool>,
    deliveries: Deliveries,
    noted_at: Duration,
}

struct AttemptResult {
    webhook: u64,
    sequence: u64,
    outcome: Result<(), Failure>,
}

impl Dispatcher {
    async fn lead(&self) {
        // Wait until the previous leader's checkpoints are applied. If the barrier fails, some events are delivered
        // twice.
        let _ = self.consensus.read_barrier().await;
        let mut applied = self.consensus.state().watch();
        let mut routes: BTreeMap<u64, WebhookState> = BTreeMap::new();
        let mut sent: JoinSet<AttemptResult> = JoinSet::new();
        loop {
            // Mark the state as seen before reading it, so that no change is missed.
            applied.mark_unchanged();
            while let Some(ended) = sent.try_join_next() {
                self.take(&mut routes, ended);
            }
            self.follow(&mut routes);
            let mut is_behind = false;
            for (id, route) in routes.iter_mut().filter(|(_, route)| route.active) {
                is_behind |= self.read(*id, route).await;
                self.start(*id, route, &mut sent);
            }
            self.checkpoint(&mut routes).await;
            self.show_oldest(&routes);
            if is_behind {
                // There are more events to read. Let other tasks run first.
                tokio::task::yield_now().await;
                continue;
            }
            let pause = self.pause(&routes);
            tokio::select! {
                Some(ended) = sent.join_next() => self.take(&mut routes, ended),
                () = sleep(pause) => {}
                // Without webhooks, state changes do not need to wake this task.
                Ok(()) = applied.changed(), if !routes.is_empty() => {}
            }
        }
    }

    /// Updates `routes` to match the webhooks in the replicated state.
    fn follow(&self, routes: &mut BTreeMap<u64, WebhookState>) {
        self.consensus.state().read(|state| {
            routes.retain(|id, _| state.webhook(*id).is_some());
            for webhook in state.webhooks() {
                let route = routes.entry(webhook.id).or_insert_with(|| self.route(webhook));
                let is_new = route.url != webhook.url;
                if is_new || (webhook.active && !route.active) {
                    // An operator changed the URL or resumed the webhook. Retry now, because the backoff can last an
                    // hour.
                    route.deliveries.hurry(self.clock.monotonic());
                }
                if is_new {
                    let new = self.route(webhook);
                    (route.url, route.target, route.idle) = (new.url, new.target, new.idle);
                }
                route.active = webhook.active;
            }
        });
    }

    fn route(&self, webhook: &Webhook) -> WebhookState {
        WebhookState {
            url: webhook.url.clone(),
            active: webhook.active,
            target: Target::parse(&webhook.url).ok().map(Arc::new),
            key: SigningKey::of(&self.keys, webhook.id),
            idle: Arc::default(),
            deliveries: Deliveries::new(self.setup.rules, &webhook.told),
            noted_at: self.clock.monotonic(),
        }
    }

    /// Reads the next batch of events if the webhook's window has space. Returns whether more events may be ready.
    async fn read(&self, id: u64, route: &mut WebhookState) -> bool {
        let Some(after) = route.deliveries.wants() else { return false };
        let (events, addresses) = match self.events_with_addresses(after).await {
            Ok(read) => read,
            Err(why) => {
                tracing::warn!(webhook = id, %why, "could not read events for a webhook: delivery is delayed");
                return false;
            }
        };
        let is_pruned = |first: &&Event| {
            self.consensus.state().read(|state| state.are_events_pruned(after, first.sequence))
        };
        let lost =
            events.first().filter(is_pruned).and_then(|first| route.deliveries.skip_to(first.sequence));
        if let Some((from, to)) = lost {
            tracing::error!(
                webhook = id,
                from,
                to,
                "skipping undelivered webhook events: they were deleted before the receiver recovered (see the \
                 retention period, muxcli settings --keep-finished)"
            );
        }
        for event in &events {
            route.deliveries.offer(event.sequence, Change::of(event, &addresses));
        }
        events.len() == BATCH
    }

    async fn events_with_addresses(
        &self,
        after: u64,
    ) -> Result<(Vec<Event>, BTreeMap<PaymentHash, String>), String> {
        let events = self.events(after).await?;
        let addresses = self.addresses.of_events(events.iter(), &self.consensus, &self.blocking).await?;
        Ok((events, addresses))
    }

    /// Returns the next batch of events. Uses a blocking thread only for archived events.
    async fn events(&self, after: u64) -> Result<Vec<Event>, String> {
        let recent = self.consensus.state().read(|state| {
            let is_recent = after.saturating_add(1) >= state.first_event_in_memory();
            is_recent.then(|| state.events_after(after).take(BATCH).cloned().collect())
        });
        if let Some(events) = recent {
            return Ok(events);
        }
        let consensus = Arc::clone(&self.consensus);
        let read = self
            .blocking
            .run(BlockingWork::Archive, move || consensus.state().list_events(after, BATCH))
            .await;
        read.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn start(&self, webhook: u64, route: &mut WebhookState, sent: &mut JoinSet<AttemptResult>) {
        while let Some(change) = route.deliveries.next(self.clock.monotonic()) {
            let (setup, clock) = (self.setup.clone(), Arc::clone(&self.clock));
            let (target, key, idle) = (route.target.clone(), route.key.clone(), Arc::clone(&route.idle));
            sent.spawn(async move {
                let (sequence, message) = (change.sequence, Message::of(&change));
                let outcome = match target {
                    Some(target) => {
                        let now_s = clock.wall_ms() / 1_000;
                        setup.sender.send(&target, &key, &message, now_s, &idle).await.map(|_| ())
                    }
                    None => Err(Failure { error: "its URL cannot be read".into(), ..Failure::default() }),
                };
                AttemptResult { webhook, sequence, outcome }
            });
        }
    }

    fn take(
        &self,
        routes: &mut BTreeMap<u64, WebhookState>,
        ended: Result<AttemptResult, tokio::task::JoinError>,
    ) {
        // A join error cannot occur: a panic exits the process, and nothing else cancels these tasks.
        let Ok(AttemptResult { webhook, sequence, outcome }) = ended else { return };
        let Some(route) = routes.get_mut(&webhook) else { return };
        let now = self.clock.monotonic();
        self.failures.completed(webhook, sequence);
        let result = match outcome {
            Ok(()) => {
                route.deliveries.delivered(sequence, now);
                "delivered"
            }
            Err(failure) => {
                let error = failure.error.clone();
                if route.deliveries.failed(sequence, failure, now, rand::rng().random_range(0.0..1.0)) {
                    tracing::warn!(
                        webhook,
                        sequence,
                        error,
                        "stopped retrying a webhook event, which is now a dead letter: see muxcli webhook dead-letters"
                    );
                    "dead"
                } else {
                    tracing::debug!(webhook, sequence, error, "webhook delivery failed; it will be retried");
                    let time_ms = self.clock.wall_ms();
                    self.failures.failed(WebhookFailure { webhook_id: webhook, sequence, error, time_ms });
                    "failed"
                }
            }
        };
        metrics::counter!("mux_webhook_deliveries_total", "result" => result).increment(1);
    }

    async fn checkpoint(&self, routes: &mut BTreeMap<u64, WebhookState>) {
        let now = self.clock.monotonic();
        for (id, route) in routes {
            if now.saturating_sub(route.noted_at) < CHECKPOINT_INTERVAL {
                continue;
            }
            let Some(progress) = route.deliveries.progress() else { continue };
            route.noted_at = now;
            let command = self.checkpoint_command(*id, &progress);
            match timeout(CHECKPOINT_TIMEOUT, self.consensus.propose(command, None)).await {
                Ok(Ok(_)) => route.deliveries.noted(&progress),
                Ok(Err(error)) => tracing::debug!(%error, "could not checkpoint a webhook's delivery cursor"),
                Err(_) => tracing::debug!("timed out checkpointing a webhook's delivery cursor"),
            }
        }
    }

    fn checkpoint_command(&self, id: u64, progress: &Progress) -> Command {
        let time_ms = self.consensus.state().read(mux_raft::machine::State::time_ms);
        let dead = progress.dead.iter().map(|dead| DeadLetter {
            sequence: dead.sequence,
            hash: dead.hash,
            attempts: dead.attempts,
            error: truncate_error(&dead.error),
            time_ms,
        });
        Command::NoteDeliveries { id, told: progress.told.clone(), dead: dead.collect() }
    }

    /// Returns the time until the next retry or checkpoint is due, at most [`IDLE_INTERVAL`].
    fn pause(&self, routes: &BTreeMap<u64, WebhookState>) -> Duration {
        let now = self.clock.monotonic();
        let due = routes.values().filter(|route| route.active).flat_map(|route| {
            let note =
                route.deliveries.has_news().then(|| route.noted_at.saturating_add(CHECKPOINT_INTERVAL));
            [route.deliveries.next_at(), note]
        });
        due.flatten()
            .map(|due| due.saturating_sub(now))
            .min()
            .map_or(IDLE_INTERVAL, |due| due.min(IDLE_INTERVAL))
    }

    fn show_oldest(&self, routes: &BTreeMap<u64, WebhookState>) {
        let oldest =
            routes.values().filter(|route| route.active).filter_map(|route| route.deliveries.oldest());
        let oldest = oldest.map(|change| self.clock.wall_ms().saturating_sub(change.time_ms)).max();
        let dead =
            self.consensus.state().read(|state| state.webhooks().map(|webhook| webhook.dead.len()).sum());
        set_gauges(Duration::from_millis(oldest.unwrap_or(0)), dead);
    }
}

/// Truncates an error message to the length that the state machine accepts.
fn truncate_error(error: &str) -> String {
    error[..error.floor_char_boundary(WEBHOOK_TEXT_BYTES_MAX)].to_owned()
}

fn set_gauges(oldest: Duration, dead: usize) {
    metrics::gauge!("mux_webhook_dead_letters").set(dead as f64);
    metrics::gauge!("mux_webhook_oldest_undelivered_seconds").set(oldest.as_secs_f64());
}

#[cfg(test)]
mod tests;
