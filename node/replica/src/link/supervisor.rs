//! The task that runs one link: it passes events to the core and executes the core's outputs.
//!
//! One task owns the core. Everything that can block (LND calls, consensus, elliptic-curve operations) runs in other
//! tasks and returns a [`JobResult`], so that reading HTLCs, responding and resuming forwards never wait for each other.
//!
//! * `stream_events` handles the items and the end of the interceptor stream.
//! * `ownership` and `takeover` decide whether and when this replica should hold the stream.
//! * `stream_control` opens and closes the stream accordingly, and `proxy_stream` does so behind a proxy.
//! * `handover` chooses new owners when this replica drains.
//! * `outputs` executes the core's outputs, `jobs` runs the background work, and `answers` builds the responses to LND.
//! * `channel_lists` publishes and reports what LND lists about its channels.
//! * `link_metrics` records the metrics.

pub(super) mod answers;
mod channel_lists;
mod handover;
mod jobs;
mod link_metrics;
mod outputs;
mod ownership;
mod proxy_stream;
mod stream_control;
mod stream_events;
mod takeover;

use super::LinksConfig;
use super::backoff::{jitter, reconnect_backoff};
use super::core::{CoreConfig, LinkCore, MonotonicMs, StreamMode};
use super::journal::{Comparison, DecisionSource};
use super::lnd_calls::finals::HtlcUpdate;
use super::lnd_calls::resolution_tasks::ResolutionTasks;
use super::lnd_calls::watch::{self, FrontNodeUpdate, InboundLiquidity};
use super::lnd_calls::{claims, discounts, rescue};
use super::node_locks::NodeLock;
use super::refusals::RefusalHistory;
use super::slot_reporter::SlotReporter;
use super::status::{LinkPhase, LinkStatus};
use super::view::CurrentConnection;
use crate::NodeWiring;
use jobs::{JobResult, JobSpawner};
use link_metrics::LinkMetrics;
use mux_raft::consensus::{Consensus, RaftStatus};
use mux_raft::machine::RequestId;
use mux_raft::machine::command::ChainTip;
use mux_raft::types::ReplicaId;
use muxd_common::backoff::Backoff;
use muxd_common::task;
use muxd_front_node::LoggedErrors;
use muxd_front_node::stream::{Stream, StreamItem, next_items};
use muxd_front_node::{Dialer, FrontNodeConfig, LndClient, LndError, NodeRelease};
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::HtlcScreener;
use ownership::OwnershipPolicy;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use takeover::{TakeoverSchedule, slot_retry_delay};
use tokio::sync::{mpsc, watch as state_watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Capacity of each of the supervisor's event queues.
const EVENTS_QUEUED_MAX: usize = 4_096;

/// Tick interval while HTLCs are outstanding.
const TICK: Duration = Duration::from_millis(50);

/// Tick interval while no HTLC is outstanding. All urgent work is then triggered by events.
const IDLE_TICK: Duration = Duration::from_millis(100);

/// Minimum interval between comparisons of the outstanding HTLCs with the state, when there are more than
/// `SCAN_ALWAYS_MAX`.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum number of outstanding HTLCs for which the comparison with the state runs after every apply.
const SCAN_ALWAYS_MAX: usize = 256;

/// Maximum number of events taken from a queue in one loop iteration.
const EVENTS_PER_TURN: usize = 64;

/// A chain tip that LND has not confirmed for this long is left out of the link reports.
const TIP_FRESH: Duration = Duration::from_secs(15);

/// Time after which a stream counts as stable. When a stable stream ends, the backoff is reset and the stream reopens
/// immediately.
const STREAM_GOOD_AFTER: Duration = Duration::from_secs(2);

/// The delay of a channel list after which a node counts as having no inbound liquidity, so that invoices use other
/// nodes. The list is normally refreshed every 30 s, or about every two minutes if the call takes 10 s.
const CHANNELS_UNKNOWN_AFTER: Duration = Duration::from_secs(270);

/// Delay between attempts to take an occupied interceptor slot while there is no quorum.
const DEGRADED_RETRY: Duration = Duration::from_secs(2);

/// How long a replica that has just started waits for a quorum before it raises alarms about its own, older state.
const FIRST_QUORUM_MAX: Duration = Duration::from_secs(30);

/// Whether this replica has applied every entry that was committed when it regained the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatchUpState {
    Needed,
    Asked,
    Done,
}

