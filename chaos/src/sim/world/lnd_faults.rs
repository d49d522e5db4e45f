//! Faults of LND nodes and of their connections to the replicas.

use super::blocks::{BlockSchedule, DECIDED_LONG_AGO, Miner};
use super::{availability::AvailabilityTracker, backends::BackendFaults, environment::Environment};
use super::{faults::ActiveFaults, hostile_peers, invariants::InvariantChecker, jamming_peers};
use super::{links::LinkOwners, replica_host::ReplicaHost, sending_faults, settlements::SettlementChecker};
use super::{stale_replicas, stalling_peers::StallingPeers};
use crate::ledger::LndView;
use crate::lndsim::core::Command;
use crate::sim::host::{CrashKind, HostClock, HostId};
use crate::sim::lnd::{FORWARD_CHANNEL, RunningLnd};
use crate::sim::{coverage::Condition, swarm::FaultKind, swarm::FaultTarget};
use mux_proto::lndsim::v1::{
    ChannelEntry, ChannelRef, CutStreamsRequest, DropFinalEventsRequest, ForceCloseRequest, HtlcEntry,
    OpenChannelRequest, Power, RestartRequest, Stage, channel_entry::Status, cut_streams_request::Mode,
    force_close_request::Commitment, restart_request::Phase, set_downstream_request::Behaviour,
};
use mux_raft::types::PaymentHash;
use rand::RngExt as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// The delay before retrying a command for an LND node that is down.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The time within which both ends detect a stalled connection (LND's `grpc.server-ping-time` and
/// `grpc.server-ping-timeout`).
const NOTICES_STALL: Duration = Duration::from_secs(15);

/// The number of times that peers reconnect in a reconnect storm.
const FLAPS: usize = 3;

/// A scheduled step that continues or ends a fault of the LND node with this index.
#[derive(Clone, Copy, Debug)]
pub(super) enum LndFaultStep {
    Start(usize),
    /// A hostile peer makes the node replay a forward.
    ReplayForward(usize),
    /// The peer that withheld its revocation settles forwards and revokes normally again.
    ReleaseForwards(usize),
    /// The next hop stops holding forwards.
    SettleForwards(usize),
    Resume(usize),
    /// The disk of the proxy's receipt journal has free space again.
    FreeJournalDisk(usize),
    /// The node loses the responses that it has not committed, and then works normally.
    Forget(usize),
    /// Breaks the interceptor stream and rejects new ones for this many milliseconds.
    Cut(usize, u64),
    /// The node sends final HTLC events again.
    Tell(usize),
    /// The node's channel peers sign commitments again.
    Sign(usize),
    Backend(usize),
    /// The node lists its channels again.
    Lists(usize),
    /// The node handles outgoing payments normally again.
    Pays(usize),
    /// Restarts the node a second time, so that it may replay HTLCs that were resolved since the first restart.
    Again(usize),
}

/// The intervals in which LND nodes dropped final HTLC events, by their wall clocks.
#[derive(Debug, Default)]
pub(super) struct EventOutages(Vec<EventOutage>);

#[derive(Debug)]
struct EventOutage {
    at: usize,
    from_ms: u64,
    /// The end of the interval, or `None` if the node is still dropping events.
    until_ms: Option<u64>,
}

impl EventOutages {
    /// Returns whether this node dropped events at this time.
    fn covers(&self, at: usize, unix_ms: u64) -> bool {
        let within =
            |one: &EventOutage| one.from_ms < unix_ms && one.until_ms.is_none_or(|end| unix_ms < end);
        self.0.iter().any(|one| one.at == at && within(one))
    }

