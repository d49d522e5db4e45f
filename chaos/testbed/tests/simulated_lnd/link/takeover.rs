//! Tests the handover of a front node's interceptor stream between two replicas.

use super::lnd::{TIMEOUT, TestLnd, until};
use super::payments::{htlc, new_log, start_links};
use mux_proto::routerrpc::ResolveHoldForwardAction::Settle;
use mux_raft::consensus::{
    Committed, Consensus, Member, ProposeError, RaftStatus, StateCell, TakeoverRequests,
};
use mux_raft::local::LocalConsensus;
use mux_raft::machine::{Command, RequestId};
use mux_raft::members::{MemberChange, MemberChanged, MemberError, MemberView};
use mux_raft::types::{LogIndex, NodePubkey, ReplicaId};
use mux_testbed::lndsim::core::Command as LndCommand;
use muxd_replica::link::{LinkPhase, Links};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

/// One replica's view of a shared Raft log.
pub(super) struct ReplicaView {
    log: Arc<LocalConsensus>,
    status: watch::Sender<RaftStatus>,
    /// Whether read barriers fail, as on a replica that has not caught up.
    behind: AtomicBool,
    /// Whether `AssignLink` proposals fail, so that no link can move.
    pub(super) stays: AtomicBool,
    awaited: watch::Sender<TakeoverRequests>,
    /// The replicas that appear to have crashed.
    gone: watch::Sender<BTreeSet<ReplicaId>>,
    /// The replica that holds the stream. It is notified when this replica requests a takeover.
    holder: OnceLock<Arc<Self>>,
}

impl ReplicaView {
    pub(super) fn new(log: &Arc<LocalConsensus>, id: ReplicaId) -> Arc<Self> {
        let voter = Member { address: "local".into(), voter: true, ..Member::default() };
        let status = RaftStatus {
            id,
            term: 1,
            leader: Some(1),
            leads: id == 1,
            quorum: true,
            members: BTreeMap::from([(1, voter.clone()), (2, voter)]),
            // Replica 2 always appears to have acknowledged every entry.
            matched: BTreeMap::from([(2, u64::MAX)]),
            ..RaftStatus::default()
        };
        let status = watch::Sender::new(status);
        Arc::new(Self {
            log: Arc::clone(log),
            status,
            behind: false.into(),
            stays: false.into(),
            awaited: watch::Sender::default(),
            gone: watch::Sender::default(),
            holder: OnceLock::new(),
        })
    }
}

#[async_trait::async_trait]
impl Consensus for ReplicaView {
    async fn propose(
        &self,
        command: Command,
        request_id: Option<RequestId>,
    ) -> Result<Committed, ProposeError> {
        if self.stays.load(Ordering::SeqCst) && matches!(command, Command::AssignLink { .. }) {
            return Err(ProposeError::Unavailable("links stay".into()));
        }
        self.log.propose(command, request_id).await
    }

    async fn read_barrier(&self) -> Result<LogIndex, ProposeError> {
        if self.behind.load(Ordering::SeqCst) {
            return Err(ProposeError::Unavailable("behind".into()));
        }
        self.log.read_barrier().await
    }

    fn state(&self) -> &StateCell {
        self.log.state()
    }

    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.status.subscribe()
    }

    async fn transfer_leader(&self, _: Option<ReplicaId>) -> Result<ReplicaId, ProposeError> {
        Err(ProposeError::Unavailable("not here".into()))
    }

    async fn members(&self) -> Result<Vec<MemberView>, ProposeError> {
        self.log.members().await
    }

    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError> {
        self.log.change_members(change).await
    }

    async fn await_stream(&self, _: ReplicaId, node: NodePubkey) {
        let Some(holder) = self.holder.get() else { return };
        let me = self.status.borrow().id;
        holder.awaited.send_modify(|awaited| {
            awaited.insert(node, (me, tokio::time::Instant::now()));
        });
    }

    fn gone(&self) -> watch::Receiver<BTreeSet<ReplicaId>> {
        self.gone.subscribe()
    }

    fn awaited(&self) -> watch::Receiver<TakeoverRequests> {
        self.awaited.subscribe()
    }

    fn leave(&self) {
        self.log.leave();
    }
}

