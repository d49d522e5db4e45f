//! The task that holds LND's interceptor slot, and the handles through which clients attach to it.
//!
//! * `task` owns LND's stream and drives the [`HtlcRouter`].
//! * `decisions` journals the decided settles, and closes channels for them.
//! * `retries` decides when to reconnect to LND.
//! * `notifications` follows LND's blocks, channels, HTLC events and flags.

mod decisions;
mod notifications;
mod retries;
mod task;

pub(crate) use decisions::is_settle;

use super::channel_feed::ChannelFeed;
use super::fence::{Caller, Fence};
use super::health::ProxyHealth;
use super::journal::Journals;
use super::routing::{ClientId, ClientRole, HtlcRouter, SharedRequest, WaitPolicy};
use super::telemetry::ProxyMetrics;
use bytes::Bytes;
use mux_machine::types::LogIndex;
use mux_proto::mux::proxy::v1::{Decision, HandOverRequest, HandOverResponse, SealedRecord};
use muxd_firewall::Firewall;
use muxd_firewall::rules::Rules;
use muxd_front_node::{LndClient, LocalLnd, LoggedErrors, Refusal};
use muxd_lightning::htlc::Resolution;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use task::SlotTask;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The maximum number of HTLCs that a client has not read yet. A client that exceeds it is disconnected. LND holds at
/// most a few tens of thousands.
const QUEUED_HTLCS_MAX: usize = 65_536;

/// The capacity of each of the task's input queues.
const EVENTS_MAX: usize = 4_096;

/// The pause after LND refused the macaroon for an optional call. LND logs each refusal.
pub(super) const PERMISSION_RETRY: Duration = Duration::from_secs(10);

/// The warning for a macaroon from before the firewall existed.
pub(super) const LACKS_EVENTS: &str = "the firewall cannot enforce limits or count outcomes, because the proxy's macaroon \
     does not permit HTLC events: run `muxd setup` again, or add uri:/routerrpc.Router/SubscribeHtlcEvents to lnd.macaroon";

/// A function that the slot task calls with the firewall and the current Unix time.
type FirewallCall = Box<dyn FnOnce(&mut Firewall, Duration) + Send>;

/// A message from the proxy to a client.
pub(super) enum ClientMessage {
    /// An HTLC that the client may answer.
    Deliver(SharedRequest),
    /// For a replica only: whether it now receives the cluster's HTLCs.
    Served(bool),
}

/// What a replica sends with a SETTLE response.
pub(super) type SettleRecords = (Option<SealedRecord>, Option<Decision>);

enum SlotTaskEvent {
    Attach {
        role: ClientRole,
        caller: Caller,
        reply: oneshot::Sender<Result<ClientSession, Status>>,
    },
    /// A client's response, its receipt and decision, and the time at which it arrived.
    Answered(ClientId, Result<Resolution, Status>, SettleRecords, Instant),
    HandOver(Caller, HandOverRequest, oneshot::Sender<Result<HandOverResponse, Status>>),
    /// The decisions that the journal had at the start.
    Loaded(Vec<Decision>),
    /// The channel of a force-close, and the indexes of its HTLCs that are final.
    CloseEnded(u64, muxd_front_node::rescue::CloseFindings),
    Claimed {
        client: ClientId,
        at: LogIndex,
    },
    Left(ClientId),
    Firewall(FirewallCall),
    WithdrawFromFenced(BTreeSet<Bytes>, oneshot::Sender<Vec<Bytes>>),
    /// A request to release LND's interceptor slot. The task replies once the slot is free.
    Resign(oneshot::Sender<()>),
}

/// Whether the proxy holds LND's interceptor slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InterceptorSlotStatus {
    /// The proxy does not hold the slot, for this reason.
    NotHeld(String),
    /// The proxy cannot take the slot until LND's settings or the proxy's macaroon are corrected.
    Refused(Refusal),
    /// The proxy holds the slot.
    Held,
    /// The proxy holds the slot, but replicas cannot use this LND. The string says why.
    HeldWithoutCluster(String),
}

