//! One front node at one replica: feeds the core with what happens and does what it says.
//!
//! One task owns the core. Everything that can wait (LND, consensus, elliptic curves) runs beside it and
//! comes back as an [`Event`], so that reading, answering and foreign HTLCs never wait for each other.
//!
//! * `stream`: LND's interceptor stream; `held`: what comes over it, and its end. `ownership`, `takeover`: whether and when it
//!   should be this replica's; `steer`: opens and closes it by that; `sharing`: the same behind a proxy; `giving`: what goes to
//!   others when this replica stops.
//! * `outputs`: does what the core wants; `jobs`: what is waited for beside the task; `answers`: LND's messages.
//! * `measure`: metrics. `told`: which troubles the log was told of.

mod answers;
mod giving;
mod held;
mod jobs;
mod measure;
mod outputs;
mod ownership;
mod sharing;
mod steer;
mod takeover;

use super::LinksConfig;
use super::backoff::{Backoff, jitter};
use super::core::{CoreConfig, LinkCore, MonoMs, Opened};
use super::lnd_calls::finals::{self, Finding};
use super::lnd_calls::rescue;
use super::lnd_calls::watch::{self, Room, Sight};
use super::seats::Seat;
use super::status::{LinkPhase, LinkStatus};
use crate::NodeWiring;
use jobs::{Event, Jobs};
use measure::Measure;
use mux_raft::consensus::{Consensus, RaftStatus};
use mux_raft::machine::RequestId;
use mux_raft::machine::command::ChainTip;
use mux_raft::types::ReplicaId;
use muxd_front_node::Told;
use muxd_front_node::stream::{Stream, StreamItem, next_items};
use muxd_front_node::{Dialer, FrontNodeConfig, LndClient, LndError};
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::HtlcScreener;
use ownership::Ownership;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use takeover::{TakeOver, knock};
use tokio::sync::{mpsc, watch as state_watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Things that happened and were not looked at yet.
const EVENTS_QUEUED_MAX: usize = 4_096;

/// The heartbeat of everything that goes by time.
const TICK: Duration = Duration::from_millis(50);

/// The same while no HTLC waits here: then nothing is urgent but what is told.
const IDLE_TICK: Duration = Duration::from_millis(100);

/// With many HTLCs outstanding they are compared with the state at most this often.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);

/// Up to this many are compared after every apply.
const SCAN_ALWAYS_MAX: usize = 256;

/// The same for everything else that happens.
const EVENTS_PER_TURN: usize = 64;

/// A tip that the node did not repeat for this long is not reported any more.
const TIP_FRESH: Duration = Duration::from_secs(15);

/// A stream that was held for this long was no failure: the next one is opened at once.
const STREAM_GOOD_AFTER: Duration = Duration::from_secs(2);

/// A node that has not listed its channels for this long counts as one without room: invoices name others. It does every 30 s,
/// or every two minutes if it needs 10 s for it.
const CHANNELS_UNKNOWN_AFTER: Duration = Duration::from_secs(300);

/// How often a replica that is not assigned tries a taken slot, without a quorum.
const DEGRADED_RETRY: Duration = Duration::from_secs(2);

/// Whether everything committed when the quorum was regained is applied here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatchUp {
    Needed,
    Asked,
    Done,
}

/// What the task is given.
pub(super) struct Parts {
    pub(super) front: FrontNodeConfig,
    pub(super) config: Arc<LinksConfig>,
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) screener: Arc<dyn HtlcScreener>,
    pub(super) wiring: NodeWiring,
    pub(super) status: Arc<RwLock<LinkStatus>>,
    pub(super) draining: state_watch::Receiver<bool>,
    pub(super) stop: CancellationToken,
}

/// See the module.
pub(super) struct Supervisor {
    parts: Parts,
    seat: Arc<Seat>,
    core: LinkCore,
    ownership: Ownership,
    measure: Measure,
    jobs: Jobs,
    client: Option<LndClient>,
    /// The node behind the client is the one that it should be.
    is_checked: bool,
    stream: Option<Stream>,
    held_since: Option<Instant>,
    findings: Option<(mpsc::Receiver<Finding>, AbortOnDropHandle<()>)>,
    open_at: Instant,
    /// The stream was opened again at once after LND had ended it.
    reopened: bool,
    /// Replicas that are not connected any more.
    gone: BTreeSet<ReplicaId>,
    take_over: Option<TakeOver>,
    /// Since when the link is this replica's.
    assigned_since: Option<Instant>,
    /// Whose the stream that is held here has become, and when it was heard.
    successor: Option<(Option<ReplicaId>, Instant)>,
    /// When the holder of a stream that is this replica's was last told so.
    awaits_since: Option<Instant>,
    /// Since when nobody may have held the stream, as far as is known here.
    empty_since: Option<Instant>,
    /// The next moment at which the stream is to be opened or closed.
    wake_at: Option<Instant>,
    backoff: Backoff,
    told: Told,
    tip_at: Option<Instant>,
    /// When the node listed its channels, or was connected.
    listed_at: Instant,
    scanned_at: Instant,
    scan_due: bool,
    handover_at: Option<Instant>,
    catch_up: CatchUp,
    raft: RaftStatus,
    started: Instant,
}