/// A runtime for one replica, whose clock a test can stop and advance. While the clock is stopped, the replica reacts to
/// events but none of its timeouts elapses, however slow the machine is.
struct ManualClock {
    runtime: Handle,
    /// Dropping this sender shuts the runtime down.
    _shutdown: std::sync::mpsc::Sender<()>,
}

impl ManualClock {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let (shutdown, dropped) = std::sync::mpsc::channel();
        // A running blocking task also prevents tokio from advancing a paused clock automatically.
        let running = runtime.spawn_blocking(move || dropped.recv());
        let clock = Self { runtime: runtime.handle().clone(), _shutdown: shutdown };
        std::thread::spawn(move || runtime.block_on(running));
        clock
    }

    async fn stop(&self) {
        self.runtime.spawn(async { tokio::time::pause() }).await.unwrap();
    }

    /// Advances the stopped clock in steps, and gives the replica and LND real time to react to each.
    async fn advance(&self, ms: u64) {
        const STEP_MS: u64 = 50;
        for _ in 0..ms / STEP_MS {
            let step = Duration::from_millis(STEP_MS);
            self.runtime.spawn(tokio::time::advance(step)).await.unwrap();
            tokio::time::sleep(step).await;
        }
    }
}

struct TakeoverFixture {
    lnd: TestLnd,
    log: Arc<LocalConsensus>,
    links: BTreeMap<ReplicaId, Links>,
}

impl TakeoverFixture {
    async fn new() -> Self {
        let log = new_log();
        Self { lnd: TestLnd::start().await, log, links: BTreeMap::new() }
    }

    fn start(&mut self, id: ReplicaId) -> Arc<ReplicaView> {
        let view = ReplicaView::new(&self.log, id);
        self.start_as(id, Arc::clone(&view));
        view
    }

    /// Starts replica 1, waits until it owns the link, and stops its clock.
    async fn start_owner_with_stopped_clock(&mut self) -> (Arc<ReplicaView>, ManualClock) {
        let clock = ManualClock::new();
        let view = {
            let _entered = clock.runtime.enter();
            self.start(1)
        };
        until("up", || self.phase(1) == LinkPhase::Up).await;
        clock.stop().await;
        (view, clock)
    }

    fn start_as(&mut self, id: ReplicaId, view: Arc<ReplicaView>) {
        let links = start_links(self.lnd.links_config(), view);
        self.links.insert(id, links);
    }

    fn phase(&self, id: ReplicaId) -> LinkPhase {
        self.links[&id].status()[0].phase
    }

    async fn until_phases(&self, one: LinkPhase, two: LinkPhase) {
        until(&format!("{one:?}, {two:?}"), || (self.phase(1), self.phase(2)) == (one, two)).await;
    }

    /// Waits until LND has received exactly `times` responses, all of which settle the test's only HTLC.
    async fn until_settles(&self, times: usize) {
        until(&format!("{times} settles"), || self.lnd.actions().len() >= times).await;
        assert_eq!(self.lnd.actions(), vec![(0, Settle); times]);
    }

    fn assign(&self, id: ReplicaId) {
        self.log.commit(Command::AssignLink { node: self.lnd.pubkey(), replica: Some(id) }, None);
    }
}

/// The next link owner may learn of its assignment late, or be unable to reach LND. If the current owner released the
/// interceptor slot before then, LND would fail every HTLC.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_kept_until_the_successor_requests_it() {
    let mut rig = TakeoverFixture::new().await;
    let (owner, clock) = rig.start_owner_with_stopped_clock().await;
    owner.status.send_modify(|status| {
        status.members.entry(2).and_modify(|next| next.reached = Some(BTreeSet::new()));
    });
    rig.assign(2);
    clock.advance(500).await;
    assert!(rig.lnd.has_interceptor());
    let next = ReplicaView::new(&rig.log, 2);
    next.holder.set(owner).ok().unwrap();
    // The owner's clock stays stopped, so only the successor's takeover request can make it release the stream.
    rig.start_as(2, next);
    rig.until_phases(LinkPhase::Standby, LinkPhase::Up).await;
}

