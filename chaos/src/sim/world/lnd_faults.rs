//! Faults of LND nodes and of their connections to the replicas.

use super::World;
use super::blocks::DECIDED_LONG_AGO;
use crate::ledger::LndView;
use crate::lndsim::core::Command;
use crate::sim::coverage::Condition;
use crate::sim::host::{CrashKind, HostClock};
use crate::sim::lnd::{FORWARD_CHANNEL, RunningLnd};
use crate::sim::swarm::FaultKind;
use mux_proto::lndsim::v1::{
    ChannelEntry, ChannelRef, CutStreamsRequest, DropFinalEventsRequest, FailHtlcRequest, ForceCloseRequest,
    HtlcEntry, OpenChannelRequest, Power, RestartRequest, SetStageLimitRequest, Stage, channel_entry::Status,
    cut_streams_request::Mode, force_close_request::Commitment, restart_request::Phase,
    set_downstream_request::Behaviour,
};
use mux_raft::types::PaymentHash;
use rand::Rng as _;
use std::collections::BTreeSet;
use std::time::Duration;

/// The delay before retrying a command for an LND node that is down.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The time within which both ends detect a stalled connection (LND's `grpc.server-ping-time` and
/// `grpc.server-ping-timeout`).
const NOTICES_STALL: Duration = Duration::from_secs(15);

/// The number of times that peers reconnect in a reconnect storm.
const FLAPS: usize = 3;

/// The simulation makes LND fail an HTLC when this many blocks remain before its expiry, one block before LND would
/// auto-fail it. The cluster cannot decide to settle it by then: it stops deciding when 28 blocks remain, and its view
/// of the chain lags by fewer than 8 blocks, even during a burst.
const LAST_BLOCKS: u32 = 20;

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
    pub(super) fn unheard(&self, lnds: &[LndView]) -> u64 {
        let ours = |htlc: &&HtlcEntry| !htlc.answers.is_empty() && htlc.forwarded_chan_id == 0;
        let of = |(at, lnd): (usize, &LndView)| {
            let ended = lnd.htlcs.iter().filter(ours).filter_map(|htlc| htlc.r#final.as_ref());
            ended.filter(|end| self.covers(at, end.unix_ms)).count() as u64
        };
        lnds.iter().enumerate().map(of).sum()
    }
}

impl World {
    /// Starts a fault at a random LND node. Returns false if its preconditions are not met.
    pub(super) fn begin_lnd_fault(&mut self, kind: FaultKind) -> bool {
        let at = self.faults.rng.random_range(0..self.lnds.len());
        let Some(node) = self.lnds[at].running().filter(|_| !self.lnds[at].is_paused()) else { return false };
        self.log_lnd(at, format_args!("{kind:?}"));
        let holds = u64::from(node.state().held_htlcs > 0);
        match kind {
            FaultKind::LndKill => {
                self.coverage.met_times(Condition::LndDiedHolding, holds);
                let fails_over = if self.swarm.lnds.standbys { holds } else { 0 };
                self.coverage.met_times(Condition::LndFailedOver, fails_over);
                self.kill_lnd(at)
            }
            FaultKind::LndRestart => {
                self.coverage.met_times(Condition::LndRestartedHolding, holds);
                self.restart_twice(at, holds > 0)
            }
            FaultKind::LndCut => {
                self.coverage.met_times(Condition::CutHolding, holds);
                self.cut(at)
            }
            FaultKind::LndStorm => {
                self.coverage.met_times(Condition::StormHolding, holds);
                self.storm(at, &node)
            }
            FaultKind::LndDropsFinals => self.drop_finals(at),
            FaultKind::LndStrands => self.strand(at),
            FaultKind::Reorg => self.reorganise(),
            FaultKind::LastBlocks => self.mine_toward_expiry(),
            FaultKind::LndLosesAnswers => self.lose_answers(at),
            FaultKind::LndForceClose => self.force_close(at, &node),
            FaultKind::LndFails => self.fail_one(at) || self.mine_until_one_fails(),
            FaultKind::LndPause => {
                let time = self.faults.time(100..=8_000);
                self.coverage.met_times(Condition::LndStoodStill, holds);
                self.lnds[at].pause(true);
                self.faults.lnd_ends_in(self.now, time, LndFaultStep::Resume(at));
                true
            }
            FaultKind::HostilePeer => self.hold_forwards(at),
            FaultKind::DisturbPaying => self.disturb_paying(at),
            FaultKind::Flood => self.flood(at),
            FaultKind::SlowHolder => self.hold_slowly(at),
            FaultKind::LndCutOff => self.cut_off(at),
            FaultKind::BackendStops => self.stop_backend(at),
            FaultKind::BlocksLeap => self.leap(),
            FaultKind::ListsWait => self.replay_without_lists(at, &node),
            FaultKind::Blocks => {
                let blocks = self.faults.rng.random_range(5..=200);
                self.blocks.storm(blocks);
                true
            }
            FaultKind::KillDecider => {
                self.settlements.strike = true;
                true
            }
            _ => false,
        }
    }

