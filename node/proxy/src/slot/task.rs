//! The task that holds LND's interceptor slot. It feeds events from LND, the clients and a timer into the
//! [`HtlcRouter`], and sends the router's outputs.
//!
//! The task never waits for a client, because LND stops all forwarding while its interceptor does not read.

use super::decisions::is_settle;
use super::notifications::{LndNotification, check_close_permissions, follow};
use super::retries::{RETRY, SLOT_BACKOFF, connect};
use super::{
    ClientMessage, ClientSession, CloseReason, EVENTS_MAX, InterceptorSlotStatus, LACKS_EVENTS,
    QUEUED_HTLCS_MAX, SettleRecords, SlotTaskEvent, lnd_unavailable,
};
use crate::channel_feed::ChannelFeed;
use crate::fence::{Caller, Fence};
use crate::journal::{Journal, Journals};
use crate::routing::{ClientId, ClientRole, HtlcRouter, RouterOutput, SharedRequest};
use crate::telemetry::ProxyMetrics;
use bytes::Bytes;
use futures::future::join;
use muxd_common::backoff::Backoff;
use muxd_common::task;
use muxd_firewall::Firewall;
use muxd_front_node::stream::{AnswerSender, Stream, StreamItem};
use muxd_front_node::{LndClient, LndError, LocalLnd, LoggedErrors, Refusal};
use muxd_lightning::htlc::Resolution;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// The interval between checks for timeouts.
const TICK: Duration = Duration::from_millis(50);

/// How long the proxy must hold the interceptor slot to be sure of it. Until then, LND may still reject the stream.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct SlotTask {
    pub(super) router: HtlcRouter,
    /// The sender that is cloned for each client that attaches.
    pub(super) events: mpsc::Sender<SlotTaskEvent>,
    pub(super) clients: BTreeMap<ClientId, (mpsc::Sender<ClientMessage>, CloseReason)>,
    pub(super) last_client: u64,
    pub(super) began: Instant,
    /// The Unix time at `began`.
    pub(super) epoch: Duration,
    pub(super) lnd: Arc<RwLock<Option<LndClient>>>,
    pub(super) status_sender: watch::Sender<InterceptorSlotStatus>,
    /// The errors that have been logged since the slot was last reliably held.
    pub(super) logged_errors: LoggedErrors,
    /// The time at which the slot was acquired. It is cleared after [`SETTLED_AFTER`].
    pub(super) settles_since: Option<Instant>,
    pub(super) channel_feed: ChannelFeed,
    pub(super) metrics: ProxyMetrics,
    pub(super) journals: Option<Journals>,
    pub(super) fence: Arc<Fence>,
    /// The generation of each of the cluster's clients.
    pub(super) callers: BTreeMap<ClientId, Caller>,
    /// The number of the cluster's clients that was last reported to the journal.
    pub(super) attached_replicas: usize,
    /// The [`Journal::revision`] at which the journal last got all decisions.
    pub(super) journal_revision: Option<(u64, u64)>,
}

/// A connection to LND, with its interceptor stream (open or being opened) and its notifications.
struct LndConnection {
    client: LndClient,
    stream: Stream,
    /// Completes when the interceptor stream has closed.
    closed: oneshot::Receiver<()>,
    notifications: mpsc::Receiver<LndNotification>,
    /// Triggers a request for LND's list of pending HTLCs.
    ask: Arc<Notify>,
    /// Starts the notification task once the slot is held. No other call may be in flight before the interceptor stream
    /// is opened.
    slot_held: Arc<Notify>,
    _follower: AbortOnDropHandle<()>,
}

impl LndConnection {
    /// Closes the interceptor stream, and returns once LND has received the close.
    async fn leave(self) {
        drop(self.stream);
        let _ = self.closed.await;
        let _ = self.client.hears().await;
    }
}