/// While the successor is down or a leader is being elected, no other replica would take the stream.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_kept_while_its_successor_cannot_take_it() {
    let mut rig = TakeoverFixture::new().await;
    let (owner, clock) = rig.start_owner_with_stopped_clock().await;
    owner.status.send_modify(|status| {
        status.members.entry(2).and_modify(|next| next.reached = Some(BTreeSet::new()));
    });
    owner.gone.send_replace(BTreeSet::from([2]));
    rig.assign(2);
    clock.advance(300).await;
    assert!(rig.lnd.has_interceptor());
    owner.gone.send_replace(BTreeSet::new());
    owner.status.send_modify(|status| (status.leads, status.quorum) = (false, false));
    clock.advance(300).await;
    assert!(rig.lnd.has_interceptor());
    owner.status.send_modify(|status| status.quorum = true);
    clock.advance(100).await;
    let next = ReplicaView::new(&rig.log, 2);
    next.holder.set(owner).ok().unwrap();
    rig.start_as(2, next);
    rig.until_phases(LinkPhase::Standby, LinkPhase::Up).await;
    assert_eq!(rig.lnd.streams_accepted(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handover_moves_the_link_to_another_replica_and_returns_once_the_stream_is_closed() {
    let mut rig = TakeoverFixture::new().await;
    rig.start(1);
    until("up", || rig.phase(1) == LinkPhase::Up).await;
    rig.start(2);
    rig.until_phases(LinkPhase::Up, LinkPhase::Standby).await;
    rig.links[&1].handover().await;
    assert_eq!(rig.phase(1), LinkPhase::Standby);
    rig.until_phases(LinkPhase::Standby, LinkPhase::Up).await;
    // If the link is assigned back to a draining replica, it must be reassigned to the other replica.
    rig.assign(1);
    rig.until_phases(LinkPhase::Standby, LinkPhase::Up).await;
    let owner =
        || rig.log.state().read(|state| state.cluster.front_node(&rig.lnd.pubkey()).unwrap().assigned);
    until("assigned away", || owner() == Some(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_settled_htlc_is_settled_by_both_the_draining_replica_and_its_successor() {
    let mut rig = TakeoverFixture::new().await;
    let view = rig.start(1);
    until("up", || rig.phase(1) == LinkPhase::Up).await;
    rig.start(2);
    rig.until_phases(LinkPhase::Up, LinkPhase::Standby).await;
    rig.lnd.add(htlc(1));
    rig.until_settles(1).await;
    // Delay the handover. The draining replica must serve the link for as long as it holds it.
    view.stays.store(true, Ordering::SeqCst);
    let draining = rig.links[&1].clone();
    let handover = tokio::spawn(async move { draining.handover_within(TIMEOUT * 2).await });
    until("draining", || rig.links[&1].is_draining()).await;
    rig.lnd.replay(0);
    rig.until_settles(2).await;
    let held_by_the_other = || rig.phase(2) != LinkPhase::Standby;
    assert!(!handover.is_finished() && !held_by_the_other(), "the draining replica answered");
    // LND also replays the HTLC after the stream is lost.
    rig.lnd.run(LndCommand::EndStream);
    until("held again", || rig.lnd.has_interceptor() && rig.phase(1) == LinkPhase::Up).await;
    rig.lnd.replay(0);
    rig.until_settles(3).await;
    assert!(!handover.is_finished() && !held_by_the_other(), "the draining replica answered");
    view.stays.store(false, Ordering::SeqCst);
    rig.until_phases(LinkPhase::Standby, LinkPhase::Up).await;
    handover.await.unwrap();
    rig.lnd.replay(0);
    rig.until_settles(4).await;
    rig.links[&1].stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_replica_opens_no_interceptor_stream_until_it_has_caught_up() {
    let mut rig = TakeoverFixture::new().await;
    let view = ReplicaView::new(&rig.log, 1);
    view.behind.store(true, Ordering::SeqCst);
    rig.start_as(1, Arc::clone(&view));
    until("assigned", || {
        rig.log.state().read(|state| {
            state.cluster.front_node(&rig.lnd.pubkey()).is_some_and(|front| front.assigned.is_some())
        })
    })
    .await;
    until("connected", || rig.phase(1) == LinkPhase::Standby).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(rig.lnd.streams_accepted(), 0);
    view.behind.store(false, Ordering::SeqCst);
    until("held", || rig.lnd.has_interceptor()).await;
}