    /// Kills the leader as soon as an HTLC set is decided, if that fault is armed.
    pub(super) fn kill_leader_if_decided(&mut self) {
        if self.settlements.strike && self.settlements.undone().next().is_some() {
            self.settlements.strike = !self.kill_leader();
        }
    }

    pub(super) fn end_lnd_fault(&mut self, end: &LndFaultStep) {
        match *end {
            // Retry later if the node is down, because it would restart with the fault still active.
            LndFaultStep::ReleaseForwards(at)
            | LndFaultStep::SettleForwards(at)
            | LndFaultStep::Sign(at)
            | LndFaultStep::Backend(at)
            | LndFaultStep::Lists(at)
            | LndFaultStep::Pays(at)
            | LndFaultStep::Tell(at)
                if self.lnds[at].running().is_none() =>
            {
                self.faults.lnd_ends_in(self.now, RETRY_DELAY, *end)
            }
            LndFaultStep::Start(at) => {
                if !self.lnds[at].is_up() {
                    self.start_lnd(at);
                }
            }
            LndFaultStep::SettleForwards(at) => self.set_downstream(at, Behaviour::Settle),
            LndFaultStep::ReplayForward(at) => self.replay_forward(at),
            LndFaultStep::ReleaseForwards(at) => {
                self.set_downstream(at, Behaviour::Settle);
                self.limit(at, Stage::Final);
            }
            LndFaultStep::Resume(at) => {
                if self.lnds[at].is_paused() {
                    self.log_lnd(at, format_args!("resumes"));
                    self.lnds[at].pause(false);
                }
            }
            LndFaultStep::Cut(at, ms) => {
                self.look_at_lagging_owner(at);
                self.break_stream(at, ms);
            }
            LndFaultStep::Sign(at) => {
                self.stranding.end();
                self.limit(at, Stage::Final);
            }
            LndFaultStep::Backend(at) => self.resume_backend(at),
            LndFaultStep::Lists(at) => self.resume_lists(at),
            LndFaultStep::Pays(at) => self.restore_paying(at),
            LndFaultStep::Again(at) => {
                if self.swarm.has(FaultKind::ListsWait) {
                    self.silence_lists(at);
                }
                self.restart(at);
            }
            LndFaultStep::Tell(at) => {
                self.log_lnd(at, format_args!("sends final HTLC events again"));
                self.lnds[at].command(Command::DropFinalEvents(DropFinalEventsRequest { drop: false }));
                let now_ms = HostClock::wall_at(self.now);
                for silence in self.silences.0.iter_mut().filter(|one| one.at == at) {
                    silence.until_ms.get_or_insert(now_ms);
                }
            }
            LndFaultStep::Forget(at) => {
                let Some(node) = self.lnds[at].running() else {
                    // Retry later, because the node would restart with the fault still active.
                    return self.faults.lnd_ends_in(self.now, RETRY_DELAY, LndFaultStep::Forget(at));
                };
                let closed = self.faults.rng.random_bool(0.4) && self.force_close(at, &node);
                if !closed {
                    self.lnds[at].command(Command::Restart(RestartRequest::default()));
                }
                self.limit(at, Stage::Final);
            }
        }
    }