impl SlotTask {
    pub(super) async fn run(
        mut self,
        lnd: LocalLnd,
        client: Option<LndClient>,
        mut events: mpsc::Receiver<SlotTaskEvent>,
    ) {
        let mut connecting = match client {
            Some(client) => Box::pin(std::future::ready(Ok(client))),
            None => connect(lnd.clone(), Duration::ZERO, false),
        };
        let mut backoff = Backoff::new(SLOT_BACKOFF);
        let mut up: Option<LndConnection> = None;
        let (mut tick, mut fence_changed) = (interval(TICK), self.fence.subscribe());
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                client = &mut connecting, if up.is_none() => match client {
                    Ok(client) => up = Some(self.request_slot(client, lnd.clone())),
                    Err(error) => {
                        let is_unusable = matches!(error, LndError::Refused(Refusal::InterceptorNotRequired));
                        self.record_not_held(&error);
                        connecting = connect(lnd.clone(), RETRY, is_unusable);
                    }
                },
                Some(input) = next_input(&mut up) => match input {
                    LndInput::Stream(StreamItem::Attached) => {}
                    LndInput::Stream(StreamItem::Held) => {
                        self.held(&mut up);
                        self.ask_for_list(up.as_ref());
                    }
                    LndInput::Stream(StreamItem::Request(request)) => {
                        self.router.intercepted(self.now(), compact(request));
                    }
                    LndInput::Stream(StreamItem::Ended(error)) => {
                        let was_held = up.take().is_some_and(|up| up.stream.held);
                        self.lost(&error);
                        if was_held {
                            backoff.reset();
                        }
                        let delay = if was_held { Duration::ZERO } else { backoff.failed(false) };
                        connecting = connect(lnd.clone(), delay, false);
                    }
                    LndInput::Notification(LndNotification::NotRequired) => {
                        up = None;
                        self.lost(&Refusal::InterceptorNotRequired.into());
                        connecting = connect(lnd.clone(), RETRY, true);
                    }
                    LndInput::Notification(other) => self.handle_notification(other),
                },
                event = events.recv() => match event {
                    Some(SlotTaskEvent::Resign(free)) => {
                        // Probes must not wait for LND, which would look like a hang.
                        drop(events);
                        if let Some(up) = up.take() {
                            up.leave().await;
                        }
                        let _ = free.send(());
                        return;
                    }
                    Some(event) => {
                        let stream = up.as_ref().map(|up| &up.stream);
                        self.event(event, stream.is_some_and(|up| up.held), stream.map(|up| &up.answers));
                    }
                    None => return,
                },
                Ok(()) = fence_changed.changed() => self.apply_fence(),
                _ = tick.tick() => self.tick(up.as_ref()),
            }
            self.send(up.as_ref().map(|up| &up.stream.answers));
            if mux_machine::invariants::are_enabled() {
                self.check_invariants(up.as_ref());
            }
        }
    }

    /// Panics if an invariant is broken. The router checks its own.
    fn check_invariants(&self, up: Option<&LndConnection>) {
        assert!(
            self.router.client_ids().eq(self.clients.keys()),
            "the router knows exactly the open streams"
        );
        let mut replicas = self.clients.keys().filter(|client| self.router.is_of_cluster(**client));
        assert!(replicas.all(|client| self.callers.contains_key(client)), "the fence covers every replica");
        assert_eq!(self.lnd.read().is_some(), up.is_some(), "calls use the connection of the stream");
        assert!(up.is_some() || self.router.held_htlcs() == 0, "no HTLC outlasts LND's stream");
        assert!(
            up.is_some_and(|up| up.stream.held) || self.clients.is_empty(),
            "no client outlasts the slot"
        );
    }

    pub(super) fn now(&self) -> Duration {
        self.epoch + self.began.elapsed()
    }

    pub(super) fn journal(&self) -> Option<Arc<Journal>> {
        self.journals.as_ref().map(|journals| Arc::clone(&journals.receipts))
    }

    fn tick(&mut self, up: Option<&LndConnection>) {
        let now = self.now();
        self.router.tick(now);
        self.metrics.update_gauges(&self.router, now);
        self.settle();
        self.ask_for_list(up);
        self.rewrite_decisions();
        // Only the holder of the slot gets the HTLC from the chain.
        up.filter(|up| up.stream.held).into_iter().for_each(|up| self.close_endangered_channels(&up.client));
    }

    /// Requests the interceptor slot on a new connection. The subscriptions start only after the slot is held.
    fn request_slot(&mut self, client: LndClient, lnd: LocalLnd) -> LndConnection {
        self.router.set_backend(client.kind().properties());
        let (sender, notifications) = mpsc::channel(EVENTS_MAX);
        let ask = Arc::new(Notify::new());
        let (following, may_close) = (
            follow(client.clone(), lnd, sender, Arc::clone(&ask), self.channel_feed.clone()),
            check_close_permissions(
                client.clone(),
                self.journals.as_ref().map(|_| self.metrics.health.clone()),
            ),
        );
        let follower = join(Box::pin(following), Box::pin(may_close));
        let slot_held = Arc::new(Notify::new());
        let slot_acquired = Arc::clone(&slot_held);
        let (open, closed) = oneshot::channel();
        *self.lnd.write() = Some(client.clone());
        LndConnection {
            stream: Stream::open(client.clone(), open),
            client,
            closed,
            notifications,
            ask,
            slot_held,
            _follower: AbortOnDropHandle::new(task::spawn(async move {
                slot_acquired.notified().await;
                follower.await;
            })),
        }
    }

    /// Records that LND's interceptor slot is held, and starts the subscriptions. The first list of pending HTLCs,
    /// against which new HTLCs are recognized, must be requested only after this.
    fn held(&mut self, up: &mut Option<LndConnection>) {
        if let Some(up) = up {
            self.report_slot(true);
            ProxyMetrics::lnd_waiting(false);
            self.settles_since = Some(Instant::now());
            up.stream.held = true;
            self.router.stream_began(self.now());
            up.slot_held.notify_one();
            self.status_sender.send_replace(InterceptorSlotStatus::Held);
        }
    }

    fn apply_fence(&mut self) {
        // The active replica comes last, so that its HTLCs do not move to another fenced one.
        let mut callers: Vec<_> = self.callers.iter().collect();
        callers.sort_by_key(|(client, _)| self.router.served() == Some(**client));
        for (client, caller) in callers {
            self.router.set_fenced(*client, self.fence.admit(*caller).is_err());
        }
    }

    /// Adds a client to the router, unless the fence refuses it.
    fn connect(&mut self, id: ClientId, role: ClientRole, caller: Caller) -> Result<(), Status> {
        if matches!(role, ClientRole::Interceptor(_)) {
            return self.router.connect(self.now(), id, role);
        }
        // A takeover may have happened since the last turn.
        self.apply_fence();
        self.fence.admit(caller)?;
        self.router.connect(self.now(), id, role)?;
        self.callers.insert(id, caller);
        Ok(())
    }

    fn report_slot(&mut self, is_held: bool) {
        self.metrics.slot_held(is_held);
        self.journals.iter().for_each(|journals| journals.receipts.set_slot_held(is_held));
    }

    fn report_replicas(&mut self) {
        let count = self.router.clients_as(ClientRole::Exclusive);
        if std::mem::replace(&mut self.attached_replicas, count) != count {
            self.journals
                .iter()
                .flat_map(Journals::both)
                .for_each(|journal| journal.set_attached_replicas(count));
        }
    }

    /// Once the slot is reliably held, logs that and resets the suppression of repeated errors.
    fn settle(&mut self) {
        if self.settles_since.is_some_and(|since| since.elapsed() >= SETTLED_AFTER) {
            self.settles_since = None;
            self.logged_errors.forget();
            tracing::info!("acquired LND's interceptor slot");
        }
    }

    /// Requests a channel list if the router needs one. The check scans all HTLCs, so it does not run after every
    /// event.
    fn ask_for_list(&mut self, up: Option<&LndConnection>) {
        let now = self.now();
        if let Some(up) = up.filter(|up| up.stream.held)
            && (self.router.asks_for_list(now) || self.router.asks_for_list_to_reconcile(now))
        {
            up.ask.notify_one();
        }
    }

    fn lost(&mut self, error: &LndError) {
        *self.lnd.write() = None;
        self.record_not_held(error);
        let why = Status::unavailable(format!("the proxy's interceptor stream to LND ended: {error}"));
        self.router.stream_ended(self.now(), &why);
    }

    /// Records that the slot is not held. Each distinct error is logged once, even if several alternate.
    fn record_not_held(&mut self, error: &LndError) {
        self.report_slot(false);
        ProxyMetrics::lnd_waiting(matches!(error, LndError::NotActive { state: "WAITING_TO_START", .. }));
        self.settles_since = None;
        let why = match error {
            LndError::Refused(refusal) => InterceptorSlotStatus::Refused(refusal.clone()),
            _ => InterceptorSlotStatus::NotHeld(error.to_string()),
        };
        self.status_sender.send_replace(why);
        if self.logged_errors.is_news(&error.to_string()) {
            tracing::warn!(%error, "the proxy does not hold LND's interceptor slot; retrying, and LND will replay its held HTLCs afterwards");
        }
    }

    fn handle_notification(&mut self, notification: LndNotification) {
        let now = self.now();
        match notification {
            LndNotification::Block(height) => self.router.block(height),
            LndNotification::Listed(list) => {
                self.router.reconcile(now, list.channels);
                self.router.listed(now, list.took, (&list.listing, &list.forwarded));
            }
            LndNotification::ChannelChanged => self.router.with_firewall(now, Firewall::request_list),
            LndNotification::Subscribed(is_permitted) => {
                if !is_permitted && !self.router.firewall().lacks_events() {
                    tracing::warn!("{LACKS_EVENTS}");
                }
                self.router.with_firewall(now, |firewall| firewall.set_lacks_events(now, !is_permitted));
            }
            LndNotification::Resolved(event) => {
                self.router.with_firewall(now, |firewall| firewall.resolve(now, event))
            }
            LndNotification::Final(key) => self.router.forget(key),
            LndNotification::Committed(chan_id, commitment) => {
                self.router.committed(now, chan_id, &commitment)
            }
            LndNotification::NoRecords if self.router.has_cluster() => {
                let why = Refusal::ResolutionsNotStored;
                tracing::warn!(%why, "replicas cannot use this LND, so the proxy handles only HTLCs that are not for the cluster");
                self.status_sender.send_replace(InterceptorSlotStatus::HeldWithoutCluster(why.to_string()));
            }
            LndNotification::NoRecords => {}
            LndNotification::NotRequired => unreachable!("`SlotTask::run` handles this case itself"),
        }
    }

    fn event(&mut self, event: SlotTaskEvent, is_held: bool, answers: Option<&AnswerSender>) {
        let now = self.now();
        match event {
            SlotTaskEvent::Attach { role, caller, reply } => {
                self.last_client = self.last_client.saturating_add(1);
                let id = ClientId(self.last_client);
                let attached = if is_held { self.connect(id, role, caller) } else { Err(lnd_unavailable()) };
                let session = attached.map(|()| {
                    let (send_to_client, messages) = mpsc::channel(QUEUED_HTLCS_MAX);
                    let end = CloseReason::default();
                    self.clients.insert(id, (send_to_client, Arc::clone(&end)));
                    ClientSession { id, events: self.events.clone(), messages, end }
                });
                // If the client has already disconnected, dropping the session detaches it.
                let _ = reply.send(session);
            }
            SlotTaskEvent::Answered(client, answer, records, came) => {
                self.answered(client, answer, records, answers);
                ProxyMetrics::record_latency(came);
            }
            SlotTaskEvent::HandOver(caller, request, reply) => self.hand_over(caller, request, reply),
            SlotTaskEvent::Loaded(decisions) => {
                self.router.loaded(now, decisions);
                self.journal_revision = None;
            }
            SlotTaskEvent::CloseEnded(chan_id, found) => self.router.end_close(now, chan_id, &found),
            SlotTaskEvent::Claimed { client, at } => {
                self.router.claimed(client, at);
                self.channel_feed.note_takeover();
            }
            SlotTaskEvent::Left(client) => self.left(client),
            SlotTaskEvent::Firewall(call) => self.router.with_firewall(now, |firewall| call(firewall, now)),
            SlotTaskEvent::WithdrawFromFenced(hashes, reply) => {
                self.apply_fence();
                let _ = reply.send(self.router.withdraw_from_fenced(&hashes));
            }
            SlotTaskEvent::Resign(_) => unreachable!("`SlotTask::run` handles this case itself"),
        }
    }

    fn answered(
        &mut self,
        client: ClientId,
        answer: Result<Resolution, Status>,
        (receipt, decision): SettleRecords,
        answers: Option<&AnswerSender>,
    ) {
        let is_fenced = self.callers.get(&client).is_some_and(|caller| self.fence.admit(*caller).is_err());
        if is_fenced {
            self.apply_fence();
        }
        self.router.answered(self.now(), client, answer);
        // The router has finished with the HTLC, so the settle no longer depends on its client. It is bound to the current
        // stream, because LND replays the HTLC on the next one.
        if let (Some(journal), Some(answers)) = (self.journal(), answers.cloned())
            && self.router.is_of_cluster(client)
            && let Some(settle) = self.router.take_settle()
        {
            if is_fenced {
                journal.note_fenced_settle();
            }
            let decision = decision.filter(|one| is_settle(one) && receipt.is_some() && !is_fenced);
            let decision = decision.filter(|one| self.router.keep(self.now(), one.clone(), false));
            journal.settle(receipt, decision, move || {
                ProxyMetrics::answered(&settle.action);
                answers.send(settle);
            });
        }
    }

    fn left(&mut self, client: ClientId) {
        self.channel_feed.note_takeover();
        self.clients.remove(&client);
        self.callers.remove(&client);
        self.router.disconnect(self.now(), client);
    }

    /// Sends the router's pending outputs without blocking.
    fn send(&mut self, answers: Option<&AnswerSender>) {
        self.send_durable_responses(answers);
        loop {
            let outputs = self.router.take_outputs();
            if outputs.is_empty() {
                return self.report_replicas();
            }
            for output in outputs {
                match output {
                    RouterOutput::Answer(answer) => {
                        ProxyMetrics::answered(&answer.action);
                        answers.into_iter().for_each(|answers| answers.send(answer.clone()));
                    }
                    RouterOutput::Deliver(client, request) => {
                        self.send_to_client(client, ClientMessage::Deliver(request))
                    }
                    RouterOutput::Served(client, is_served) => {
                        self.send_to_client(client, ClientMessage::Served(is_served))
                    }
                    RouterOutput::End(client, status) => self.close_client(client, status),
                }
            }
        }
    }

    fn send_to_client(&mut self, client: ClientId, what: ClientMessage) {
        let Some((messages, _)) = self.clients.get(&client) else { return };
        if let Err(mpsc::error::TrySendError::Full(_)) = messages.try_send(what) {
            let why = "the client has too many unread HTLCs: read the stream without blocking";
            self.close_client(client, Status::resource_exhausted(why));
            self.router.disconnect(self.now(), client);
        }
    }

    fn close_client(&mut self, client: ClientId, status: Status) {
        // Dropping the sender ends the client's stream, which then reads this status.
        if let Some((_, end)) = self.clients.remove(&client) {
            *end.write() = Some(status);
        }
    }
}

