use crate::clock::{Clock, ClockAgreement, ClockComparison, LogClock};
use crate::types::{LogTimeMs, ReplicaId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Holds the log clock for the term in which this replica is the leader.
pub(crate) struct LogTimeKeeper {
    clock: Arc<dyn Clock>,
    term: Mutex<Option<LeaderTermClock>>,
}

#[derive(Debug)]
struct LeaderTermClock {
    term: u64,
    clock: LogClock,
    stamped_at: Option<Duration>,
    outvoted: u32,
}

impl LogTimeKeeper {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, term: Mutex::new(None) }
    }

    /// Returns this replica's wall-clock time, in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Returns the timestamp for an entry of this term; see [`LogClock::stamp`]. `applied_ms` is the log time of the
    /// applied state.
    pub(crate) fn stamp(&self, term: u64, applied_ms: LogTimeMs) -> Option<LogTimeMs> {
        let (now, wall_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        let mut guard = self.term.lock();
        let current = Self::of_term(&mut guard, term, applied_ms, now);
        current.clock.observe(applied_ms, now);
        let stamp = current.clock.stamp(now, wall_ms)?;
        current.stamped_at = Some(now);
        Some(stamp)
    }

    /// Compares the wall clocks. Also returns the number of consecutive comparisons in which this replica's clock
    /// disagreed with the majority.
    pub(crate) fn judge(
        &self,
        term: u64,
        applied_ms: LogTimeMs,
        others: &BTreeMap<ReplicaId, Option<u64>>,
    ) -> (ClockComparison, u32) {
        let (now, wall_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        let mut guard = self.term.lock();
        let current = Self::of_term(&mut guard, term, applied_ms, now);
        current.clock.observe(applied_ms, now);
        let judgement = current.clock.judge(now, wall_ms, others);
        current.outvoted = match judgement.agreement {
            ClockAgreement::Outvoted => current.outvoted.saturating_add(1),
            ClockAgreement::Majority | ClockAgreement::Unknown => 0,
        };
        (judgement, current.outvoted)
    }

    /// Returns whether no entry of this term was stamped within the last `time`.
    pub(crate) fn idle_for(&self, term: u64, time: Duration) -> bool {
        let now = self.clock.monotonic();
        let guard = self.term.lock();
        guard
            .as_ref()
            .filter(|current| current.term == term)
            .and_then(|current| current.stamped_at)
            .is_none_or(|stamped_at| now.saturating_sub(stamped_at) >= time)
    }

    fn of_term(
        guard: &mut Option<LeaderTermClock>,
        term: u64,
        applied_ms: LogTimeMs,
        now: Duration,
    ) -> &mut LeaderTermClock {
        if guard.as_ref().is_some_and(|current| current.term != term) {
            *guard = None;
        }
        guard.get_or_insert_with(|| LeaderTermClock {
            term,
            clock: LogClock::new(applied_ms, now),
            stamped_at: None,
            outvoted: 0,
        })
    }
}