/// The status with which the proxy closed a client's stream, if it did.
pub(super) type CloseReason = Arc<RwLock<Option<Status>>>;

/// A handle for attaching clients to the slot task. Clones refer to the same task.
#[derive(Clone)]
pub(super) struct InterceptorSlotHandle {
    events: mpsc::Sender<SlotTaskEvent>,
    /// The current connection to LND, if any.
    lnd: Arc<RwLock<Option<LndClient>>>,
    slot_status: watch::Receiver<InterceptorSlotStatus>,
    pub(super) channel_feed: ChannelFeed,
    pub(super) fence: Arc<Fence>,
    pub(super) health: ProxyHealth,
}

/// An attached client's stream. Dropping it detaches the client.
pub(super) struct ClientSession {
    id: ClientId,
    events: mpsc::Sender<SlotTaskEvent>,
    pub(super) messages: mpsc::Receiver<ClientMessage>,
    pub(super) end: CloseReason,
}

impl InterceptorSlotHandle {
    /// Starts the slot task, which runs until `stop` is cancelled.
    ///
    /// `interceptors` has each interceptor's name and timeout policy. With `has_cluster`, HTLCs with virtual scids go
    /// to the replicas first. `client` is an existing connection to LND, if any. The firewall starts with `rules`, at
    /// Unix time `epoch`.
    pub(super) fn start(
        lnd: LocalLnd,
        interceptors: Vec<(String, WaitPolicy)>,
        has_cluster: bool,
        client: Option<LndClient>,
        (rules, epoch): (Rules, Duration),
        (journals, fence): (Option<Journals>, Arc<Fence>),
        stop: CancellationToken,
    ) -> Self {
        let (events, input) = mpsc::channel(EVENTS_MAX);
        let (status_sender, slot_status) =
            watch::channel(InterceptorSlotStatus::NotHeld("the proxy has not connected to LND yet".into()));
        let connection = Arc::default();
        let (names, policy) = interceptors.into_iter().unzip();
        let mut router = HtlcRouter::new(policy, has_cluster);
        router.with_firewall(epoch, |firewall| firewall.set_rules(epoch, rules));
        if let Some(journal) = journals.as_ref().map(|journals| Arc::clone(&journals.receipts)) {
            router.enable_decisions();
            router.await_journal();
            let events = events.clone();
            let load = async move {
                events.send(SlotTaskEvent::Loaded(journal.read_decisions().await)).await.is_ok()
            };
            muxd_common::task::spawn(stop.clone().run_until_cancelled_owned(load));
        }
        let channel_feed = ChannelFeed::default();
        let task = SlotTask {
            channel_feed: channel_feed.clone(),
            router,
            epoch,
            events: events.clone(),
            clients: BTreeMap::new(),
            last_client: 0,
            began: Instant::now(),
            lnd: Arc::clone(&connection),
            status_sender,
            logged_errors: LoggedErrors::default(),
            settles_since: None,
            metrics: ProxyMetrics::new(names),
            journals,
            fence: Arc::clone(&fence),
            callers: BTreeMap::new(),
            attached_replicas: 0,
            journal_revision: None,
        };
        let health = task.metrics.health.clone();
        let task = Box::pin(task.run(lnd, client, input));
        muxd_common::task::spawn(async move { stop.run_until_cancelled(task).await });
        Self { events, lnd: connection, slot_status, channel_feed, fence, health }
    }

    pub(super) fn slot_status(&self) -> watch::Receiver<InterceptorSlotStatus> {
        self.slot_status.clone()
    }

    /// Returns the current connection to LND, or `UNAVAILABLE` if there is none.
    pub(super) fn lnd(&self) -> Result<LndClient, Status> {
        self.lnd.read().clone().ok_or_else(lnd_unavailable)
    }