    /// Ends the faults of all LND nodes.
    pub(super) fn restore_lnds(&mut self) {
        for at in 0..self.lnds.len() {
            self.end_lnd_fault(&LndFaultStep::Resume(at));
            if self.lnds[at].is_up() {
                self.limit(at, Stage::Final);
            }
            self.end_lnd_fault(&LndFaultStep::Start(at));
            if self.swarm.has(FaultKind::HostilePeer) {
                self.end_lnd_fault(&LndFaultStep::ReleaseForwards(at));
            }
            if self.swarm.has(FaultKind::SlowHolder) {
                self.end_lnd_fault(&LndFaultStep::SettleForwards(at));
            }
            for replica in self.hosts.iter().map(super::ReplicaHost::host_id) {
                self.network.release(replica, self.lnds[at].host_id());
                self.network.release(self.lnds[at].host_id(), replica);
            }
        }
        self.blocks.calm();
        self.stranding.end();
        self.settlements.strike = false;
    }

    fn kill_lnd(&mut self, at: usize) -> bool {
        let how = if self.faults.rng.random_bool(0.7) { CrashKind::Killed } else { CrashKind::PowerCut };
        self.lnds[at].end(how);
        let down = self.faults.time(50..=5_000);
        self.faults.lnd_ends_in(self.now, down, LndFaultStep::Start(at));
        true
    }

    /// Restarts the node. If it holds HTLCs, restarts it again when they may be resolved, because LND replays some
    /// resolved HTLCs.
    pub(super) fn restart_twice(&mut self, at: usize, holds: bool) -> bool {
        if holds {
            let time = self.faults.time(3_000..=20_000);
            self.faults.lnd_ends_in(self.now, time, LndFaultStep::Again(at));
        }
        self.restart(at)
    }

    fn restart(&mut self, at: usize) -> bool {
        let rng = &mut self.faults.rng;
        let down = Phase { power: Power::Down.into(), duration_ms: rng.random_range(0..3_000) };
        let starting = Phase { power: Power::RpcActive.into(), duration_ms: rng.random_range(0..300) };
        let graceful = rng.random_bool(0.5);
        let request = RestartRequest { phases: vec![down, starting], graceful, peers_stay_offline: false };
        self.lnds[at].command(Command::Restart(request));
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
        self.ways.mark_unavailable_until(self.lnds[at].node(), self.now + deaf);
        self.lnds[at].command(Command::CutStreams(request));
        true
    }

    /// Breaks the interceptor stream and rejects new ones for a while, so that HTLCs accumulate.
    pub(super) fn break_stream(&mut self, at: usize, hold_slot_ms: u64) {
        self.ways
            .mark_unavailable_until(self.lnds[at].node(), self.now + Duration::from_millis(hold_slot_ms));
        let request =
            CutStreamsRequest { mode: Mode::Reset.into(), hold_slot_ms, ..CutStreamsRequest::default() };
        self.lnds[at].command(Command::CutStreams(request));
    }

    /// Makes all peers reconnect several times, so that every held HTLC is replayed repeatedly.
    pub(super) fn storm(&self, at: usize, node: &RunningLnd) -> bool {
        for _ in 0..FLAPS {
            for channel in node.state().channels.iter().filter(|channel| is_open(channel) && channel.active) {
                self.lnds[at].command(Command::PeerFlap(ChannelRef { chan_id: channel.chan_id }));
            }
        }
        true
    }

    /// Keeps the node from committing interceptor responses: it either holds them in its mailbox, or sends them to the
    /// peer without signing a commitment. A restart or a force-close then discards them.
    fn lose_answers(&mut self, at: usize) -> bool {
        let limit = if self.faults.rng.random_bool(0.5) { Stage::Mailbox } else { Stage::Sent };
        self.limit(at, limit);
        let time = self.faults.time(300..=5_000);
        self.faults.lnd_ends_in(self.now, time, LndFaultStep::Forget(at));
        true
    }

    /// Drops final HTLC events for a while. LND does not resend events that occurred without a subscriber or just
    /// before a crash.
    fn drop_finals(&mut self, at: usize) -> bool {
        let silent = |one: &EventOutage| one.at == at && one.until_ms.is_none();
        if self.silences.0.iter().any(silent) {
            return false;
        }
        self.lnds[at].command(Command::DropFinalEvents(DropFinalEventsRequest { drop: true }));
        // The command takes effect in the next step.
        let from_ms = HostClock::wall_at(self.now + self.swarm.tick());
        self.silences.0.push(EventOutage { at, from_ms, until_ms: None });
        let time = self.faults.time(1_000..=10_000);
        self.faults.lnd_ends_in(self.now, time, LndFaultStep::Tell(at));
        true
    }

