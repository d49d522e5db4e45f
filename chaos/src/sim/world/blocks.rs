//! Block production and chain reorganizations.

use super::{backends::BackendFaults, environment::Environment, faults::ActiveFaults};
use super::{invariants::InvariantChecker, settlements::SettlementChecker};
use crate::lndsim::core::Command;
use crate::sim::{coverage::Condition, lnd::LndHost, random, swarm::RunConfig, time::SimTime};
use mux_proto::lndsim::v1::{FailHtlcRequest, HtlcEntry, SetHeightRequest, Stage};
use mux_raft::types::LogIndex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::ops::RangeInclusive;
use std::time::Duration;

/// If an HTLC set is still not final this long after its settle decision, mining slows to `THEN_A_BLOCK_EVERY`. The
/// cluster's guarantees do not hold if about 24 blocks are mined between a decision and its settlement.
pub(super) const DECIDED_LONG_AGO: Duration = Duration::from_secs(4);
const THEN_A_BLOCK_EVERY: Duration = Duration::from_secs(12);

/// The block interval during a burst. The cluster decides nothing for a node that has been silent for 3 s. At this
/// interval, the blocks mined in those 3 s stay within the safety margin before LND's auto-fail height.
pub(super) const STORM_EVERY: Duration = Duration::from_millis(400);

/// If a Raft log entry stays unapplied for this long, block bursts pause, because the entry may be a settle decision.
/// Such a decision uses the chain height at which it was proposed, so every new block reduces its safety margin.
const MAYBE_DECIDED: Duration = Duration::from_secs(1);

/// To bring an HTLC close to expiry, the chain jumps until this many blocks remain, and then grows block by block. The
/// cluster fails undecided HTLCs a few blocks later, and LND auto-fails held HTLCs when 19 blocks are left.
const LAST: u32 = 34;

/// The simulation makes LND fail an HTLC when this many blocks remain before its expiry, one block before LND would
/// auto-fail it. The cluster cannot decide to settle it by then: it stops deciding when 28 blocks remain, and its view
/// of the chain lags by fewer than 8 blocks, even during a burst.
const LAST_BLOCKS: u32 = 20;
/// The number of blocks that a reorganization replaces.
const REPLACED: RangeInclusive<u32> = 1..=6;

#[derive(Debug)]
pub(super) struct BlockSchedule {
    rng: StdRng,
    mean: Duration,
    next: SimTime,
    last: SimTime,
    /// The number of blocks still to be mined in quick succession (a burst).
    fast: u32,
    /// Whether scheduled mining is off, so that blocks come only from [`mine`].
    pub(super) is_stopped: bool,
    /// Whether the `LndFails` fault is waiting for an undecided HTLC to come within one block of its auto-fail height.
    fails_one: bool,
    /// An entry that no replica has applied, and the time at which it was first seen.
    unapplied: Option<(LogIndex, SimTime)>,
}

impl BlockSchedule {
    pub(super) fn new(swarm: &RunConfig) -> Self {
        let mut rng = random::stream(swarm.seed, "blocks");
        let mean = Duration::from_millis(swarm.lnds.block_ms);
        let next = SimTime::ZERO + random::interval(&mut rng, mean);
        Self {
            rng,
            mean,
            next,
            last: SimTime::ZERO,
            fast: 0,
            is_stopped: false,
            fails_one: false,
            unapplied: None,
        }
    }

    /// Schedules this many more blocks to be mined in quick succession.
    pub(super) fn add_burst(&mut self, blocks: u32) {
        self.fast += blocks;
    }

    /// Ends the burst of blocks and cancels a waiting `LndFails` fault.
    pub(super) fn end_burst(&mut self) {
        self.fast = 0;
        self.fails_one = false;
    }
}

/// Mines blocks as fast as the pending settle decisions allow.
pub(super) struct Miner<'a> {
    pub(super) env: &'a Environment,
    pub(super) faults: &'a mut ActiveFaults,
    pub(super) blocks: &'a mut BlockSchedule,
    pub(super) backends: &'a BackendFaults,
    pub(super) settlements: &'a SettlementChecker,
    pub(super) checker: &'a InvariantChecker,
}