/// Copies the request's byte fields, so that they do not keep the much larger receive buffer alive.
fn compact(request: SharedRequest) -> SharedRequest {
    let mut request = Arc::unwrap_or_clone(request);
    let own = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
    [&mut request.onion_blob, &mut request.payment_hash].into_iter().for_each(own);
    request.custom_records.values_mut().chain(request.in_wire_custom_records.values_mut()).for_each(own);
    Arc::new(request)
}

enum LndInput {
    Stream(StreamItem),
    Notification(LndNotification),
}

/// Waits for the next input from LND. Returns `None` if there is no connection.
async fn next_input(up: &mut Option<LndConnection>) -> Option<LndInput> {
    let LndConnection { stream, notifications, .. } = up.as_mut()?;
    tokio::select! {
        Some(item) = stream.items.recv() => Some(LndInput::Stream(item)),
        Some(notification) = notifications.recv() => Some(LndInput::Notification(notification)),
        else => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::WaitPolicy;
    use muxd_lightning::htlc::{HtlcId, HtlcRequest};
    use tonic::Code;

    /// Creates an on-chain HTLC, which all interceptors receive at the same time.
    fn htlc_request(htlc_id: u64) -> SharedRequest {
        Arc::new(HtlcRequest {
            id: Some(HtlcId { chan_id: 1, htlc_id }),
            incoming_expiry: 900,
            auto_fail_height: 900,
            ..HtlcRequest::default()
        })
    }

    /// Creates a task with two required interceptors.
    fn task(events: mpsc::Sender<SlotTaskEvent>) -> SlotTask {
        SlotTask {
            channel_feed: ChannelFeed::default(),
            router: HtlcRouter::new(vec![WaitPolicy::Required; 2], false),
            events,
            clients: BTreeMap::new(),
            last_client: 0,
            began: Instant::now(),
            epoch: Duration::ZERO,
            lnd: Arc::default(),
            status_sender: watch::channel(InterceptorSlotStatus::Held).0,
            logged_errors: LoggedErrors::default(),
            settles_since: None,
            metrics: ProxyMetrics::new(Vec::new()),
            journals: None,
            fence: Fence::load(Arc::new(crate::MemoryJournalDisk::default())),
            callers: BTreeMap::new(),
            attached_replicas: 0,
            journal_revision: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slot_error_is_logged_again_only_after_the_slot_was_held_stably() {
        let mut task = task(mpsc::channel(1).0);
        let taken = LndError::from_status("HtlcInterceptor", "a:1", &Status::unknown("it is taken"));
        let is_logged_again = |task: &mut SlotTask| task.logged_errors.is_news(&taken.to_string());
        task.record_not_held(&taken);
        task.settles_since = Some(Instant::now());
        task.settle();
        assert!(!is_logged_again(&mut task), "LND's rejection may still be in flight");
        tokio::time::sleep(SETTLED_AFTER).await;
        task.settle();
        assert!(is_logged_again(&mut task));
    }

    #[tokio::test]
    async fn a_client_that_stops_reading_is_disconnected_and_blocks_no_other_client() {
        let (events, _receiver) = mpsc::channel(EVENTS_MAX);
        let mut task = task(events);
        let mut attach = |index| {
            let (reply, mut attached) = oneshot::channel();
            task.event(
                SlotTaskEvent::Attach { role: ClientRole::Interceptor(index), caller: None, reply },
                true,
                None,
            );
            attached.try_recv().unwrap().unwrap()
        };
        let (slow, mut quick) = (attach(0), attach(1));
        for number in 0..=u64::try_from(QUEUED_HTLCS_MAX).unwrap() {
            assert!(slow.end.read().is_none(), "the client's queue has space for HTLC {number}");
            task.router.intercepted(Duration::ZERO, htlc_request(number));
            task.send(None);
            assert!(matches!(quick.messages.try_recv(), Ok(ClientMessage::Deliver(_))), "{number}");
        }
        assert_eq!(slow.end.read().as_ref().map(Status::code), Some(Code::ResourceExhausted));
        assert!(quick.end.read().is_none());
    }
}
