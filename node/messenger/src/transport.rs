//! One period of use of a transport key: the queue, the replicas' streams and the connection to the node.

use crate::node::MessageConnection;
use crate::pace::SendPace;
use crate::queue::{DropReason, ExchangeId, Output, Queue};
use metrics::{counter, gauge};
use mux_proto::mux::proxy::v1::exchange_response::Kind;
use mux_proto::mux::proxy::v1::{MessageTransportStatus, QueuedMessage};
use muxd_offers::message::{MessagePath, OnionMessage};
use parking_lot::Mutex;
use secp256k1::{PublicKey, SecretKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// How long the proxy stays connected without a replica.
pub(crate) const LINGER: Duration = Duration::from_secs(300);

/// How often a queue with requests is checked for requests that are due.
const TICK: Duration = Duration::from_millis(25);

/// The limits on attached replicas, and on the messages that wait in the stream of each.
const EXCHANGES_MAX: usize = 64;
const STREAM_MESSAGES_MAX: usize = 64;

/// What a replica attaches with. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransportKeys {
    pub(crate) transport: SecretKey,
    pub(crate) request_path: PublicKey,
}

pub(crate) struct Transport {
    pub(crate) keys: TransportKeys,
    pub(crate) stop: CancellationToken,
    /// `None` until the first check has ended, and while no replica is there to answer a probe.
    pub(crate) status: watch::Sender<Option<MessageTransportStatus>>,
    started_at: Instant,
    attached: Notify,
    detached: Notify,
    state: Mutex<State>,
}

struct State {
    queue: Queue,
    streams: BTreeMap<ExchangeId, mpsc::Sender<Kind>>,
    /// The offers' path, from each attached replica that answers probe requests.
    request_paths: BTreeMap<ExchangeId, MessagePath>,
    detached_at: Instant,
    connection: Option<Arc<dyn MessageConnection>>,
    /// Outlives a connection, as the node's own limit may.
    pace: Option<SendPace>,
    probe: Option<(PublicKey, oneshot::Sender<()>)>,
}

impl Transport {
    pub(crate) fn new(keys: TransportKeys, stop: CancellationToken) -> Self {
        let started_at = Instant::now();
        let state = Mutex::new(State {
            queue: Queue::new(keys.request_path),
            streams: BTreeMap::new(),
            request_paths: BTreeMap::new(),
            detached_at: started_at,
            connection: None,
            pace: None,
            probe: None,
        });
        let (attached, detached) = (Notify::new(), Notify::new());
        Self { keys, stop, status: watch::Sender::new(None), started_at, attached, detached, state }
    }

    pub(crate) fn attach(
        &self,
        exchange: ExchangeId,
        request_path: Option<MessagePath>,
    ) -> Result<mpsc::Receiver<Kind>, Status> {
        let mut state = self.state.lock();
        if state.streams.len() >= EXCHANGES_MAX {
            return Err(Status::resource_exhausted(format!("{EXCHANGES_MAX} replicas are already attached")));
        }
        let (stream, messages) = mpsc::channel(STREAM_MESSAGES_MAX);
        state.streams.insert(exchange, stream);
        if let Some(path) = request_path {
            state.request_paths.insert(exchange, path);
        }
        state.queue.attach(exchange);
        self.attached.notify_one();
        Ok(messages)
    }

    pub(crate) fn detach(&self, exchange: ExchangeId) {
        self.update(|queue, _| queue.detach(exchange));
        let mut state = self.state.lock();
        state.streams.remove(&exchange);
        state.request_paths.remove(&exchange);
        state.detached_at = Instant::now();
        self.detached.notify_one();
    }

    pub(crate) fn has_replicas(&self) -> bool {
        !self.state.lock().streams.is_empty()
    }

    /// Waits until a replica is attached. That replica then gets the result of a new test, not an outdated one.
    pub(crate) async fn wait_for_replica(&self) {
        while !self.has_replicas() {
            self.status.send_replace(None);
            report_is_up(false);
            self.attached.notified().await;
        }
    }

    /// Returns the offers' path, if an attached replica has sent it.
    pub(crate) fn path_to_probe(&self) -> Option<MessagePath> {
        self.state.lock().request_paths.values().next().cloned()
    }

    pub(crate) fn set_connection(&self, connection: Option<Arc<dyn MessageConnection>>) {
        self.state.lock().connection = connection;
    }

    /// Returns a receiver that completes when a message arrives with this path key.
    pub(crate) fn expect_probe(&self, path_key: PublicKey) -> oneshot::Receiver<()> {
        let (arrival, arrived) = oneshot::channel();
        self.state.lock().probe = Some((path_key, arrival));
        arrived
    }

