//! The webhook dispatcher, which runs on the leader. It reads events, sends them, and checkpoints each webhook's
//! delivery cursor in the Raft log.
//!
//! The dispatcher only reads state and proposes commands. An unresponsive receiver ties up only its own few
//! connections. A paused webhook keeps its delivery cursor.

use super::WebhookConfig;
use super::deliveries::{Failure, Progress, Schedule};
use super::failures::LatestFailures;
use super::feed::{Feed, FeedReader, Notification, Topic};
use super::key::SigningKey;
use super::outage::OutageWatch;
use super::sender::{ConnectionPool, Sender};
use super::target::Target;
use crate::credentials::Keyring;
use crate::definition::Definition;
use crate::lnurl::AddressDirectory;
use mux_raft::blocking::BlockingRunner;
use mux_raft::clock::Clock;
use mux_raft::consensus::{Consensus, RaftStatus};
use mux_raft::machine::{Command, DeadLetter, DeliveryCursor, WEBHOOK_TEXT_BYTES_MAX, Webhook};
use mux_raft::types::{ApplicationId, LogIndex, Scope};
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// The interval at which an idle dispatcher checks for webhooks.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between two checkpoints of one webhook. If the leader fails, events that were delivered since the
/// last checkpoint are delivered again.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for proposing a checkpoint. After a timeout, the progress is proposed again.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Dispatcher {
    pub setup: WebhookConfig,
    pub definition: Arc<Definition>,
    pub keyring: Arc<Keyring>,
    pub addresses: AddressDirectory,
    pub consensus: Arc<dyn Consensus>,
    pub clock: Arc<dyn Clock>,
    pub blocking: BlockingRunner,
    pub failures: LatestFailures,
    /// Returns whether a front node may have a fence.
    pub has_fence: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Runs the dispatcher until `stop` is cancelled. It is idle unless this replica is the leader.
pub async fn run(dispatcher: Dispatcher, stop: CancellationToken) {
    let mut status = dispatcher.consensus.status();
    // A fenced cluster's events would contradict those of the restored one.
    let may_deliver = |status: &RaftStatus| status.leads && status.waits.is_none();
    let mut outage = OutageWatch::new();
    loop {
        outage.hold(dispatcher.applied_index());
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(IDLE_INTERVAL) => continue,
            led = status.wait_for(may_deliver) => if led.is_err() { return },
        }
        tokio::select! {
            () = stop.cancelled() => return,
            // Losing leadership aborts the deliveries in flight. The next leader sends them again.
            _ = status.wait_for(|status| !may_deliver(status)) => {}
            () = dispatcher.lead(&mut outage) => {}
        }
        set_gauges(Duration::ZERO, 0);
        dispatcher.failures.clear();
    }
}

/// The leader's in-memory state for one feed of a webhook.
struct FeedState {
    scope: Scope,
    url: String,
    active: bool,
    /// The parsed URL, or `None` if an older version registered a URL that this version cannot parse.
    target: Option<Arc<Target>>,
    idle: Arc<ConnectionPool>,
    deliveries: Schedule<Notification>,
    noted_at: Duration,
}

struct AttemptResult {
    feed: Feed,
    sequence: u64,
    outcome: Result<(), Failure>,
}

impl Dispatcher {
    fn applied_index(&self) -> LogIndex {
        self.consensus.state().read(|state| state.applied().index)
    }

