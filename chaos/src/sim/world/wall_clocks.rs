//! Checks log time against the true time. A minority of wrong clocks must not move log time. Even all of them
//! together may move it only by a small error, because the front nodes' clocks are right.

use crate::sim::host::HostClock;
use crate::sim::time::SimTime;
use mux_raft::types::LogTimeMs;

/// Two clocks count as agreeing if they differ by at most this many milliseconds. Log time may therefore follow a clock
/// that is this far ahead of the rest of the majority.
const AGREE_MS: i64 = 10_000;
/// The error that log time may take over from a majority of the clocks without the front nodes' confirmation.
const UNCONFIRMED_MS: i64 = 30_000;
/// Log time gradually corrects a small difference from the leader's clock, by at most 1/`SLEW` of the elapsed time.
const SLEW: u64 = 20;
/// The allowance for message delays and ticks, in milliseconds.
const LATE_MS: i64 = 1_000;

/// The largest offsets that the replicas' wall clocks have had.
#[derive(Debug, Default)]
pub(super) struct LogTimeChecker {
    /// The furthest that each replica's clock has been ahead, in milliseconds.
    ahead_ms: Vec<i64>,
    /// The smallest number of voters so far.
    voters: usize,
}

impl LogTimeChecker {
    pub(super) fn new(replicas: usize) -> Self {
        Self { ahead_ms: vec![0; replicas], voters: replicas }
    }

    /// Records a clock's current offset.
    pub(super) fn record_offset(&mut self, at: usize, ahead_ms: i64) {
        if let Some(most) = self.ahead_ms.get_mut(at) {
            *most = ahead_ms.max(*most);
        }
    }

    pub(super) fn record_voters(&mut self, voters: usize) {
        if voters > 0 {
            self.voters = voters.min(self.voters);
        }
    }

    /// Returns a violation if log time is further ahead than the clocks justify.
    pub(super) fn check(&self, now: SimTime, time_ms: LogTimeMs) -> Option<String> {
        let most = self.majority_ahead_ms();
        let followed = i64::try_from(now.as_ms() / SLEW).unwrap_or(i64::MAX);
        let bound = most
            .min(UNCONFIRMED_MS)
            .saturating_add(AGREE_MS)
            .saturating_add(LATE_MS)
            .saturating_add(followed);
        let latest = HostClock::wall_at(now).saturating_add_signed(bound);
        (time_ms > latest).then(|| {
            let ahead = time_ms.saturating_sub(HostClock::wall_at(now));
            format!(
                "log time is {ahead} ms ahead, which exceeds {bound} ms; a majority of the clocks was ahead by at most {most} ms"
            )
        })
    }

    /// Returns the largest offset that a majority of the clocks has reached, not necessarily at the same time.
    fn majority_ahead_ms(&self) -> i64 {
        let mut sorted = self.ahead_ms.clone();
        sorted.sort_unstable_by(|one, other| other.cmp(one));
        sorted.get(self.voters / 2).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_a_majority_of_wrong_clocks_may_move_log_time_and_only_by_a_small_error() {
        let now = SimTime::ZERO + Duration::from_secs(20);
        let log_time = |ahead_ms: u64| HostClock::wall_at(now) + ahead_ms;
        let mut clocks = LogTimeChecker::new(3);
        clocks.record_offset(0, 3_600_000);
        clocks.record_offset(1, -3_600_000);
        // The bound is 12 s: 10 s of clock disagreement, 1 s for messages, and 1 s of slew (20 s / `SLEW`).
        assert_eq!(clocks.check(now, log_time(12_000)), None);
        let reported = clocks.check(now, log_time(12_001)).unwrap();
        assert!(reported.starts_with("log time is 12001 ms ahead"), "{reported}");
        clocks.record_offset(2, 20_000);
        clocks.record_offset(2, 0);
        assert_eq!(clocks.check(now, log_time(32_000)), None, "two of three were ahead");
        assert!(clocks.check(now, log_time(32_001)).is_some());
        clocks.record_voters(1);
        assert_eq!(clocks.check(now, log_time(42_000)), None, "one voter is a majority");
        (0..3).for_each(|at| clocks.record_offset(at, 3_600_000));
        assert!(clocks.check(now, log_time(42_001)).is_some(), "the front nodes contradict all clocks");
    }
}