    /// Changes the queue at the current time, and carries out its decisions. It never waits for a replica.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Queue, Duration)) {
        let mut state = self.state.lock();
        let now = self.started_at.elapsed();
        change(&mut state.queue, now);
        for output in state.queue.poll(now) {
            count(state.carry_out(output));
        }
        report_queue_size(state.queue.bytes());
    }

    /// Feeds the queue until no replica has been attached for [`LINGER`].
    pub(crate) async fn serve(&self, mut inbox: mpsc::Receiver<OnionMessage>) {
        loop {
            let (has_requests, time_left) = {
                let state = self.state.lock();
                let time_left = LINGER.saturating_sub(state.detached_at.elapsed());
                (!state.queue.is_empty(), state.streams.is_empty().then_some(time_left))
            };
            if time_left == Some(Duration::ZERO) {
                return;
            }
            let wait = if has_requests { Some(TICK) } else { time_left };
            tokio::select! {
                Some(message) = inbox.recv() => self.receive(message),
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => self.update(|_, _| ()),
                () = self.detached.notified() => {}
            }
        }
    }

    fn receive(&self, message: OnionMessage) {
        let probe = self.state.lock().probe.take_if(|(path_key, _)| *path_key == message.path_key);
        match probe {
            Some((_, arrival)) => {
                let _ = arrival.send(());
            }
            // A replica would sign an invoice in vain, or use up another node's limit for it.
            None if message.path_key == self.keys.request_path && self.is_backlogged() => {
                count("rate_limited")
            }
            None => self.update(|queue, now| queue.receive(message, now)),
        }
    }

    fn is_backlogged(&self) -> bool {
        self.state.lock().pace.is_some_and(|pace| pace.is_backlogged(self.started_at.elapsed()))
    }

    /// Gives the node a message when its turn comes. `reply` is the path key of its replies, and their recipient.
    pub(crate) async fn send(
        &self,
        message: OnionMessage,
        reply: Option<(PublicKey, ExchangeId)>,
    ) -> Result<(), Status> {
        let turn = self.state.lock().reserve(message.packet.len(), reply, self.started_at.elapsed());
        let (connection, wait) = turn.inspect_err(|_| count("not_sent"))?;
        // Even a sleep of no length lasts until the timer's next millisecond.
        if !wait.is_zero() {
            sleep(wait).await;
        }
        let sent = connection.send(message).await;
        count(if sent.is_ok() { "sent" } else { "not_sent" });
        sent.map_err(|problem| Status::unavailable(problem.0))
    }
}

impl State {
    /// Returns the result for the metric.
    fn carry_out(&self, output: Output) -> &'static str {
        let (to, kind, result) = match output {
            Output::Request { to, id, message, is_redelivery } => {
                let request = QueuedMessage { id, message: Some(message.into()) };
                (to, Kind::Request(request), if is_redelivery { "redelivered" } else { "delivered" })
            }
            Output::Reply { to, message } => (to, Kind::Reply(message.into()), "reply"),
            Output::Dropped(DropReason::UnknownPath) => return "unknown_path",
            Output::Dropped(DropReason::RateLimited) => return "rate_limited",
            Output::Dropped(DropReason::QueueFull) => return "queue_full",
            Output::Dropped(DropReason::Expired) => return "expired",
        };
        let is_sent = self.streams.get(&to).is_some_and(|stream| stream.try_send(kind).is_ok());
        if is_sent { result } else { "queue_full" }
    }

    fn reserve(
        &mut self,
        bytes: usize,
        reply: Option<(PublicKey, ExchangeId)>,
        now: Duration,
    ) -> Result<(Arc<dyn MessageConnection>, Duration), Status> {
        let connection = self.connection.clone().ok_or_else(not_connected)?;
        if reply.is_some_and(|(_, exchange)| !self.streams.contains_key(&exchange)) {
            return Err(Status::unavailable("the Exchange call for the reply has ended: attach again"));
        }
        let pace = self.pace.get_or_insert_with(|| SendPace::new(connection.bytes_per_second()));
        let wait = pace.reserve(bytes, reply.is_some(), now).ok_or_else(|| {
            Status::resource_exhausted(
                "the front node's rate limit for onion messages is used up: try again later",
            )
        })?;
        if let Some((path_key, exchange)) = reply {
            self.queue.expect_reply(path_key, exchange, now);
        }
        Ok((connection, wait))
    }
}

pub(crate) fn not_connected() -> Status {
    Status::unavailable("the proxy has no connection to its node for onion messages: run `muxcli doctor`")
}

fn count(result: &'static str) {
    counter!("mux_proxy_onion_messages_total", "result" => result).increment(1);
}

pub(crate) fn report_queue_size(bytes: usize) {
    gauge!("mux_proxy_onion_queue_bytes").set(bytes as f64);
}

pub(crate) fn report_is_up(is_up: bool) {
    gauge!("mux_proxy_onion_transport_up").set(if is_up { 1.0 } else { 0.0 });
}