    /// Counts the HTLCs that the cluster responded to and whose final event was dropped.
    pub(super) fn count_dropped(&self, lnds: &[LndView]) -> u64 {
        let ours = |htlc: &&HtlcEntry| !htlc.answers.is_empty() && htlc.forwarded_chan_id == 0;
        let of = |(at, lnd): (usize, &LndView)| {
            let ended = lnd.htlcs.iter().filter(ours).filter_map(|htlc| htlc.r#final.as_ref());
            ended.filter(|end| self.covers(at, end.unix_ms)).count() as u64
        };
        lnds.iter().enumerate().map(of).sum()
    }
}

/// Starts and ends the faults of LND nodes and of the chain.
pub(super) struct LndFaults<'a> {
    pub(super) env: &'a mut Environment,
    pub(super) faults: &'a mut ActiveFaults,
    pub(super) blocks: &'a mut BlockSchedule,
    pub(super) backends: &'a mut BackendFaults,
    pub(super) outages: &'a mut EventOutages,
    pub(super) stalling: &'a mut StallingPeers,
    pub(super) availability: &'a mut AvailabilityTracker,
    pub(super) settlements: &'a SettlementChecker,
    pub(super) checker: &'a InvariantChecker,
    pub(super) owners: &'a LinkOwners,
}