    pub(super) fn limit(&self, at: usize, limit: Stage) {
        let request = SetStageLimitRequest { chan_id: 0, limit: limit.into(), release_after_ms: 0 };
        self.lnds[at].command(Command::SetStageLimit(request));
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
        self.coverage.met_if(Condition::ClosedWithHtlcs, channel.pending_htlcs > 0);
        self.stranding.closes(channel.chan_id);
        self.lnds[at].command(Command::OpenChannel(OpenChannelRequest::default()));
        let request = ForceCloseRequest {
            chan_id: channel.chan_id,
            commitment: Commitment::Local.into(),
            wait_for_block: self.faults.rng.random_bool(0.5),
        };
        self.lnds[at].command(Command::ForceClose(request));
        true
    }

    /// Returns the channels with dust HTLCs that were decided long ago but that faults have kept from settling. A
    /// force-close would lose them, which the cluster cannot prevent.
    fn channels_with_late_dust(&self, node: &RunningLnd) -> BTreeSet<u64> {
        let is_late = |htlc: &&HtlcEntry| {
            let hash = PaymentHash::try_from(htlc.payment_hash.as_ref()).ok();
            let decided = hash.and_then(|hash| self.settlements.decided_at(&hash));
            let open = htlc.r#final.is_none();
            open && htlc.dust && decided.is_some_and(|at| self.now.since(at) > DECIDED_LONG_AGO)
        };
        node.ledger().htlcs.iter().filter(is_late).map(|htlc| htlc.chan_id).collect()
    }

    /// Makes LND fail an undecided held HTLC in its last block before the auto-fail height. The cluster can no longer
    /// decide such an HTLC.
    fn fail_one(&mut self, at: usize) -> bool {
        let Some(node) = self.lnds[at].running().filter(|_| !self.lnds[at].is_paused()) else { return false };
        let held: Vec<_> = node
            .ledger()
            .htlcs
            .into_iter()
            .filter(|htlc| htlc.stage() == Stage::Locked && htlc.offers > 0 && htlc.answers.is_empty())
            // With fewer blocks left, LND fails the HTLC by itself.
            .filter(|htlc| htlc.incoming_expiry == self.chain.height() + LAST_BLOCKS)
            .filter(|htlc| !self.settlements.is_decided(htlc.payment_hash.as_ref()))
            .collect();
        if held.is_empty() {
            return false;
        }
        let htlc = &held[self.faults.rng.random_range(0..held.len())];
        let (chan_id, htlc_id) = (htlc.chan_id, htlc.htlc_id);
        let what = format_args!("auto-fails HTLC {htlc_id} on channel {chan_id} one block early");
        self.log_lnd(at, what);
        self.coverage.met(Condition::FailedEarly);
        self.lnds[at].command(Command::FailHtlc(FailHtlcRequest { chan_id, htlc_id }));
        true
    }

    /// Mines blocks toward the expiry of undecided HTLCs, and arms the `LndFails` fault for whichever HTLC first comes
    /// within one block of its auto-fail height.
    fn mine_until_one_fails(&mut self) -> bool {
        let hurries = self.mine_toward_expiry();
        self.blocks.fails_one |= hurries;
        hurries
    }

    /// If the `LndFails` fault is waiting, makes LND fail the first undecided HTLC that is one block from its auto-fail
    /// height.
    pub(super) fn fail_one_when_asked(&mut self) {
        if self.blocks.fails_one {
            self.blocks.fails_one = !(0..self.lnds.len()).any(|at| self.fail_one(at));
        }
    }

    /// Blocks traffic between this node and one replica, in one or both directions.
    fn cut_off(&mut self, at: usize) -> bool {
        let owner = self.owner_of(self.lnds[at].node());
        let rng = &mut self.faults.rng;
        let any = rng.random_range(0..self.hosts.len());
        let replica = owner.filter(|_| rng.random_bool(0.8)).unwrap_or(any);
        let is_owner = owner == Some(replica);
        let (lnd, replica) = (self.lnds[at].host_id(), self.hosts[replica].host_id());
        let links = match rng.random_range(0..4) {
            0 => vec![(lnd, replica)],
            1 => vec![(replica, lnd)],
            _ => vec![(lnd, replica), (replica, lnd)],
        };
        self.coverage.met_if(Condition::OwnerCutOff, is_owner);
        self.hold(links, "replica partitioned from LND")
    }
}

fn is_open(channel: &ChannelEntry) -> bool {
    channel.status() == Status::Open
}
