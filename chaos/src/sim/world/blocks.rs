//! Block production and chain reorganizations.

use super::World;
use crate::lndsim::core::Command;
use crate::sim::coverage::Condition;
use crate::sim::lnd::LndHost;
use crate::sim::random;
use crate::sim::swarm::RunConfig;
use crate::sim::time::SimTime;
use mux_proto::lndsim::v1::{HtlcEntry, SetHeightRequest};
use mux_raft::types::LogIndex;
use rand::Rng as _;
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
    /// Whether scheduled mining is off, so that blocks come only from [`World::find_blocks`].
    pub(super) is_stopped: bool,
    /// Whether the `LndFails` fault is waiting for an undecided HTLC to come within one block of its auto-fail height.
    pub(super) fails_one: bool,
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
    pub(super) fn storm(&mut self, blocks: u32) {
        self.fast += blocks;
    }

    /// Ends the burst of blocks and cancels a waiting `LndFails` fault.
    pub(super) fn calm(&mut self) {
        self.fast = 0;
        self.fails_one = false;
    }
}

impl World {
    pub(super) fn mine_due_block(&mut self) {
        let now = self.now;
        if self.blocks.is_stopped || (now < self.blocks.next && self.blocks.fast == 0) {
            return;
        }
        let decided = self.settlements.undone().next().is_some() || self.may_have_decided();
        let blocks = &mut self.blocks;
        let slow = self.settlements.undone().any(|at| now.since(at) > DECIDED_LONG_AGO);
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
        self.find_blocks(1);
        // Run the `LndFails` fault only if no settle decision can be pending, so that it never fails a decided HTLC.
        if !decided {
            self.fail_one_when_asked();
        }
    }

    /// Returns whether the Raft log may contain a decision that is unapplied for lack of a quorum.
    fn may_have_decided(&mut self) -> bool {
        let (now, applied) = (self.now, self.checker.entries());
        let waits = self.blocks.unapplied.filter(|(index, _)| *index > applied);
        self.blocks.unapplied = waits.or_else(|| {
            let last = self.hosts.iter().map(|host| host.disk().last_log_index()).max()?;
            (last > applied).then_some((last, now))
        });
        self.blocks.unapplied.is_some_and(|(_, since)| now.since(since) > MAYBE_DECIDED)
    }

    /// Returns whether the Raft log may contain a decision that is unapplied for lack of a leader.
    fn waits_for_a_leader(&self) -> bool {
        let applied = self.checker.entries();
        self.leader().is_none() && self.hosts.iter().any(|host| host.disk().last_log_index() > applied)
    }

    /// Mines blocks. Running nodes see them at once, and the others when they restart.
    pub(super) fn find_blocks(&mut self, blocks: u32) {
        self.chain.grow(blocks.min(self.backends.room(self.chain.height())));
        self.show_height();
    }

    fn show_height(&self) {
        let height = self.chain.height();
        for lnd in &self.lnds {
            self.trace.digest(self.now, lnd.column(), &[b"height", &height.to_be_bytes()]);
            lnd.command(Command::SetHeight(SetHeightRequest { height }));
        }
    }

    /// Reorganizes the chain. The replacement blocks arrive at once, as when a miner publishes a competing branch, or
    /// gradually, as when an LND node switches to a lagging backend.
    pub(super) fn reorganise(&mut self) -> bool {
        if !self.backends.all_work() {
            return false;
        }
        let (replaced, at_once) = (self.faults.rng.random_range(REPLACED), self.faults.rng.random_bool(0.5));
        let holds = |lnd: &LndHost| lnd.running().is_some_and(|node| node.state().held_htlcs > 0);
        self.coverage.met_if(Condition::Reorganised, self.lnds.iter().any(holds));
        self.chain.shrink(replaced);
        let height = self.chain.height();
        self.log(format_args!("reorg removes {replaced} blocks; the height is now {height}"));
        self.show_height();
        if at_once {
            self.find_blocks(replaced);
        } else {
            self.blocks.storm(replaced);
        }
        true
    }

    /// Mines blocks until undecided HTLCs are close to expiry, unless a decided HTLC is not settled yet.
    pub(super) fn mine_toward_expiry(&mut self) -> bool {
        let undecided = |htlc: &HtlcEntry| htlc.offers > 0 && htlc.answers.is_empty();
        let nodes = self.lnds.iter().filter_map(LndHost::running);
        let open = nodes.flat_map(|node| node.ledger().htlcs).filter(|htlc| htlc.r#final.is_none());
        let open: Vec<HtlcEntry> = open.collect();
        let first = open.iter().map(|htlc| htlc.incoming_expiry).min();
        let decided = self.settlements.undone().next().is_some() || self.waits_for_a_leader();
        let Some(first) = first.filter(|_| !decided && open.iter().any(undecided)) else { return false };
        let left = first.saturating_sub(self.chain.height());
        if left > LAST {
            self.find_blocks(left - LAST);
        }
        self.log(format_args!("blocks are mined up to height {first}"));
        self.blocks.storm(LAST);
        true
    }
}