pub(super) struct SupervisorContext {
    pub(super) front: FrontNodeConfig,
    pub(super) dialer: Arc<Dialer>,
    pub(super) config: Arc<LinksConfig>,
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) screener: Arc<dyn HtlcScreener>,
    pub(super) wiring: NodeWiring,
    pub(super) status: Arc<RwLock<LinkStatus>>,
    pub(super) connection: CurrentConnection,
    pub(super) refusals: Arc<RefusalHistory>,
    pub(super) decisions: DecisionSource,
    pub(super) draining: state_watch::Receiver<bool>,
    pub(super) stop: CancellationToken,
}

/// The task that runs one front node's link on this replica.
pub(super) struct Supervisor {
    parts: SupervisorContext,
    lock: Arc<NodeLock>,
    core: LinkCore,
    /// The earliest time for the next proposal of `VerifyChannels`.
    verify_at: Instant,
    slots: SlotReporter,
    ownership: OwnershipPolicy,
    metrics: LinkMetrics,
    jobs: JobSpawner,
    client: Option<LndClient>,
    /// Whether the connected node has passed the preflight checks.
    is_checked: bool,
    /// The comparison with the connected node's proxy. Without it, the link acts as if it had no quorum.
    compared: state_watch::Receiver<Option<Comparison>>,
    stream: Option<Stream>,
    /// Whether `stream` was opened with a macaroon that has since been replaced.
    has_old_macaroon: bool,
    held_since: Option<Instant>,
    findings: Option<ResolutionTasks>,
    open_at: Instant,
    /// Whether the stream was already reopened without a delay after LND ended it. That is allowed only once in a row.
    reopened: bool,
    /// Replicas whose connections to this replica have closed.
    gone: BTreeSet<ReplicaId>,
    take_over: Option<TakeoverSchedule>,
    /// Time since which the link has been assigned to this replica.
    assigned_since: Option<Instant>,
    /// The link's new owner while this replica still holds the stream, and when this replica learned of that owner.
    successor: Option<(Option<ReplicaId>, Instant)>,
    /// Time at which this replica last asked the previous owner to release the stream.
    awaits_since: Option<Instant>,
    /// The earliest time at which LND's interceptor slot may have become empty, as far as this replica knows.
    empty_since: Option<Instant>,
    /// Time of the next scheduled attempt to open, close or claim the stream.
    wake_at: Option<Instant>,
    backoff: Backoff,
    logged_errors: LoggedErrors,
    tip_at: Option<Instant>,
    /// The time at which the next channel list is due.
    list_due_at: Instant,
    scanned_at: Instant,
    scan_due: bool,
    handover_at: Option<Instant>,
    catch_up: CatchUpState,
    raft: RaftStatus,
    started: Instant,
}

impl Supervisor {
    /// Runs the link until it is stopped. The caller must pass the lock of this front node.
    pub(super) async fn run(parts: SupervisorContext, lock: Arc<NodeLock>) {
        let (events_to, events) = mpsc::channel(EVENTS_QUEUED_MAX);
        let raft = parts.consensus.status().borrow().clone();
        let timing = parts.config.timing;
        let core_config = CoreConfig {
            me: raft.id,
            node: parts.front.node,
            report_interval_ms: u64::try_from(timing.report_interval.as_millis()).unwrap_or(1_000),
            rescue_margin: parts.config.rescue.margin_blocks,
            force_close: parts.config.rescue.force_close,
        };
        let now = Instant::now();
        let jobs = JobSpawner {
            consensus: Arc::clone(&parts.consensus),
            screener: Arc::clone(&parts.screener),
            blocking: parts.wiring.blocking.clone(),
            events: events_to,
            listing: None,
            discounts: Default::default(),
            permission_checks: Default::default(),
            decisions: parts.decisions.clone(),
        };
        let mut supervisor = Self {
            core: LinkCore::new(core_config, Arc::clone(&parts.screener)),
            verify_at: now,
            slots: SlotReporter::default(),
            ownership: OwnershipPolicy::new(&timing),
            logged_errors: LoggedErrors::default(),
            metrics: LinkMetrics::new(&parts.front.alias),
            parts,
            lock,
            jobs,
            client: None,
            is_checked: false,
            compared: state_watch::channel(None).1,
            has_old_macaroon: false,
            stream: None,
            held_since: None,
            findings: None,
            open_at: now,
            reopened: false,
            gone: BTreeSet::new(),
            take_over: None,
            assigned_since: None,
            successor: None,
            awaits_since: None,
            empty_since: None,
            wake_at: None,
            backoff: reconnect_backoff(&timing),
            tip_at: None,
            list_due_at: now,
            scanned_at: now,
            scan_due: false,
            handover_at: None,
            catch_up: CatchUpState::Needed,
            raft,
            started: now,
        };
        supervisor.work(events).await;
        supervisor.stop();
    }