    /// Attaches a client's stream. Fails with LND's error for a second interceptor, or with `UNAVAILABLE` if the proxy
    /// does not hold the slot.
    pub(super) async fn attach(&self, role: ClientRole, caller: Caller) -> Result<ClientSession, Status> {
        let (reply, session) = oneshot::channel();
        self.events
            .send(SlotTaskEvent::Attach { role, caller, reply })
            .await
            .map_err(|_| lnd_unavailable())?;
        session.await.map_err(|_| lnd_unavailable())?
    }

    /// Calls the firewall with the current Unix time. `call` must be quick, because HTLCs wait for it.
    pub(super) async fn with_firewall<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Firewall, Duration) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (reply, result) = oneshot::channel();
        let call: FirewallCall = Box::new(move |firewall, now| drop(reply.send(call(firewall, now))));
        // Sending fails only after the task has exited, which also drops `reply`.
        let _ = self.events.send(SlotTaskEvent::Firewall(call)).await;
        result.await.map_err(|_| Status::unavailable("the proxy is shutting down"))
    }

    pub(super) async fn hand_over(
        &self,
        caller: Caller,
        request: HandOverRequest,
    ) -> Result<HandOverResponse, Status> {
        let (reply, response) = oneshot::channel();
        let _ = self.events.send(SlotTaskEvent::HandOver(caller, request, reply)).await;
        response.await.map_err(|_| Status::unavailable("the proxy is shutting down"))?
    }

    /// Calls [`HtlcRouter::withdraw_from_fenced`].
    pub(super) async fn withdraw_from_fenced(
        &self,
        withdrawn: BTreeSet<Bytes>,
    ) -> Result<Vec<Bytes>, Status> {
        let (reply, hashes) = oneshot::channel();
        let _ = self.events.send(SlotTaskEvent::WithdrawFromFenced(withdrawn, reply)).await;
        hashes.await.map_err(|_| Status::unavailable("the proxy is shutting down"))
    }

    /// Returns once the task has handled an event, or has stopped taking events.
    pub(super) async fn probe(self) {
        let _ = self.with_firewall(|_, _| ()).await;
    }

    /// Releases LND's interceptor slot permanently, and returns once it is free. The clients' streams end.
    pub(super) async fn resign(&self) {
        let (free, is_free) = oneshot::channel();
        if self.events.send(SlotTaskEvent::Resign(free)).await.is_ok() {
            let _ = is_free.await;
        }
    }
}

impl ClientSession {
    pub(super) fn answers(&self) -> ResponseSender {
        ResponseSender { id: self.id, events: self.events.clone() }
    }
}

impl Drop for ClientSession {
    fn drop(&mut self) {
        let (events, left) = (self.events.clone(), SlotTaskEvent::Left(self.id));
        if let Err(mpsc::error::TrySendError::Full(left)) = events.try_send(left) {
            muxd_common::task::spawn(async move { events.send(left).await });
        }
    }
}

/// Passes one client's HTLC responses, and a replica's reports of link ownership, to the slot task.
pub(super) struct ResponseSender {
    id: ClientId,
    events: mpsc::Sender<SlotTaskEvent>,
}

impl ResponseSender {
    pub(super) async fn send(&self, answer: Result<Resolution, Status>, records: SettleRecords) {
        // Sending fails only while the proxy shuts down, and LND then replays the HTLC.
        let _ = self.events.send(SlotTaskEvent::Answered(self.id, answer, records, Instant::now())).await;
    }

    /// Reports the Raft log index at which this replica became the link owner.
    pub(super) async fn claim(&self, at: LogIndex) {
        let _ = self.events.send(SlotTaskEvent::Claimed { client: self.id, at }).await;
    }
}

fn lnd_unavailable() -> Status {
    Status::unavailable("the proxy cannot reach its Lightning node, or the node is still starting")
}