impl LndFaults<'_> {
    pub(super) fn miner(&mut self) -> Miner<'_> {
        let Self { env, faults, blocks, backends, settlements, checker, .. } = self;
        Miner { env, faults, blocks, backends, settlements, checker }
    }

    /// Starts a fault at this LND node, or at a random one. Returns false if its preconditions are not met.
    pub(super) fn begin(&mut self, kind: FaultKind, which: Option<usize>) -> bool {
        let at = which.unwrap_or_else(|| self.faults.rng.random_range(0..self.env.lnds.len()));
        let Some(node) = self.env.lnds[at].running().filter(|_| !self.env.lnds[at].is_paused()) else {
            return false;
        };
        self.env.log_lnd(at, format_args!("{kind:?}"));
        let holds = u64::from(node.state().held_htlcs > 0);
        match kind {
            FaultKind::LndKill => {
                self.env.coverage.met_times(Condition::LndDiedHolding, holds);
                let fails_over = if self.env.swarm.lnds.standbys { holds } else { 0 };
                self.env.coverage.met_times(Condition::LndFailedOver, fails_over);
                self.kill_lnd(at)
            }
            FaultKind::LndRestart => {
                self.env.coverage.met_times(Condition::LndRestartedHolding, holds);
                restart_twice(self.env, self.faults, at, holds > 0)
            }
            FaultKind::LndCut => {
                self.env.coverage.met_times(Condition::CutHolding, holds);
                self.cut(at)
            }
            FaultKind::LndStorm => {
                self.env.coverage.met_times(Condition::StormHolding, holds);
                storm(self.env, at, &node)
            }
            FaultKind::LndDropsFinals => self.drop_finals(at),
            FaultKind::LndStrands => self.stalling.begin(self.env, self.faults, at),
            FaultKind::Reorg => self.miner().reorganise(),
            FaultKind::LastBlocks => self.miner().mine_toward_expiry(),
            FaultKind::LndLosesAnswers => self.lose_answers(at),
            FaultKind::LndForceClose => self.force_close(at, &node),
            FaultKind::LndFails => self.miner().fail_one(at) || self.miner().mine_until_one_fails(),
            FaultKind::LndPause => {
                let time = self.faults.time(100..=8_000);
                self.env.coverage.met_times(Condition::LndStoodStill, holds);
                self.env.lnds[at].pause(true);
                self.faults.lnd_ends_in(self.env.now, time, LndFaultStep::Resume(at));
                true
            }
            FaultKind::HostilePeer => hostile_peers::hold_forwards(self.env, self.faults, at),
            FaultKind::DisturbPaying => sending_faults::disturb_paying(self.env, self.faults, at),
            FaultKind::Flood => jamming_peers::flood(self.env, at),
            FaultKind::SlowHolder => jamming_peers::hold_slowly(self.env, self.faults, at),
            FaultKind::LndCutOff => self.cut_off(at),
            FaultKind::BackendStops => self.backends.stop_backend(self.env, self.faults, at),
            FaultKind::BlocksLeap => self.backends.leap(self.env, self.faults, self.availability),
            FaultKind::ListsWait => self.backends.replay_without_lists(self.env, self.faults, at, &node),
            FaultKind::Blocks => {
                let blocks = self.faults.rng.random_range(5..=200);
                self.blocks.add_burst(blocks);
                true
            }
            FaultKind::KillDecider => {
                self.faults.kills_decider = Some(FaultTarget::One);
                true
            }
            _ => false,
        }
    }

    /// Starts a node that is down, or else its proxy.
    fn start(&mut self, at: usize) {
        if !self.env.lnds[at].is_up() {
            self.env.start_lnd(at);
        } else if self.env.lnds[at].is_proxy_down() {
            self.env.log_lnd(at, format_args!("the proxy starts"));
            self.env.lnds[at].start_proxy(self.env.now);
        }
    }

    pub(super) fn take_step(&mut self, end: &LndFaultStep) {
        match *end {
            // Retry later if the node is down, because it would restart with the fault still active.
            LndFaultStep::ReleaseForwards(at)
            | LndFaultStep::SettleForwards(at)
            | LndFaultStep::Sign(at)
            | LndFaultStep::Backend(at)
            | LndFaultStep::Lists(at)
            | LndFaultStep::Pays(at)
            | LndFaultStep::Tell(at)
                if self.env.lnds[at].running().is_none() =>
            {
                self.faults.lnd_ends_in(self.env.now, RETRY_DELAY, *end)
            }
            LndFaultStep::Start(at) => self.start(at),
            LndFaultStep::FreeJournalDisk(at) => self.env.lnds[at].receipts().set_failing(false),
            LndFaultStep::SettleForwards(at) => self.env.set_downstream(at, Behaviour::Settle),
            LndFaultStep::ReplayForward(at) => {
                hostile_peers::replay_forward(self.env, self.faults, self.availability, at)
            }
            LndFaultStep::ReleaseForwards(at) => {
                self.env.set_downstream(at, Behaviour::Settle);
                self.env.limit_stage(at, Stage::Final);
            }
            LndFaultStep::Resume(at) => {
                if self.env.lnds[at].is_paused() {
                    self.env.log_lnd(at, format_args!("resumes"));
                }
                self.env.lnds[at].pause(false);
            }
            LndFaultStep::Cut(at, ms) => {
                stale_replicas::cover_lagging_owner(self.env, self.checker, self.owners, at);
                break_stream(self.env, self.availability, at, ms);
            }
            LndFaultStep::Sign(at) => {
                self.stalling.end();
                self.env.limit_stage(at, Stage::Final);
            }
            LndFaultStep::Backend(at) => self.backends.resume_backend(self.env, at),
            LndFaultStep::Lists(at) => self.backends.resume_lists(self.env, at),
            LndFaultStep::Pays(at) => sending_faults::restore_paying(self.env, at),
            LndFaultStep::Again(at) => {
                if self.env.swarm.has(FaultKind::ListsWait) {
                    self.backends.stall_lists(self.env, self.faults, at);
                }
                restart(self.env, self.faults, at);
            }
            LndFaultStep::Tell(at) => {
                self.env.log_lnd(at, format_args!("sends final HTLC events again"));
                self.env.lnds[at].command(Command::DropFinalEvents(DropFinalEventsRequest { drop: false }));
                let now_ms = HostClock::wall_at(self.env.now);
                for silence in self.outages.0.iter_mut().filter(|one| one.at == at) {
                    silence.until_ms.get_or_insert(now_ms);
                }
            }
            LndFaultStep::Forget(at) => {
                let Some(node) = self.env.lnds[at].running() else {
                    // Retry later, because the node would restart with the fault still active.
                    return self.faults.lnd_ends_in(self.env.now, RETRY_DELAY, LndFaultStep::Forget(at));
                };
                let closed = self.faults.rng.random_bool(0.4) && self.force_close(at, &node);
                if !closed {
                    self.env.lnds[at].command(Command::Restart(RestartRequest::default()));
                }
                self.env.limit_stage(at, Stage::Final);
            }
        }
    }

    /// Ends the faults of all LND nodes.
    pub(super) fn restore_lnds(&mut self) {
        for at in 0..self.env.lnds.len() {
            self.take_step(&LndFaultStep::Resume(at));
            if self.env.lnds[at].is_up() {
                self.env.limit_stage(at, Stage::Final);
            }
            self.take_step(&LndFaultStep::Start(at));
            if self.env.swarm.has(FaultKind::HostilePeer) {
                self.take_step(&LndFaultStep::ReleaseForwards(at));
            }
            if self.env.swarm.has(FaultKind::SlowHolder) {
                self.take_step(&LndFaultStep::SettleForwards(at));
            }
            for replica in self.env.hosts.iter().map(ReplicaHost::host_id) {
                self.env.network.release(replica, self.env.lnds[at].host_id());
                self.env.network.release(self.env.lnds[at].host_id(), replica);
            }
        }
        self.blocks.end_burst();
        self.stalling.end();
        self.faults.kills_decider = None;
    }

    fn kill_lnd(&mut self, at: usize) -> bool {
        let how = if self.faults.rng.random_bool(0.7) { CrashKind::Killed } else { CrashKind::PowerCut };
        self.env.lnds[at].end(how);
        self.faults.lnd_ends_within(self.env.now, 50..=5_000, LndFaultStep::Start(at));
        true
    }

    fn cut(&mut self, at: usize) -> bool {
        let rng = &mut self.faults.rng;
        let mode = if rng.random_bool(0.3) { Mode::Stall } else { Mode::Reset };
        let request = CutStreamsRequest {
            mode: mode.into(),
            hold_slot_ms: rng.random_range(0..1_500),
            all_connections: rng.random_bool(0.5),
        };
        let deaf =
            if mode == Mode::Stall { NOTICES_STALL } else { Duration::from_millis(request.hold_slot_ms) };
        self.availability.mark_unavailable_until(self.env.lnds[at].node(), self.env.now + deaf);
        self.env.lnds[at].command(Command::CutStreams(request));
        true
    }

    /// Keeps the node from committing interceptor responses: it either holds them in its mailbox, or sends them to the
    /// peer without signing a commitment. A restart or a force-close then discards them.
    fn lose_answers(&mut self, at: usize) -> bool {
        let limit = if self.faults.rng.random_bool(0.5) { Stage::Mailbox } else { Stage::Sent };
        self.env.limit_stage(at, limit);
        self.faults.lnd_ends_within(self.env.now, 300..=5_000, LndFaultStep::Forget(at));
        true
    }

    /// Drops final HTLC events for a while. LND does not resend events that occurred without a subscriber or just
    /// before a crash.
    fn drop_finals(&mut self, at: usize) -> bool {
        let silent = |one: &EventOutage| one.at == at && one.until_ms.is_none();
        if self.outages.0.iter().any(silent) {
            return false;
        }
        self.env.lnds[at].command(Command::DropFinalEvents(DropFinalEventsRequest { drop: true }));
        // The command takes effect in the next step.
        let from_ms = HostClock::wall_at(self.env.now + self.env.swarm.tick());
        self.outages.0.push(EventOutage { at, from_ms, until_ms: None });
        self.faults.lnd_ends_within(self.env.now, 1_000..=10_000, LndFaultStep::Tell(at));
        true
    }

    /// Force-closes one channel with its HTLCs, and opens a replacement.
    fn force_close(&mut self, at: usize, node: &RunningLnd) -> bool {
        let (channels, late) = (node.state().channels, self.channels_with_late_dust(node));
        let usable = |one: &&ChannelEntry| {
            is_open(one) && one.chan_id != FORWARD_CHANNEL && !late.contains(&one.chan_id)
        };
        let incoming: Vec<_> = channels.iter().filter(usable).collect();
        // Prefer a channel with pending HTLCs.
        let busy = incoming.iter().find(|one| one.pending_htlcs > 0);
        let Some(channel) = busy.or_else(|| incoming.first()) else { return false };
        self.env.coverage.met_if(Condition::ClosedWithHtlcs, channel.pending_htlcs > 0);
        self.stalling.record_close(channel.chan_id);
        self.env.lnds[at].command(Command::OpenChannel(OpenChannelRequest::default()));
        let request = ForceCloseRequest {
            chan_id: channel.chan_id,
            commitment: Commitment::Local.into(),
            wait_for_block: self.faults.rng.random_bool(0.5),
        };
        self.env.lnds[at].command(Command::ForceClose(request));
        true
    }

    /// Returns the channels with dust HTLCs that were decided long ago but that faults have kept from settling. A
    /// force-close would lose them, which the cluster cannot prevent.
    fn channels_with_late_dust(&self, node: &RunningLnd) -> BTreeSet<u64> {
        let is_late = |htlc: &&HtlcEntry| {
            let hash = PaymentHash::try_from(htlc.payment_hash.as_ref()).ok();
            let decided = hash.and_then(|hash| self.settlements.decided_at(&hash));
            let open = htlc.r#final.is_none();
            open && htlc.dust && decided.is_some_and(|at| self.env.now.since(at) > DECIDED_LONG_AGO)
        };
        node.ledger().htlcs.iter().filter(is_late).map(|htlc| htlc.chan_id).collect()
    }

    /// Blocks traffic between this node and one replica, in one or both directions.
    fn cut_off(&mut self, at: usize) -> bool {
        let owner = self.owners.owner_of(self.env, self.env.lnds[at].node());
        let rng = &mut self.faults.rng;
        let any = rng.random_range(0..self.env.hosts.len());
        let replica = owner.filter(|_| rng.random_bool(0.8)).unwrap_or(any);
        let is_owner = owner == Some(replica);
        let (lnd, replica) = (self.env.lnds[at].host_id(), self.env.hosts[replica].host_id());
        self.env.coverage.met_if(Condition::OwnerCutOff, is_owner);
        self.cut_off_pairs(&[(lnd, replica)])
    }

    /// Blocks traffic between each of these nodes and its replica, in one or both directions.
    pub(super) fn cut_off_pairs(&mut self, pairs: &[(HostId, HostId)]) -> bool {
        let reversed = pairs.iter().map(|&(lnd, replica)| (replica, lnd));
        let links = match self.faults.rng.random_range(0..4) {
            0 => pairs.to_vec(),
            1 => reversed.collect(),
            _ => pairs.iter().copied().chain(reversed).collect(),
        };
        self.faults.hold(self.env, links, "replica partitioned from LND")
    }
}