    fn stop(mut self) {
        self.parts.connection.lost();
        self.reaches(false);
        self.close_stream();
        self.metrics.room(InboundLiquidity::default());
        self.set_status(LinkPhase::Stopped);
    }

    async fn work(&mut self, mut events: mpsc::Receiver<JobResult>) {
        let (updates_to, mut updates) = mpsc::channel(EVENTS_QUEUED_MAX);
        let config = Arc::clone(&self.parts.config);
        let dialer = Arc::clone(&self.parts.dialer);
        let clock = Arc::clone(&self.parts.wiring.clock);
        let (decisions, results) = (self.jobs.decisions.clone(), self.jobs.events.clone());
        let _watcher = AbortOnDropHandle::new(task::spawn(async move {
            // The proxy repeats a report that finds the queue full.
            let report = |htlc| drop(results.try_send(JobResult::SettledOnChain(htlc)));
            tokio::join!(
                watch::watch(&dialer, &config.timing, &config.network, clock, updates_to),
                decisions.keep_handed_over(&dialer, &report)
            );
        }));
        let stop = self.parts.stop.clone();
        let mut applied = self.parts.consensus.state().watch();
        let mut raft = self.parts.consensus.status();
        let mut gone = self.parts.consensus.gone();
        let mut awaited = self.parts.consensus.awaited();
        let mut happened = Vec::new();
        let beat = self.parts.consensus.beat();
        let mut tick_at = Instant::now();
        let initial = raft.borrow_and_update().clone();
        self.raft_changed(initial);
        while !stop.is_cancelled() {
            tokio::select! {
                () = stop.cancelled() => return,
                taken = events.recv_many(&mut happened, EVENTS_PER_TURN) => {
                    if taken == 0 {
                        return;
                    }
                    happened.drain(..).for_each(|event| self.event(event));
                }
                Some(node_update) = updates.recv() => self.node_update(node_update),
                Some(items) = next_items(&mut self.stream) => self.stream_items(items),
                Some(found) = next_findings(&mut self.findings) => {
                    found.into_iter().for_each(|finding| self.finding(finding));
                }
                Ok(()) = applied.changed() => self.scan_due = true,
                Ok(()) = raft.changed() => {
                    let status = raft.borrow_and_update().clone();
                    self.raft_changed(status);
                }
                Ok(()) = self.compared.changed() => self.comparison_changed(),
                Ok(()) = gone.changed() => self.gone.clone_from(&gone.borrow_and_update()),
                Ok(()) = awaited.changed() => {}
                () = sleep_until(self.scanned_at + SCAN_INTERVAL), if self.scan_due => {}
                () = sleep_until(self.wake_at.unwrap_or(self.started)), if self.wake_at.is_some() => {}
                () = sleep_until(tick_at) => {
                    self.tick();
                    tick_at = beat.upcoming(if self.core.held() == 0 { IDLE_TICK } else { TICK });
                }
            }
            self.scan_if_due();
            self.steer();
            self.do_outputs();
        }
    }

    fn now(&self) -> MonotonicMs {
        MonotonicMs::try_from(self.started.elapsed().as_millis()).unwrap_or(MonotonicMs::MAX)
    }

    /// Calls the core with the applied state and the current time.
    fn with_core<T>(
        &mut self,
        what: impl FnOnce(&mut LinkCore, &mux_raft::machine::State, MonotonicMs) -> T,
    ) -> T {
        let now = self.now();
        let core = &mut self.core;
        self.parts.consensus.state().read(|state| what(core, state, now))
    }

    /// Publishes whether this replica can reach the node, for use in link assignment.
    fn reaches(&self, reached: bool) {
        self.parts.consensus.reaches(self.parts.front.node, reached);
    }

    fn force_close_ended(&mut self, chan_id: u64) {
        let now = self.now();
        self.core.force_close_ended(chan_id, now);
    }

    fn scan_if_due(&mut self) {
        let often = self.core.held() <= SCAN_ALWAYS_MAX || self.scanned_at.elapsed() >= SCAN_INTERVAL;
        if self.scan_due && often {
            self.scan_due = false;
            self.scanned_at = Instant::now();
            self.with_core(LinkCore::applied);
        }
    }