impl Miner<'_> {
    pub(super) fn mine_due_block(&mut self) {
        let now = self.env.now;
        if self.blocks.is_stopped || (now < self.blocks.next && self.blocks.fast == 0) {
            return;
        }
        let decided = self.settlements.unsettled().next().is_some() || self.may_have_decided();
        let blocks = &mut self.blocks;
        let slow = self.settlements.unsettled().any(|at| now.since(at) > DECIDED_LONG_AGO);
        if slow && now.since(blocks.last) < THEN_A_BLOCK_EVERY {
            return;
        }
        if now >= blocks.next {
            blocks.next = now + random::interval(&mut blocks.rng, blocks.mean);
        } else if !decided && now.since(blocks.last) >= STORM_EVERY {
            blocks.fast -= 1;
        } else {
            return;
        }
        blocks.last = now;
        mine(self.env, self.backends, 1);
        // Run the `LndFails` fault only if no settle decision can be pending, so that it never fails a decided HTLC.
        if !decided {
            self.fail_one_if_armed();
        }
    }

    /// Returns whether the Raft log may contain a decision that is unapplied for lack of a quorum.
    fn may_have_decided(&mut self) -> bool {
        let (now, applied) = (self.env.now, self.checker.entries());
        let waits = self.blocks.unapplied.filter(|(index, _)| *index > applied);
        self.blocks.unapplied = waits.or_else(|| {
            let last = self.env.hosts.iter().map(|host| host.disk().last_log_index()).max()?;
            (last > applied).then_some((last, now))
        });
        self.blocks.unapplied.is_some_and(|(_, since)| now.since(since) > MAYBE_DECIDED)
    }

    /// Returns whether the Raft log may contain a decision that is unapplied for lack of a leader.
    fn waits_for_a_leader(&self) -> bool {
        let applied = self.checker.entries();
        self.env.leader().is_none()
            && self.env.hosts.iter().any(|host| host.disk().last_log_index() > applied)
    }

    /// Reorganizes the chain. The replacement blocks arrive at once, as when a miner publishes a competing branch, or
    /// gradually, as when an LND node switches to a lagging backend.
    pub(super) fn reorganise(&mut self) -> bool {
        if !self.backends.all_work() {
            return false;
        }
        let (replaced, at_once) = (self.faults.rng.random_range(REPLACED), self.faults.rng.random_bool(0.5));
        let holds = |lnd: &LndHost| lnd.running().is_some_and(|node| node.state().held_htlcs > 0);
        self.env.coverage.met_if(Condition::Reorganised, self.env.lnds.iter().any(holds));
        self.env.chain.shrink(replaced);
        let height = self.env.chain.height();
        self.env.log(format_args!("reorg removes {replaced} blocks; the height is now {height}"));
        show_height(self.env);
        if at_once {
            mine(self.env, self.backends, replaced);
        } else {
            self.blocks.add_burst(replaced);
        }
        true
    }

    /// Mines blocks until undecided HTLCs are close to expiry, unless a decided HTLC is not settled yet.
    pub(super) fn mine_toward_expiry(&mut self) -> bool {
        let undecided = |htlc: &HtlcEntry| htlc.offers > 0 && htlc.answers.is_empty();
        let open: Vec<HtlcEntry> = self.env.htlcs().filter(|htlc| htlc.r#final.is_none()).collect();
        let first = open.iter().map(|htlc| htlc.incoming_expiry).min();
        let decided = self.settlements.unsettled().next().is_some() || self.waits_for_a_leader();
        let Some(first) = first.filter(|_| !decided && open.iter().any(undecided)) else { return false };
        let left = first.saturating_sub(self.env.chain.height());
        if left > LAST {
            mine(self.env, self.backends, left - LAST);
        }
        self.env.log(format_args!("blocks are mined up to height {first}"));
        self.blocks.add_burst(LAST);
        true
    }

    /// Makes LND fail an undecided held HTLC in its last block before the auto-fail height. The cluster can no longer
    /// decide such an HTLC.
    pub(super) fn fail_one(&mut self, at: usize) -> bool {
        let Some(node) = self.env.lnds[at].running().filter(|_| !self.env.lnds[at].is_paused()) else {
            return false;
        };
        let held: Vec<_> = node
            .ledger()
            .htlcs
            .into_iter()
            .filter(|htlc| htlc.stage() == Stage::Locked && htlc.offers > 0 && htlc.answers.is_empty())
            // With fewer blocks left, LND fails the HTLC by itself.
            .filter(|htlc| htlc.incoming_expiry == self.env.chain.height() + LAST_BLOCKS)
            .filter(|htlc| !self.settlements.is_decided(htlc.payment_hash.as_ref()))
            .collect();
        if held.is_empty() {
            return false;
        }
        let htlc = &held[self.faults.rng.random_range(0..held.len())];
        let (chan_id, htlc_id) = (htlc.chan_id, htlc.htlc_id);
        let what = format_args!("auto-fails HTLC {htlc_id} on channel {chan_id} one block early");
        self.env.log_lnd(at, what);
        self.env.coverage.met(Condition::FailedEarly);
        self.env.lnds[at].command(Command::FailHtlc(FailHtlcRequest { chan_id, htlc_id }));
        true
    }

    /// Mines blocks toward the expiry of undecided HTLCs, and arms the `LndFails` fault for whichever HTLC first comes
    /// within one block of its auto-fail height.
    pub(super) fn mine_until_one_fails(&mut self) -> bool {
        let hurries = self.mine_toward_expiry();
        self.blocks.fails_one |= hurries;
        hurries
    }

    /// If the `LndFails` fault is waiting, makes LND fail the first undecided HTLC that is one block from its auto-fail
    /// height.
    fn fail_one_if_armed(&mut self) {
        if self.blocks.fails_one {
            self.blocks.fails_one = !(0..self.env.lnds.len()).any(|at| self.fail_one(at));
        }
    }
}

/// Mines blocks. Running nodes see them at once, and the others when they restart.
pub(super) fn mine(env: &Environment, backends: &BackendFaults, blocks: u32) {
    env.chain.grow(blocks.min(backends.headroom(env.chain.height())));
    show_height(env);
}

fn show_height(env: &Environment) {
    let height = env.chain.height();
    for lnd in &env.lnds {
        env.trace.digest(env.now, lnd.column(), &[b"height", &height.to_be_bytes()]);
        lnd.command(Command::SetHeight(SetHeightRequest { height }));
    }
}
