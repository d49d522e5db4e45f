//! Simulates one day of the state machine alone, for scenarios that take hours. Whole replicas are too slow to simulate
//! for that long.
//!
//! The chain backends of front nodes stall, some for more than an hour. Applications hold invoices until few blocks
//! remain. Streams move between replicas, and their claims reach the Raft log late. The checks use facts that the state
//! machine cannot know: the real chain height and the real holder of each stream.
//!
//! * `front_nodes`: LND nodes, their view of the chain, and their streams.
//! * `holds`: held payments and their resolution.

mod front_nodes;
mod holds;

use super::coverage::{Condition, Coverage};
use super::random;
use front_nodes::FrontNodeModel;
use holds::HeldPayment;
use mux_raft::archive::{Archive as _, MemoryArchive};
use mux_raft::machine::command::{COMMAND_FORMAT, Command, Envelope};
use mux_raft::machine::model::reply::Reply;
use mux_raft::machine::model::{DetailsCause, Event, EventKind, FailReason, LND_INTERCEPT_DELTA, Settings};
use mux_raft::machine::{LogPosition, State};
use mux_raft::types::{BlockHeight, LogTimeMs, PaymentHash};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const MINUTE_MS: LogTimeMs = 60_000;
const DAY_MS: LogTimeMs = 24 * 60 * MINUTE_MS;
const STEP_MS: LogTimeMs = 20_000;
const BEGINS_AT_MS: LogTimeMs = 1_700_000_000_000;
const HEIGHT: BlockHeight = 800_000;
/// The range of block intervals, in milliseconds. The cluster assumes that a node with a stalled chain backend misses
/// at most six blocks, plus one per five minutes. With shorter intervals, the longest stall (see [`front_nodes`]) would
/// break that assumption.
const BLOCK_MS: RangeInclusive<LogTimeMs> = 4 * MINUTE_MS..=16 * MINUTE_MS;

/// The state machine and the true state of its environment.
struct DaySimulation {
    rng: StdRng,
    coverage: Coverage,
    state: State,
    archive: MemoryArchive,
    time_ms: LogTimeMs,
    height: BlockHeight,
    next_block_ms: LogTimeMs,
    fronts: Vec<FrontNodeModel>,
    holds: BTreeMap<PaymentHash, HeldPayment>,
    wrong: Vec<String>,
}

/// Simulates one day derived from this seed. Returns a description of each violation.
#[must_use]
pub fn pass(seed: u64, coverage: &Coverage) -> Vec<String> {
    let mut day = DaySimulation::begin(random::stream(seed, "day"), coverage.clone());
    while day.time_ms < BEGINS_AT_MS + DAY_MS && day.wrong.is_empty() {
        day.step();
    }
    day.wrong
}

impl DaySimulation {
    fn begin(mut rng: StdRng, coverage: Coverage) -> Self {
        let fronts =
            (1..=rng.random_range(1..=3)).map(|number| FrontNodeModel::new(number, &mut rng)).collect();
        let mut day = Self {
            rng,
            coverage,
            state: State::default(),
            archive: MemoryArchive::default(),
            time_ms: BEGINS_AT_MS,
            height: HEIGHT,
            next_block_ms: BEGINS_AT_MS,
            fronts,
            holds: BTreeMap::new(),
            wrong: Vec::new(),
        };
        day.apply(Command::raise_feature_level());
        day.apply(Command::Configure(Settings {
            auto_settle: false,
            accept_timeout_ms: DAY_MS,
            ..Settings::default()
        }));
        day.register_front_nodes();
        day
    }

    fn step(&mut self) {
        self.time_ms += STEP_MS;
        if self.time_ms >= self.next_block_ms {
            self.height += 1;
            self.next_block_ms = self.time_ms + self.rng.random_range(BLOCK_MS);
        }
        self.report_tips();
        self.move_streams();
        self.pay();
        self.advance_holds();
        self.apply(Command::Tick);
    }

    /// Applies an entry and checks the resulting events.
    fn apply(&mut self, command: Command) -> Option<Reply> {
        let at = LogPosition { term: 1, index: self.state.applied().index + 1 };
        let envelope = Envelope { format: COMMAND_FORMAT, time_ms: self.time_ms, request_id: None, command };
        let applied = match self.state.apply(at, Some(&envelope), &self.archive) {
            Ok(applied) => applied,
            Err(error) => {
                self.wrong.push(format!("cannot apply an entry: {error}"));
                return None;
            }
        };
        if let Err(error) = self.archive.append(applied.archived) {
            self.wrong.push(format!("cannot append to the archive: {error}"));
        }
        for event in &applied.changes {
            let wrong = self.judge(event);
            self.wrong.extend(wrong);
        }
        applied.reply
    }

    /// Checks an event against the real chain height and returns the violation, if any.
    fn judge(&mut self, event: &Event) -> Option<String> {
        let (hash, height) = (event.hash, self.height);
        let hold = self.holds.get_mut(&hash)?;
        let lnd_fails_at = hold.expiry - LND_INTERCEPT_DELTA;
        match &event.kind {
            EventKind::Settling { .. } => {
                hold.decided = true;
                self.coverage.met_if(Condition::OldHeight, self.fronts[hold.front].is_blind(self.time_ms));
                (hold.is_preimage_given && height >= lnd_fails_at).then(|| {
                    format!("{hash} was decided at height {height}, but LND fails its HTLC at height {lnd_fails_at}")
                })
            }
            EventKind::SetFailed {
                reason: FailReason::IncorrectDetails { cause: DetailsCause::Deadline, .. },
                ..
            } => {
                hold.decided = true;
                let deadline = lnd_fails_at - self.state.cluster.settings().margin_blocks;
                (height < deadline).then(|| {
                    format!("{hash} was failed at height {height}, before its deadline at height {deadline}")
                })
            }
            EventKind::SetFailed { reason, .. } => {
                hold.decided = true;
                Some(format!("{hash} was failed although it was valid: {reason:?}"))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_days_have_no_violations_and_cover_the_required_conditions() {
        let coverage = Coverage::default();
        for seed in 1..=12 {
            assert_eq!(pass(seed, &coverage), Vec::<String>::new(), "seed {seed}");
        }
        let counts = coverage.counts();
        for condition in [Condition::OldHeight, Condition::NoHeight, Condition::LateClaim] {
            assert!(counts.contains_key(&condition), "{condition:?} is missing in {counts:?}");
        }
    }
}