    fn event(&mut self, event: JobResult) {
        match event {
            JobResult::Proposed { id, result } => {
                self.with_core(|core, state, now| core.proposed(id, result, state, now))
            }
            JobResult::Barrier { stream, passed } => {
                self.with_core(|core, state, now| core.barrier(stream, passed, state, now));
            }
            JobResult::Heard { number } => self.heard(number),
            JobResult::NotHeard { number } => self.core.not_heard(number),
            JobResult::LookedUp { number, lookup_result } => {
                self.with_core(|core, state, now| core.looked_up(number, lookup_result, state, now));
            }
            JobResult::Screened(done) => {
                self.with_core(|core, state, now| core.screened(done, state, now));
            }
            JobResult::ForceCloseEnded { chan_id } => self.force_close_ended(chan_id),
            JobResult::SettledOnChain(htlc) => {
                self.with_core(|core, state, now| core.went_on_chain(htlc, state, now))
            }
            JobResult::MayClose(permitted) => {
                if self.core.closing_permitted(permitted) && !permitted {
                    rescue::warn_cannot_close(&self.parts.front.alias);
                }
            }
            JobResult::CaughtUp(passed) if self.catch_up == CatchUpState::Asked => {
                self.catch_up = if passed { CatchUpState::Done } else { CatchUpState::Needed };
            }
            JobResult::CaughtUp(_) => {}
        }
    }

    /// Reports to the core that LND has responded after a process stall, once all earlier HTLC events are passed on.
    fn heard(&mut self, number: u64) {
        while let Some(finding) = self.findings.as_mut().and_then(|tasks| tasks.updates.try_recv().ok()) {
            self.finding(finding);
        }
        self.with_core(|core, state, now| core.heard(number, state, now));
    }

    fn node_update(&mut self, node_update: FrontNodeUpdate) {
        match node_update {
            FrontNodeUpdate::Connected { client, is_checked } => self.connected(*client, is_checked),
            FrontNodeUpdate::Admitted => {
                tracing::info!(front_node = %self.parts.front.alias, "switched to a new macaroon");
                self.admitted();
            }
            FrontNodeUpdate::Checked(info) => {
                let release = NodeRelease::of(&info.version);
                self.core.carries_holds = Some(release.carries_holds());
                self.parts.consensus.note_supported(self.parts.front.node, release.is_supported());
                self.parts.status.write().block_at_s = u64::try_from(info.best_header_timestamp).unwrap_or(0);
                self.parts.connection.note_info(&info);
                if !std::mem::replace(&mut self.is_checked, true) {
                    self.begin();
                }
            }
            FrontNodeUpdate::Lost(error) => self.lost(&error),
            FrontNodeUpdate::Tip(tip) => {
                self.tip_at = Some(Instant::now());
                self.set_tip(Some(tip));
            }
            FrontNodeUpdate::Committed(chan_id, commitment) => {
                self.with_core(|core, state, now| core.committed(chan_id, &commitment, state, now));
            }
            FrontNodeUpdate::Channels { active, room, sums, is_public, channels, list } => {
                if let Some(list) = &list {
                    self.list_due_at = list.next_at;
                }
                self.publish_channels(channels);
                let mut status = self.parts.status.write();
                status.receivable_msat = Some(room.receivable_msat);
                status.channels = Some(sums);
                status.is_public = Some(is_public);
                drop(status);
                self.metrics.room(room);
                self.with_core(|core, state, now| core.channels(active, state, now));
                if let Some(list) =
                    list.filter(|list| self.held_since.is_some_and(|since| since <= list.asked_at))
                {
                    self.with_core(|core, state, now| core.listed(&list.listing, state, now));
                }
                self.metrics.undelivered(self.core.undelivered());
            }
        }
    }

    fn connected(&mut self, client: LndClient, is_checked: bool) {
        self.parts.status.write().endpoint = Some(client.endpoint().to_owned());
        tracing::info!(front_node = %self.parts.front.alias, endpoint = client.endpoint(), "connected to LND");
        self.compared = self.parts.connection.connected(
            client.clone(),
            &self.parts.front,
            Arc::clone(&self.parts.dialer),
            Arc::clone(&self.parts.config),
            self.jobs.decisions.receipts.clone(),
        );
        self.core.backend = client.kind().properties();
        self.metrics.kind(client.kind());
        self.client = Some(client);
        self.is_checked = is_checked;
        self.list_due_at = Instant::now();
        self.comparison_changed();
        self.admitted();
    }

