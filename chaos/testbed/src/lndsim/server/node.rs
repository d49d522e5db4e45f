use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use mux_proto::{
    chainrpc::BlockEpoch,
    lndsim::v1::{GetPayoutsResponse, Power},
    lnrpc::{ChannelEventUpdate, Payment, WalletState},
    routerrpc::{ForwardHtlcInterceptRequest, HtlcEvent},
};
use muxd_messenger::peer::Peer;
use parking_lot::Mutex;
use tokio::{
    io::DuplexStream,
    runtime::Handle,
    sync::{Notify, broadcast, mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{
    super::core::{BlockingQuery, Core, Input, Output, Record, Rejected, Reply, StreamId},
    conn::{ConnId, Connections},
    journal::Journal,
    load::{LatencyTracker, TrackedHtlc},
    macaroon::Macaroons,
    tls::TlsIdentity,
};

/// Maximum number of events that a subscriber may lag behind. LND's queue is unbounded.
pub(super) const EVENTS_MAX: usize = 65_536;
/// A smaller event limit for in-process nodes, which simulations start in large numbers.
pub(super) const EVENTS_MAX_IN_PROCESS: usize = 2_048;
/// Capacity of a stream's outbound queue. The core sends at most one HTLC and one error before it waits.
const STREAM_CAPACITY: usize = 4;
/// Delay between a graceful stop and resetting the connections.
const GRACE: Duration = Duration::from_millis(200);

/// A message from the core to one interceptor stream.
pub(super) enum StreamMessage {
    Deliver(Box<ForwardHtlcInterceptRequest>),
    End(Status),
}

/// The node's end of an interceptor stream.
struct StreamHandle {
    conn: Option<ConnId>,
    outbound: mpsc::Sender<StreamMessage>,
    taken: Arc<Notify>,
}

/// The stream task's end of an interceptor stream.
pub(super) struct StreamTaskHandle {
    pub(super) id: StreamId,
    pub(super) outbound: mpsc::Receiver<StreamMessage>,
    pub(super) taken: Arc<Notify>,
}

struct LockedNodeState {
    core: Core,
    journal: Journal,
    load: LatencyTracker,
    /// Whether the node was killed. It then rejects all input, even from tasks that are still running.
    killed: bool,
}

/// The core together with its journal, streams, connections and subscribers.
pub(super) struct NodeRuntime {
    inner: Mutex<LockedNodeState>,
    streams: Mutex<HashMap<StreamId, StreamHandle>>,
    streams_total: AtomicU64,
    /// The aliases of peers, by public key in hexadecimal.
    pub(super) aliases: Mutex<HashMap<String, String>>,
    /// The connections of Lightning peers.
    pub(super) peers: Mutex<Weak<Peer>>,
    /// The `pubkey@host:port` at which they connect. An in-process node has none.
    pub(super) uri: OnceLock<String>,
    pub(super) connections: Connections,
    pub(super) htlc_events: broadcast::Sender<HtlcEvent>,
    blocks: broadcast::Sender<BlockEpoch>,
    pub(super) channel_events: broadcast::Sender<ChannelEventUpdate>,
    pub(super) payment_updates: broadcast::Sender<Arc<Payment>>,
    /// The number of `SendPaymentV2` requests that are being delayed.
    pub(super) delayed_sends: AtomicU32,
    /// The number of `SendPaymentV2` requests that the macaroon check has refused.
    pub(super) refused_sends: AtomicU32,
    /// The control port of the node that takes payments with a route hint for it, or 0.
    pub(super) neighbour_port: AtomicU32,
    /// The number of calls that passed the macaroon check, by URI.
    pub(super) admitted_calls: Mutex<HashMap<String, u64>>,
    pub(super) wallet: watch::Sender<WalletState>,
    pub(super) listening: watch::Sender<bool>,
    /// Incremented after every input to the core, to wake the tasks that wait for a state change.
    pub(super) changed: watch::Sender<u64>,
    pub(super) macaroons: Macaroons,
    /// Takes the connections of proxies to CLN's plugin.
    pub(super) plugin: Mutex<Option<mpsc::Sender<DuplexStream>>>,
    pub(super) proxy_cuts: watch::Sender<()>,
    /// `None` for an in-process node, which has no TLS.
    tls: Option<Arc<TlsIdentity>>,
    /// Time after which a stalled connection is reset, for connections without a real keepalive.
    keepalive: Option<Duration>,
    timer: Notify,
    /// The node's start time, as an instant and in Unix microseconds.
    started: (Instant, u64),
    /// The runtime with the node's clock and tasks. A simulation's driver calls the node from outside it.
    runtime: Handle,
    /// Cancelling this token stops the whole server.
    pub(super) stop: CancellationToken,
}

impl NodeRuntime {
    pub(super) fn new(
        core: Core,
        journal: Journal,
        macaroons: Macaroons,
        tls: Option<Arc<TlsIdentity>>,
        started: (Instant, u64),
        events_max: usize,
    ) -> Self {
        Self {
            inner: Mutex::new(LockedNodeState {
                core,
                journal,
                load: LatencyTracker::default(),
                killed: false,
            }),
            streams: Mutex::default(),
            aliases: Mutex::default(),
            peers: Mutex::default(),
            uri: OnceLock::new(),
            streams_total: AtomicU64::new(0),
            connections: Connections::default(),
            htlc_events: broadcast::channel(events_max).0,
            blocks: broadcast::channel(events_max).0,
            channel_events: broadcast::channel(events_max).0,
            payment_updates: broadcast::channel(events_max).0,
            delayed_sends: AtomicU32::new(0),
            refused_sends: AtomicU32::new(0),
            neighbour_port: AtomicU32::new(0),
            admitted_calls: Mutex::default(),
            wallet: watch::channel(WalletState::WaitingToStart).0,
            listening: watch::channel(false).0,
            changed: watch::channel(0).0,
            macaroons,
            plugin: Mutex::default(),
            proxy_cuts: watch::Sender::default(),
            tls,
            keepalive: None,
            timer: Notify::new(),
            started,
            runtime: Handle::current(),
            stop: CancellationToken::new(),
        }
    }

    pub(super) fn with_keepalive(self, keepalive: Duration) -> Self {
        Self { keepalive: Some(keepalive), ..self }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now_us() / 1_000
    }

    /// Returns the monotonic current time in Unix microseconds.
    pub(super) fn now_us(&self) -> u64 {
        let _inside = self.runtime.enter();
        let (start, unix_us) = self.started;
        let elapsed = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        unix_us.saturating_add(elapsed)
    }

    pub(super) fn read<T>(&self, look: impl FnOnce(&Core) -> T) -> T {
        look(&self.inner.lock().core)
    }

    /// Applies one input: writes the journal first, then performs the other effects.
    pub(super) fn apply(&self, input: Input) -> Result<Reply, Rejected> {
        self.apply_tracked(input, &mut None)
    }

    /// Like [`Self::apply`], and measures the latency of the HTLC that the input adds. `tracked` is consumed only if
    /// the HTLC was locked in.
    pub(super) fn apply_tracked(
        &self,
        input: Input,
        tracked: &mut Option<TrackedHtlc>,
    ) -> Result<Reply, Rejected> {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        if inner.killed {
            return Err(Rejected::Precondition("the node was killed".to_owned()));
        }
        let handled = inner.core.handle(input, self.now_ms());
        let (mut records, mut rest): (Vec<Record>, Vec<Output>) = (Vec::new(), Vec::new());
        for output in handled.outputs {
            match output {
                Output::Persist(record) => records.push(record),
                output => rest.push(output),
            }
        }
        if let Err(error) = inner.journal.append(&records) {
            tracing::error!(%error, "stopping the simulated LND: cannot write its journal");
            self.stop.cancel();
        }
        if let Ok(Reply::Added(key)) = handled.reply
            && let Some(tracked) = tracked.take()
        {
            inner.load.track(key, tracked);
        }
        inner.load.observe(&rest, &inner.core, self.now_us());
        rest.into_iter().for_each(|output| self.route(output, &inner.core));
        drop(guard);
        self.timer.notify_one();
        handled.reply
    }

    pub(super) fn payouts(&self) -> GetPayoutsResponse {
        GetPayoutsResponse {
            delayed_requests: self.delayed_sends.load(Ordering::Relaxed),
            refused_requests: self.refused_sends.load(Ordering::Relaxed),
            ..self.read(Core::payouts)
        }
    }

    pub(super) fn is_up(&self) -> bool {
        *self.listening.borrow() && !self.stop.is_cancelled()
    }

    /// Stops the node abruptly: it accepts no more input and writes nothing more.
    pub(super) fn kill(&self) {
        self.inner.lock().killed = true;
        self.stop.cancel();
        self.connections.reset(None);
    }

    fn route(&self, output: Output, core: &Core) {
        // Events without subscribers are dropped, as in LND.
        match output {
            Output::Persist(_) => {}
            Output::Deliver(stream, request) => self.to_stream(stream, StreamMessage::Deliver(request)),
            Output::AnswerTaken(stream) => {
                if let Some(handle) = self.streams.lock().get(&stream) {
                    handle.taken.notify_one();
                }
            }
            Output::CloseStream(stream, error) => {
                tracing::info!(error = %error.text, "closing the interceptor stream");
                self.to_stream(stream, StreamMessage::End(Status::new(error.code, error.text)));
            }
            Output::ResetConnections { of, gracefully } => self.reset(of, gracefully),
            Output::StallConnections(of) => {
                if let Some(which) = self.connection_of(of) {
                    self.connections.stall(which);
                    if let Some(keepalive) = self.keepalive {
                        self.reset_after(which, keepalive);
                    }
                }
            }
            Output::CutProxies => self.proxy_cuts.send_replace(()),
            Output::Listening(up) => drop(self.listening.send_replace(up)),
            Output::HtlcEvent(event) => drop(self.htlc_events.send(event)),
            Output::Payment(payment) => drop(self.payment_updates.send(payment.into())),
            Output::Block(epoch) => drop(self.blocks.send(epoch)),
            Output::ChannelEvent(event) => drop(self.channel_events.send(*event)),
            // These events are frequent, so build them only if there is a subscriber.
            Output::Commitment(chan_id) if self.channel_events.receiver_count() > 0 => {
                if let Some(event) = core.commitment_event(chan_id) {
                    drop(self.channel_events.send(event));
                }
            }
            Output::Commitment(_) => {}
            Output::WalletState(state) => drop(self.wallet.send_replace(state)),
            Output::RotateTlsCert => {
                if let Some(Err(error)) = self.tls.as_ref().map(|tls| tls.rotate()) {
                    tracing::error!(%error, "could not rotate the TLS certificate");
                }
            }
            Output::Changed => self.changed.send_modify(|count| *count = count.wrapping_add(1)),
        }
    }

    fn to_stream(&self, stream: StreamId, message: StreamMessage) {
        if let Some(handle) = self.streams.lock().get(&stream)
            && handle.outbound.try_send(message).is_err()
        {
            tracing::debug!(?stream, "dropping a message: the interceptor stream is already closed");
        }
    }

    fn reset(&self, of: Option<StreamId>, gracefully: bool) {
        let Some(which) = self.connection_of(of) else { return };
        if gracefully {
            self.reset_after(which, GRACE);
        } else {
            self.connections.reset(which);
        }
    }

    /// Resets the selected connections that are open now, after a delay.
    fn reset_after(&self, which: Option<ConnId>, pause: Duration) {
        let now_open = self.connections.deferred_reset(which);
        self.runtime.spawn(async move {
            tokio::time::sleep(pause).await;
            now_open();
        });
    }

    /// Selects the stream's connection, or all (`Some(None)`) if no stream is given. `None` if the stream has none.
    fn connection_of(&self, stream: Option<StreamId>) -> Option<Option<ConnId>> {
        match stream {
            None => Some(None),
            Some(stream) => self.streams.lock().get(&stream).and_then(|handle| handle.conn).map(Some),
        }
    }

    /// Takes the interceptor slot, or fails if it is occupied.
    pub(super) fn open_stream(&self, conn: Option<ConnId>) -> Result<StreamTaskHandle, Rejected> {
        let id = StreamId(self.streams_total.fetch_add(1, Ordering::Relaxed));
        let (sender, outbound) = mpsc::channel(STREAM_CAPACITY);
        let taken = Arc::new(Notify::new());
        let handle = StreamHandle { conn, outbound: sender, taken: Arc::clone(&taken) };
        self.streams.lock().insert(id, handle);
        match self.apply(Input::StreamOpened(id)) {
            Ok(_) => Ok(StreamTaskHandle { id, outbound, taken }),
            Err(rejected) => {
                self.streams.lock().remove(&id);
                Err(rejected)
            }
        }
    }

    /// Closes an interceptor stream. Safe to call even if the core has already closed it.
    pub(super) fn close_stream(&self, stream: StreamId) {
        drop(self.apply(Input::StreamClosed(stream)));
        self.streams.lock().remove(&stream);
    }

    pub(super) async fn wait_for(&self, mut condition: impl FnMut(&Core) -> bool) {
        let mut changed = self.changed.subscribe();
        while !self.read(&mut condition) {
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until this kind of query no longer blocks.
    pub(super) async fn until_unblocked(&self, query: BlockingQuery) {
        self.wait_for(|core| core.answers(query)).await;
    }

    /// Waits until LND's subsystems are running. In LND, an event subscription made in RPC_ACTIVE blocks until then
    /// (subscribe/subscribe.go).
    pub(super) async fn started(&self) {
        self.wait_for(|core| core.power() == Power::ServerActive).await;
    }

    /// Subscribes to blocks and runs `look` on the core atomically, so that no block is missed.
    pub(super) fn watch_blocks<T>(
        &self,
        look: impl FnOnce(&Core) -> T,
    ) -> (broadcast::Receiver<BlockEpoch>, T) {
        let inner = self.inner.lock();
        (self.blocks.subscribe(), look(&inner.core))
    }

    /// Fires the core's timers until the server stops.
    pub(super) async fn run_timers(self: Arc<Self>) {
        loop {
            let due = self.read(Core::next_deadline_ms);
            let wait = due.map(|at| Duration::from_millis(at.saturating_sub(self.now_ms())));
            let sleep = async {
                match wait {
                    Some(wait) => tokio::time::sleep(wait).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = self.timer.notified() => {}
                () = sleep => drop(self.apply(Input::Tick)),
            }
        }
    }
}