impl Supervisor {
    /// Runs the link until it is stopped. `seat`: the node's.
    pub(super) async fn run(parts: Parts, seat: Arc<Seat>) {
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
        let jobs = Jobs {
            consensus: Arc::clone(&parts.consensus),
            screener: Arc::clone(&parts.screener),
            blocking: parts.wiring.blocking.clone(),
            events: events_to,
            listing: None,
        };
        let mut supervisor = Self {
            core: LinkCore::new(core_config, Arc::clone(&parts.screener)),
            ownership: Ownership::new(&timing),
            told: Told::default(),
            measure: Measure::new(&parts.front.alias),
            parts,
            seat,
            jobs,
            client: None,
            is_checked: false,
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
            backoff: Backoff::new(&timing),
            tip_at: None,
            listed_at: now,
            scanned_at: now,
            scan_due: false,
            handover_at: None,
            catch_up: CatchUp::Needed,
            raft,
            started: now,
        };
        supervisor.work(events).await;
        supervisor.reaches(false);
        supervisor.close_stream();
        supervisor.measure.room(Room::default());
        supervisor.set_status(LinkPhase::Stopped);
    }

    async fn work(&mut self, mut events: mpsc::Receiver<Event>) {
        let (sights_to, mut sights) = mpsc::channel(EVENTS_QUEUED_MAX);
        let config = Arc::clone(&self.parts.config);
        let NodeWiring { lnd, met, .. } = &self.parts.wiring;
        let dialer = Dialer::new(self.parts.front.clone(), &config.network, Arc::clone(lnd), met.clone());
        let clock = Arc::clone(&self.parts.wiring.clock);
        let _watcher = AbortOnDropHandle::new(tokio::spawn(async move {
            watch::watch(dialer, &config.timing, (&config.network, clock), sights_to).await;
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
                Some(sight) = sights.recv() => self.sight(sight),
                Some(items) = next_items(&mut self.stream) => self.stream_items(items),
                Some(found) = next_findings(&mut self.findings) => {
                    found.into_iter().for_each(|finding| self.finding(finding));
                }
                Ok(()) = applied.changed() => self.scan_due = true,
                Ok(()) = raft.changed() => {
                    let status = raft.borrow_and_update().clone();
                    self.raft_changed(status);
                }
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

    fn now(&self) -> MonoMs {
        MonoMs::try_from(self.started.elapsed().as_millis()).unwrap_or(MonoMs::MAX)
    }

    /// Tells the core something, together with the applied state.
    fn tell<T>(&mut self, what: impl FnOnce(&mut LinkCore, &mux_raft::machine::State, MonoMs) -> T) -> T {
        let now = self.now();
        let core = &mut self.core;
        self.parts.consensus.state().read(|state| what(core, state, now))
    }

    /// Whoever assigns links hears whether this replica could take the stream.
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
            self.tell(LinkCore::applied);
        }
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Proposed { id, result } => {
                self.tell(|core, state, now| core.proposed(id, result, state, now))
            }
            Event::Barrier { stream, passed } => {
                self.tell(|core, state, now| core.barrier(stream, passed, state, now));
            }
            Event::Heard { number } => self.heard(number),
            Event::NotHeard { number } => self.core.not_heard(number),
            Event::LookedUp { number, vetted } => {
                self.tell(|core, state, now| core.looked_up(number, vetted, state, now));
            }
            Event::Screened(done) => {
                self.tell(|core, state, now| core.screened(done, state, now));
            }
            Event::ForceCloseEnded { chan_id } => self.force_close_ended(chan_id),
            Event::MayClose(permitted) => {
                if self.core.closing_permitted(permitted) && !permitted {
                    rescue::tell_forbidden(&self.parts.front.alias);
                }
            }
            Event::CaughtUp(passed) if self.catch_up == CatchUp::Asked => {
                self.catch_up = if passed { CatchUp::Done } else { CatchUp::Needed };
            }
            Event::CaughtUp(_) => {}
        }
    }

    /// Whatever LND said before it answered comes first.
    fn heard(&mut self, number: u64) {
        while let Some(finding) = self.findings.as_mut().and_then(|(findings, _)| findings.try_recv().ok()) {
            self.finding(finding);
        }
        self.tell(|core, state, now| core.heard(number, state, now));
    }

    fn sight(&mut self, sight: Sight) {
        match sight {
            Sight::Connected { client, is_checked } => {
                self.parts.status.write().endpoint = Some(client.endpoint().to_owned());
                tracing::info!(front_node = %self.parts.front.alias, endpoint = client.endpoint(), "connected");
                self.client = Some(*client);
                self.is_checked = is_checked;
                self.listed_at = Instant::now();
                self.admitted();
            }
            Sight::Admitted => {
                tracing::info!(front_node = %self.parts.front.alias, "another macaroon is used");
                self.admitted();
            }
            Sight::Checked { block_at_s } => {
                self.parts.status.write().block_at_s = block_at_s;
                if !std::mem::replace(&mut self.is_checked, true) {
                    self.begin();
                }
            }
            Sight::Lost(error) => self.lost(&error),
            Sight::Tip(tip) => {
                self.tip_at = Some(Instant::now());
                self.set_tip(Some(tip));
            }
            Sight::Committed(chan_id, commitment) => {
                self.tell(|core, state, now| core.committed(chan_id, &commitment, state, now));
            }
            Sight::Channels { active, room, sums, is_public, listing, asked_at } => {
                self.listed_at = Instant::now();
                let mut status = self.parts.status.write();
                status.receivable_msat = Some(room.receivable_msat);
                status.channels = Some(sums);
                status.is_public = Some(is_public);
                drop(status);
                self.measure.room(room);
                self.tell(|core, state, now| core.channels(active, state, now));
                if self.held_since.is_some_and(|since| since <= asked_at) {
                    self.tell(|core, state, now| core.listed(&listing, state, now));
                }
                self.measure.not_offered(self.core.not_offered());
            }
        }
    }

    /// There is no reason left to wait.
    fn admitted(&mut self) {
        self.parts.status.write().last_error = None;
        self.told.forget();
        if let Some(client) = self.client.clone().filter(|_| self.parts.config.rescue.force_close) {
            self.jobs.check_close_permissions(client, self.parts.front.alias.clone());
        }
        if let Some(client) = self.client.clone() {
            tokio::spawn(super::lnd_calls::claims::check_permissions(client, self.parts.front.alias.clone()));
        }
        self.open_at = Instant::now();
        self.backoff.reset();
        self.reaches(true);
    }

    fn lost(&mut self, error: &LndError) {
        let text = error.to_string();
        let news = self.told.is_news(&text);
        let mut status = self.parts.status.write();
        let refused = matches!(error, LndError::Refused(_));
        status.phase = if refused { LinkPhase::Refused } else { LinkPhase::Disconnected };
        status.endpoint = None;
        status.receivable_msat = None;
        status.is_public = None;
        status.last_error = Some(text);
        drop(status);
        match error {
            LndError::Refused(refusal) if news => {
                tracing::error!(front_node = %self.parts.front.alias, %refusal, "front node refused");
            }
            _ if news => tracing::warn!(front_node = %self.parts.front.alias, %error, "front node lost"),
            _ => {}
        }
        self.client = None;
        self.reaches(false);
        self.measure.room(Room::default());
        self.close_stream();
    }

    fn set_tip(&mut self, tip: Option<ChainTip>) {
        self.parts.status.write().tip = tip;
        self.tell(|core, state, now| core.tip(tip, state, now));
    }

    fn finding(&mut self, finding: Finding) {
        match finding {
            Finding::Event(event) => {
                self.tell(|core, state, now| core.htlc_event(&event, state, now));
            }
            Finding::Final(htlc, outcome) => {
                self.tell(|core, state, now| core.final_known(htlc, outcome, state, now));
            }
        }
    }

    fn raft_changed(&mut self, status: RaftStatus) {
        let leader_changed = status.leader != self.raft.leader || status.term != self.raft.term;
        let quorum = status.quorum;
        if !quorum {
            self.catch_up = CatchUp::Needed;
        }
        self.raft = status;
        if leader_changed && self.raft.leader.is_some() {
            self.tell(LinkCore::leader_changed);
        }
        self.tell(|core, state, now| core.quorum(quorum, state, now));
    }

    fn tick(&mut self) {
        if self.tip_at.is_some_and(|at| at.elapsed() > TIP_FRESH) {
            self.tip_at = None;
            self.set_tip(None);
        }
        if self.client.is_some() && self.listed_at.elapsed() > CHANNELS_UNKNOWN_AFTER {
            self.channels_unknown();
        }
        self.tell(LinkCore::tick);
        self.measure.outstanding(self.core.held());
    }

    fn channels_unknown(&mut self) {
        let mut status = self.parts.status.write();
        if status.receivable_msat.replace(0) != Some(0) {
            tracing::warn!(
                front_node = %self.parts.front.alias,
                "LND has not listed its channels for five minutes: new invoices name other front nodes, if there are any"
            );
        }
    }
}

async fn next_findings(
    findings: &mut Option<(mpsc::Receiver<Finding>, AbortOnDropHandle<()>)>,
) -> Option<Vec<Finding>> {
    let (from, _) = match findings {
        Some(findings) => findings,
        None => return std::future::pending().await,
    };
    let mut found = Vec::new();
    let taken = from.recv_many(&mut found, EVENTS_PER_TURN).await;
    (taken > 0).then_some(found)
}