    async fn lead(&self, outage: &mut OutageWatch) {
        // Wait until the previous leader's checkpoints are applied. If the barrier fails, some events are delivered
        // twice.
        let _ = self.consensus.read_barrier().await;
        let mut applied = self.consensus.state().watch();
        let mut routes: BTreeMap<Feed, FeedState> = BTreeMap::new();
        let mut sent: JoinSet<AttemptResult> = JoinSet::new();
        let mut sender = Arc::clone(&self.setup.sender);
        loop {
            if let Some(until) = outage.hold(self.applied_index()).filter(|_| (self.has_fence)()) {
                sleep_until(until).await;
                continue;
            }
            // Without the credential key, the events wait. Failed attempts would make them dead letters.
            if self.consensus.state().read(|state| self.keyring.at(state).is_err()) {
                sleep(IDLE_INTERVAL).await;
                Box::pin(self.keyring.hand_over_if_missing(&*self.consensus)).await;
                continue;
            }
            // Mark the state as seen before reading it, so that no change is missed.
            applied.mark_unchanged();
            while let Some(ended) = sent.try_join_next() {
                self.take(&mut routes, ended);
            }
            self.follow(&mut routes);
            self.follow_networks(&mut sender, &mut routes);
            let mut is_behind = false;
            for (feed, route) in routes.iter_mut().filter(|(_, route)| route.active) {
                is_behind |= self.read(*feed, route).await;
                self.start(*feed, route, &sender, &mut sent);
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
    fn follow(&self, routes: &mut BTreeMap<Feed, FeedState>) {
        self.consensus.state().read(|state| {
            routes.retain(|feed, _| feed.checkpointed(state).is_some());
            for webhook in state.applications.webhooks() {
                for topic in [Topic::Invoices, Topic::Payments] {
                    let feed = Feed { webhook: webhook.id, topic };
                    let Some((told, dead)) = feed.checkpointed(state) else { continue };
                    let new = || self.route(webhook, state.applications.webhook_owner(webhook.id), told);
                    let route = routes.entry(feed).or_insert_with(new);
                    route.deliveries.set_listed(dead.len());
                    self.update(route, webhook);
                }
            }
        });
        let feeds = routes.values().filter(|route| route.active).count();
        routes.values_mut().for_each(|route| route.deliveries.set_feeds(feeds));
        self.failures.retain(|feed| routes.contains_key(feed));
    }

    /// Applies a change of `webhooks.allow`. It retries at once, and reuses no connection that was allowed earlier.
    fn follow_networks(&self, sender: &mut Arc<Sender>, routes: &mut BTreeMap<Feed, FeedState>) {
        let effective = self.consensus.state().read(|state| self.definition.at(state));
        if sender.allowed.0 != effective.webhook_networks {
            *sender = Arc::new(sender.allowing(&effective.webhook_networks));
            for route in routes.values_mut() {
                route.deliveries.hurry(self.clock.monotonic());
                route.idle = Arc::default();
            }
        }
    }

    fn update(&self, route: &mut FeedState, webhook: &Webhook) {
        let is_new = route.url != webhook.url;
        if is_new || (webhook.active && !route.active) {
            // An operator changed the URL or resumed the webhook. Retry now, because the backoff can last an hour.
            route.deliveries.hurry(self.clock.monotonic());
        }
        if is_new {
            (route.url, route.target, route.idle) = (webhook.url.clone(), target_of(webhook), Arc::default());
        }
        route.active = webhook.active;
    }

    fn route(&self, webhook: &Webhook, owner: Option<ApplicationId>, told: &DeliveryCursor) -> FeedState {
        FeedState {
            scope: Scope::of(owner),
            url: webhook.url.clone(),
            active: webhook.active,
            target: target_of(webhook),
            idle: Arc::default(),
            deliveries: Schedule::new(self.setup.rules, told),
            noted_at: self.clock.monotonic(),
        }
    }

    /// Reads the next batch of events if the feed's window has space. Returns whether more events may be ready.
    async fn read(&self, Feed { webhook, topic }: Feed, route: &mut FeedState) -> bool {
        let Some(after) = route.deliveries.wants() else { return false };
        let Self { consensus, blocking, addresses, .. } = self;
        let reader = FeedReader { scope: route.scope, consensus, blocking, addresses };
        let batch = match reader.read(Feed { webhook, topic }, after).await {
            Ok(batch) => batch,
            Err(why) => {
                let why = format!("{why:#}");
                tracing::warn!(webhook, %why, "could not read events for a webhook: delivery is delayed");
                return false;
            }
        };
        if let Some((from, to)) = batch.pruned_before.and_then(|first| route.deliveries.skip_to(first)) {
            tracing::error!(
                webhook,
                from,
                to,
                "skipping undelivered webhook events: they were deleted before the receiver recovered (see the \
                 retention period, muxcli settings --keep-finished)"
            );
        }
        for notification in batch.notifications {
            route.deliveries.offer(notification.sequence, Some(notification));
        }
        route.deliveries.read_until(batch.reached);
        if batch.is_filtered {
            route.deliveries.note_unselected();
        }
        batch.has_more
    }

    fn start(
        &self,
        feed: Feed,
        route: &mut FeedState,
        sender: &Arc<Sender>,
        sent: &mut JoinSet<AttemptResult>,
    ) {
        let Ok(keys) = self.consensus.state().read(|state| self.keyring.at(state)) else { return };
        while let Some(Notification { sequence, message, .. }) = route.deliveries.next(self.clock.monotonic())
        {
            let (sender, clock) = (Arc::clone(sender), Arc::clone(&self.clock));
            let (target, idle) = (route.target.clone(), Arc::clone(&route.idle));
            let key = SigningKey::of_valid(&keys, feed.webhook, route.scope.application());
            sent.spawn(async move {
                let outcome = match target {
                    Some(target) => {
                        let now_s = clock.wall_ms() / 1_000;
                        sender.send(&target, &key, &message, now_s, &idle).await.map(|_| ())
                    }
                    None => Err(Failure { error: "its URL cannot be read".into(), ..Failure::default() }),
                };
                AttemptResult { feed, sequence, outcome }
            });
        }
    }

    fn take(
        &self,
        routes: &mut BTreeMap<Feed, FeedState>,
        ended: Result<AttemptResult, tokio::task::JoinError>,
    ) {
        // A join error cannot occur: a panic exits the process, and nothing else cancels these tasks.
        let Ok(AttemptResult { feed, sequence, outcome }) = ended else { return };
        let Some(route) = routes.get_mut(&feed) else { return };
        let Feed { webhook, topic } = feed;
        let now = self.clock.monotonic();
        self.failures.completed(feed, sequence);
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
                        %topic,
                        sequence,
                        error,
                        "stopped retrying a webhook event, which is now a dead letter: see muxcli webhook dead-letters"
                    );
                    "dead"
                } else {
                    tracing::debug!(
                        webhook,
                        %topic,
                        sequence,
                        error,
                        "webhook delivery failed; it will be retried"
                    );
                    self.failures.failed(feed, sequence, error, self.clock.wall_ms());
                    "failed"
                }
            }
        };
        metrics::counter!("mux_webhook_deliveries_total", "result" => result).increment(1);
    }

    async fn checkpoint(&self, routes: &mut BTreeMap<Feed, FeedState>) {
        let now = self.clock.monotonic();
        for (feed, route) in routes {
            if now.saturating_sub(route.noted_at) < CHECKPOINT_INTERVAL {
                continue;
            }
            let Some(progress) = route.deliveries.progress() else { continue };
            route.noted_at = now;
            let command = self.checkpoint_command(*feed, &progress);
            match timeout(CHECKPOINT_TIMEOUT, self.consensus.propose(command, None)).await {
                Ok(Ok(_)) => route.deliveries.noted(&progress),
                Ok(Err(error)) => tracing::debug!(%error, "could not checkpoint a webhook's delivery cursor"),
                Err(_) => tracing::debug!("timed out checkpointing a webhook's delivery cursor"),
            }
        }
    }

    fn checkpoint_command(&self, feed: Feed, progress: &Progress) -> Command {
        let time_ms = self.consensus.state().read(mux_raft::machine::State::date_ms);
        let dead = progress.dead.iter().map(|dead| DeadLetter {
            sequence: dead.sequence,
            hash: dead.hash,
            attempts: dead.attempts,
            error: truncate_error(&dead.error),
            time_ms,
        });
        feed.checkpoint_command(progress.told.clone(), dead.collect())
    }

    /// Returns the time until the next retry or checkpoint is due, at most [`IDLE_INTERVAL`].
    fn pause(&self, routes: &BTreeMap<Feed, FeedState>) -> Duration {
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

    fn show_oldest(&self, routes: &BTreeMap<Feed, FeedState>) {
        let oldest =
            routes.values().filter(|route| route.active).filter_map(|route| route.deliveries.oldest());
        let oldest = oldest.map(|change| self.clock.wall_ms().saturating_sub(change.time_ms)).max();
        let dead = self.consensus.state().read(|state| {
            routes.keys().filter_map(|feed| feed.checkpointed(state)).map(|(_, dead)| dead.len()).sum()
        });
        set_gauges(Duration::from_millis(oldest.unwrap_or(0)), dead);
    }
}

fn target_of(webhook: &Webhook) -> Option<Arc<Target>> {
    Target::parse(&webhook.url).ok().map(Arc::new)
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