    /// Clears errors and backoff after a new connection or macaroon, and checks the macaroon's permissions.
    fn admitted(&mut self) {
        self.clear_error();
        self.logged_errors.forget();
        let (alias, connection) = (&self.parts.front.alias, &self.parts.connection);
        let force_close = self.parts.config.rescue.force_close;
        connection.update_protection(|gaps| gaps.force_close_is_off = !force_close);
        self.jobs.permission_checks = Default::default();
        if let Some(client) = self.client.clone().filter(|_| force_close) {
            self.jobs.check_close_permissions(client, alias.clone(), connection.clone());
        }
        if let Some(client) = self.client.clone() {
            let checks = &mut self.jobs.permission_checks;
            checks.spawn(discounts::check_permission(client.clone(), connection.clone()));
            checks.spawn(claims::check_permissions(client, alias.clone(), connection.clone()));
        }
        self.open_at = Instant::now();
        self.backoff.reset();
        self.has_old_macaroon = self.stream.is_some();
        self.reaches(true);
    }

    fn clear_error(&self) {
        self.parts.status.write().last_error = None;
        self.parts.connection.note_change();
    }

    fn lost(&mut self, error: &LndError) {
        self.jobs.permission_checks.abort_all();
        let text = error.to_string();
        let is_new_error = self.logged_errors.is_news(&text);
        let mut status = self.parts.status.write();
        let refused = matches!(error, LndError::Refused(_));
        status.phase = if refused { LinkPhase::Refused } else { LinkPhase::Disconnected };
        status.endpoint = None;
        status.receivable_msat = None;
        status.is_public = None;
        status.last_error = Some(text);
        drop(status);
        match error {
            LndError::Refused(refusal) if is_new_error => {
                tracing::error!(front_node = %self.parts.front.alias, %refusal, "front node refused");
            }
            _ if is_new_error => {
                tracing::warn!(front_node = %self.parts.front.alias, %error, "front node lost")
            }
            _ => {}
        }
        (self.client, self.findings) = (None, None);
        self.parts.connection.lost();
        self.reaches(false);
        self.metrics.room(InboundLiquidity::default());
        self.close_stream();
        self.comparison_changed();
        self.parts.connection.note_error(error);
    }

    fn set_tip(&mut self, tip: Option<ChainTip>) {
        self.parts.status.write().tip = tip;
        self.with_core(|core, state, now| core.tip(tip, state, now));
    }

    fn finding(&mut self, finding: HtlcUpdate) {
        match finding {
            HtlcUpdate::Event(event) => {
                self.with_core(|core, state, now| core.htlc_event(&event, state, now));
            }
            HtlcUpdate::OnChain(htlc) => {
                self.with_core(|core, state, now| core.went_on_chain(htlc, state, now));
            }
            HtlcUpdate::Final(htlc, outcome) => {
                self.with_core(|core, state, now| core.final_known(htlc, outcome, state, now));
            }
        }
    }

    fn comparison_changed(&mut self) {
        let status = self.parts.consensus.status().borrow().clone();
        self.raft_changed(status);
    }

    fn raft_changed(&mut self, mut status: RaftStatus) {
        status.quorum &= self.client.is_none() || self.compared.borrow().is_some();
        let leader_changed = status.leader != self.raft.leader || status.term != self.raft.term;
        let quorum = status.quorum;
        if !quorum {
            self.catch_up = CatchUpState::Needed;
        }
        self.raft = status;
        if leader_changed && self.raft.leader.is_some() {
            self.with_core(LinkCore::leader_changed);
        }
        self.with_core(|core, state, now| core.quorum(quorum, state, now));
    }

    fn tick(&mut self) {
        if self.tip_at.is_some_and(|at| at.elapsed() > TIP_FRESH) {
            self.tip_at = None;
            self.set_tip(None);
        }
        if self.client.is_some() && self.list_due_at.elapsed() > CHANNELS_UNKNOWN_AFTER {
            self.channels_unknown();
        }
        let is_starting = !self.raft.quorum && self.started.elapsed() < FIRST_QUORUM_MAX;
        self.core.set_catching_up(is_starting || (self.raft.quorum && self.catch_up != CatchUpState::Done));
        self.with_core(LinkCore::tick);
        self.metrics.outstanding(self.core.held());
        self.parts.connection.note_earliest_expiry(if self.raft.quorum {
            None
        } else {
            self.core.earliest_expiry()
        });
        self.verify_channels();
        self.report_slots();
    }
}

async fn next_findings(findings: &mut Option<ResolutionTasks>) -> Option<Vec<HtlcUpdate>> {
    let Some(tasks) = findings else { return std::future::pending().await };
    let mut found = Vec::new();
    let taken = tasks.updates.recv_many(&mut found, EVENTS_PER_TURN).await;
    (taken > 0).then_some(found)
}