/// Restarts the node. If it holds HTLCs, restarts it again when they may be resolved, because LND replays some
/// resolved HTLCs.
pub(super) fn restart_twice(env: &Environment, faults: &mut ActiveFaults, at: usize, holds: bool) -> bool {
    if holds {
        faults.lnd_ends_within(env.now, 3_000..=20_000, LndFaultStep::Again(at));
    }
    restart(env, faults, at)
}

fn restart(env: &Environment, faults: &mut ActiveFaults, at: usize) -> bool {
    let rng = &mut faults.rng;
    let down = Phase { power: Power::Down.into(), duration_ms: rng.random_range(0..3_000) };
    let starting = Phase { power: Power::RpcActive.into(), duration_ms: rng.random_range(0..300) };
    let graceful = rng.random_bool(0.5);
    let request = RestartRequest { phases: vec![down, starting], graceful, peers_stay_offline: false };
    env.lnds[at].command(Command::Restart(request));
    true
}

/// Breaks the interceptor stream and rejects new ones for a while, so that HTLCs accumulate.
pub(super) fn break_stream(
    env: &Environment,
    availability: &mut AvailabilityTracker,
    at: usize,
    hold_slot_ms: u64,
) {
    availability.mark_unavailable_until(env.lnds[at].node(), env.now + Duration::from_millis(hold_slot_ms));
    let request =
        CutStreamsRequest { mode: Mode::Reset.into(), hold_slot_ms, ..CutStreamsRequest::default() };
    env.lnds[at].command(Command::CutStreams(request));
}

/// Makes all peers reconnect several times, so that every held HTLC is replayed repeatedly.
pub(super) fn storm(env: &Environment, at: usize, node: &RunningLnd) -> bool {
    for _ in 0..FLAPS {
        for channel in node.state().channels.iter().filter(|channel| is_open(channel) && channel.active) {
            env.lnds[at].command(Command::PeerFlap(ChannelRef { chan_id: channel.chan_id }));
        }
    }
    true
}

fn is_open(channel: &ChannelEntry) -> bool {
    channel.status() == Status::Open
}
