use crate::clock::{Clock, ClockAgreement, ClockComparison, LogClock, OutsideTime};
use crate::machine::cluster::clock::{ClockCommand, SMALL_ERROR_MS};
use crate::machine::{Command, State};
use crate::types::{LogTimeMs, ReplicaId};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long the links' commands wait for the front nodes to confirm a step of log time. Until the step, an expired
/// invoice looks open and an old block height looks fresh. A link proposes something only if its node answers, so the
/// confirmation normally takes a fraction of this time.
const LINKS_WAIT: Duration = Duration::from_secs(4);

/// A program that has made no report about the front nodes' clocks by then reads none, and trusts the replicas' clocks.
const FIRST_REPORT_WITHIN: Duration = Duration::from_secs(20);

/// Holds the log clock for the term in which this replica is the leader.
pub(crate) struct LogTimeKeeper {
    clock: Arc<dyn Clock>,
    term: Mutex<Option<LeaderTermClock>>,
    /// The last report of the front nodes' clocks with its monotonic time, or else the time of the start.
    outside: Mutex<(Option<OutsideTime>, Duration)>,
}

/// What the log clock needs of the applied state.
#[derive(Clone, Copy)]
pub(crate) struct AppliedTime {
    pub(super) time_ms: LogTimeMs,
    offset_ms: u64,
    has_front_nodes: bool,
}

impl AppliedTime {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            time_ms: state.time_ms(),
            offset_ms: state.cluster.calendar().offset_ms(),
            has_front_nodes: state.cluster.all_front_nodes().next().is_some(),
        }
    }
}

#[derive(Debug)]
struct LeaderTermClock {
    term: u64,
    clock: LogClock,
    stamped_at: Option<Duration>,
    outvoted: u32,
    agreement: ClockAgreement,
    step: PendingStep,
}

/// A step of log time that the front nodes have neither confirmed nor contradicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingStep {
    None,
    Unconfirmed,
    LinksWaitUntil(Duration),
}

impl LeaderTermClock {
    /// Returns whether a command must wait for the pending step. Settling and cancelling never do.
    fn delays(&mut self, command: &Command, now: Duration) -> bool {
        let command = command.base();
        let is_of_link = matches!(
            command,
            Command::LinkUp { .. }
                | Command::ClaimLink { .. }
                | Command::OfferHtlcs { .. }
                | Command::OfferHtlcsWithRecords { .. }
        );
        if is_of_link && self.step == PendingStep::Unconfirmed {
            self.step = PendingStep::LinksWaitUntil(now + LINKS_WAIT);
        }
        let is_new_invoice = matches!(command, Command::AddInvoice(_) | Command::AddInvoiceWithPreimage(..));
        (is_of_link || is_new_invoice) && self.do_links_wait(now)
    }

    fn do_links_wait(&self, now: Duration) -> bool {
        matches!(self.step, PendingStep::LinksWaitUntil(until) if now < until)
    }
}

impl LogTimeKeeper {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { outside: Mutex::new((None, clock.monotonic())), clock, term: Mutex::new(None) }
    }

    /// Returns this replica's wall-clock time, in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    /// Records what the front nodes' clocks show at this moment.
    pub(crate) fn report_outside(&self, outside: OutsideTime) {
        *self.outside.lock() = (Some(outside), self.clock.monotonic());
    }

    /// Returns the timestamp for an entry of this term, or `None` if it must wait; see [`LogClock::stamp`].
    pub(crate) fn stamp(&self, term: u64, applied: AppliedTime, command: &Command) -> Option<LogTimeMs> {
        let (now, wall_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        let mut guard = self.term.lock();
        let current = Self::of_term(&mut guard, term, applied.time_ms, now);
        current.clock.observe(applied.time_ms, now);
        if current.delays(command, now) {
            return None;
        }
        let stamp = current.clock.stamp(now, wall_ms.saturating_add(applied.offset_ms))?;
        current.stamped_at = Some(now);
        Some(stamp)
    }

    /// Returns whether a command sets a time that a majority of the replicas' clocks do not show.
    pub(crate) fn refuses(&self, command: &Command) -> bool {
        let Command::Clock(ClockCommand::Confirm { date_ms }) = command else { return false };
        let agreement = self.term.lock().as_ref().map(|current| current.agreement);
        agreement != Some(ClockAgreement::Majority) || date_ms.abs_diff(self.wall_ms()) > SMALL_ERROR_MS
    }

    /// Compares the wall clocks. Also returns the number of consecutive comparisons in which this replica's clock
    /// disagreed with the majority.
    pub(crate) fn judge(
        &self,
        term: u64,
        applied: AppliedTime,
        others: &BTreeMap<ReplicaId, Option<u64>>,
    ) -> (ClockComparison, u32) {
        let (now, wall_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        // The log clock knows no dates, so move every clock by the calendar's offset.
        let shifted = |wall_ms: u64| wall_ms.saturating_add(applied.offset_ms);
        let others = others.iter().map(|(id, wall_ms)| (*id, wall_ms.map(shifted))).collect();
        // A cluster that never had a front node has nobody to ask, and no payment that a step could harm.
        let outside = self.outside_at(now).filter(|_| applied.has_front_nodes);
        let outside = outside.unwrap_or_else(|| OutsideTime::exactly(wall_ms));
        let (wall_ms, outside) = (shifted(wall_ms), outside.after(applied.offset_ms));
        let mut guard = self.term.lock();
        let current = Self::of_term(&mut guard, term, applied.time_ms, now);
        current.clock.observe(applied.time_ms, now);
        let judgement = current.clock.judge_with(now, wall_ms, &others, outside);
        current.agreement = judgement.agreement;
        current.outvoted = match judgement.agreement {
            ClockAgreement::Outvoted => current.outvoted.saturating_add(1),
            ClockAgreement::Majority | ClockAgreement::Unknown => 0,
        };
        let is_behind = wall_ms.saturating_sub(current.clock.at(now)) > SMALL_ERROR_MS;
        if !is_behind || current.outvoted > 0 || outside.contradicts(wall_ms) {
            current.step = PendingStep::None;
        } else if current.step == PendingStep::None {
            current.step = PendingStep::Unconfirmed;
        }
        (judgement, current.outvoted)
    }

    fn outside_at(&self, now: Duration) -> Option<OutsideTime> {
        let (outside, reported_at) = *self.outside.lock();
        let age = now.saturating_sub(reported_at);
        let outside = outside.or_else(|| (age < FIRST_REPORT_WITHIN).then_some(OutsideTime::UNKNOWN))?;
        Some(outside.after(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns whether commands are waiting for the next comparison.
    pub(crate) fn is_awaited(&self) -> bool {
        self.term.lock().as_ref().is_some_and(|current| current.do_links_wait(self.clock.monotonic()))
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
            agreement: ClockAgreement::Unknown,
            step: PendingStep::None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outside_time_requirement_is_dropped_only_if_no_report_ever_arrives() {
        let keeper = LogTimeKeeper::new(Arc::new(crate::clock::SystemClock::new()));
        let now = keeper.clock.monotonic();
        let outside = || [now, now + FIRST_REPORT_WITHIN * 2].map(|at| keeper.outside_at(at));
        assert_eq!(outside(), [Some(OutsideTime::UNKNOWN), None]);
        keeper.report_outside(OutsideTime::UNKNOWN);
        assert_eq!(outside(), [Some(OutsideTime::UNKNOWN); 2]);
    }
}
