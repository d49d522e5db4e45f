use super::OutsideTime;
use crate::machine::cluster::clock::SMALL_ERROR_MS;
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, ReplicaId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum difference, in milliseconds, at which two wall clocks count as agreeing.
const AGREE_MS: u64 = 10_000;
/// If log time differs from the wall clock by more than this many milliseconds, the leader corrects it only when a
/// majority of the voters' wall clocks agree, and the outside time does too.
const STEP_MS: u64 = SMALL_ERROR_MS;
/// Approximate time, in milliseconds, over which a small difference is corrected by adjusting the clock rate (slewing).
const SLEW_OVER_MS: i64 = 10_000;
/// Maximum deviation of the log clock's rate from real time while slewing, in parts per million.
const SLEW_MAX_PPM: i64 = 50_000;
/// Rate adjustment, in parts per million, while log time is far ahead of a majority of wall clocks. Log time cannot go
/// backwards, and no timer would fire if it stopped, so it runs at half speed until the wall clocks catch up.
const WAIT_PPM: i64 = -500_000;
const MILLION: i64 = 1_000_000;
/// The earliest plausible log time (September 2001). A lower value means that the Raft log is new and has no time yet.
const PLAUSIBLE_MS: LogTimeMs = 1_000_000_000_000;

/// The clock that the leader stamps entries with. The leader creates a new one for each term.
#[derive(Clone, Debug)]
pub struct LogClock {
    anchor_ms: LogTimeMs,
    anchored_at: Duration,
    rate_ppm: i64,
    last_stamp_ms: LogTimeMs,
    compared: bool,
    /// What slewing has added to log time since the outside time last confirmed it, in microseconds.
    unconfirmed_gain_us: i64,
}

/// How this replica's wall clock compares with the wall clocks of all voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockAgreement {
    /// A majority of the voters' clocks agree, including this replica's.
    Majority,
    /// A majority of the clocks agree with each other but not with this replica's. Its clock is wrong and it should not
    /// be the leader.
    Outvoted,
    /// Too few clocks are known, or no majority agrees.
    Unknown,
}

/// The result of comparing the voters' wall clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockComparison {
    /// Whether this replica's clock agrees with a majority.
    pub agreement: ClockAgreement,
    /// The size of the step in milliseconds, if log time was stepped forward.
    pub stepped_ms: Option<u64>,
    /// Replicas whose wall clocks differ from this replica's.
    pub differ: Vec<ReplicaId>,
}

impl LogClock {
    /// Creates a clock that continues from the last known log time.
    #[must_use]
    pub fn new(last_log_time_ms: LogTimeMs, now: Duration) -> Self {
        Self {
            anchor_ms: last_log_time_ms,
            anchored_at: now,
            rate_ppm: 0,
            last_stamp_ms: last_log_time_ms,
            compared: false,
            unconfirmed_gain_us: 0,
        }
    }

    /// Records the time of an applied entry. The clock never returns an earlier time afterwards.
    pub fn observe(&mut self, log_time_ms: LogTimeMs, now: Duration) {
        if log_time_ms > self.at(now) {
            self.anchor(log_time_ms, now);
        }
        self.last_stamp_ms = self.last_stamp_ms.max(log_time_ms);
    }

    /// Returns the current log time without stamping an entry.
    #[must_use]
    pub fn at(&self, now: Duration) -> LogTimeMs {
        let elapsed = now.saturating_sub(self.anchored_at);
        let elapsed_us = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX / MILLION);
        let slewed_us = elapsed_us.saturating_add(
            elapsed_us.saturating_mul(self.rate_ppm).checked_div(MILLION).unwrap_or_default(),
        );
        let advanced_ms = u64::try_from(slewed_us).unwrap_or(0).checked_div(1_000).unwrap_or_default();
        self.anchor_ms.saturating_add(advanced_ms).max(self.last_stamp_ms)
    }

    /// Returns the timestamp for the next entry.
    ///
    /// Returns `None` if log time is far from the local wall clock and cannot be trusted yet. That is the case before
    /// the first clock comparison and, for a new Raft log, until a majority of the clocks agree.
    pub fn stamp(&mut self, now: Duration, own_wall_ms: u64) -> Option<LogTimeMs> {
        let time_ms = self.at(now);
        let near = own_wall_ms.abs_diff(time_ms) <= STEP_MS;
        if !near && (!self.compared || time_ms < PLAUSIBLE_MS) {
            return None;
        }
        self.last_stamp_ms = time_ms;
        Some(time_ms)
    }

    /// Compares this replica's wall clock with those of the other voters (`None` if unknown), then adjusts the rate of
    /// log time or steps it forward. Trusts a majority of the replicas, unlike [`Self::judge_with`].
    pub fn judge(
        &mut self,
        now: Duration,
        own_wall_ms: u64,
        others: &BTreeMap<ReplicaId, Option<u64>>,
    ) -> ClockComparison {
        self.judge_with(now, own_wall_ms, others, OutsideTime::exactly(own_wall_ms))
    }

    /// Works like [`Self::judge`], but neither steps nor slews more than a small error beyond the `outside` time.
    pub(crate) fn judge_with(
        &mut self,
        now: Duration,
        own_wall_ms: u64,
        others: &BTreeMap<ReplicaId, Option<u64>>,
        outside: OutsideTime,
    ) -> ClockComparison {
        let outside = if planted(Mutant::TimeOfOne) { OutsideTime::exactly(own_wall_ms) } else { outside };
        let agreement = if planted(Mutant::TimeOfOne) {
            ClockAgreement::Majority
        } else {
            agreement(own_wall_ms, others)
        };
        let log_ms = self.at(now);
        let behind_ms = own_wall_ms.saturating_sub(log_ms);
        let ahead_ms = log_ms.saturating_sub(own_wall_ms);
        let mut stepped_ms = None;
        let small = behind_ms.max(ahead_ms) <= STEP_MS;
        let rate_ppm = match agreement {
            ClockAgreement::Outvoted => 0,
            ClockAgreement::Majority | ClockAgreement::Unknown if small => slew_ppm(behind_ms, ahead_ms),
            ClockAgreement::Unknown => 0,
            ClockAgreement::Majority if ahead_ms > 0 => WAIT_PPM,
            ClockAgreement::Majority => {
                let target_ms =
                    if outside.has_reached(own_wall_ms) { own_wall_ms } else { outside.earliest_ms };
                stepped_ms = target_ms.checked_sub(log_ms).filter(|step_ms| *step_ms > STEP_MS);
                0
            }
        };
        let rate_ppm = if self.may_slew(now, rate_ppm, outside) { rate_ppm } else { 0 };
        self.anchor(log_ms.saturating_add(stepped_ms.unwrap_or(0)), now);
        self.rate_ppm = rate_ppm;
        self.compared = true;
        let differ = others
            .iter()
            .filter(|(_, wall)| wall.is_some_and(|wall| !agree(wall, own_wall_ms)))
            .map(|(id, _)| *id)
            .collect();
        ClockComparison { agreement, stepped_ms, differ }
    }

    /// Returns whether log time may run at this rate until the next comparison. Otherwise, clocks that drift or creep
    /// together would take it anywhere. While the outside time is unknown, it may move by a small error in total.
    fn may_slew(&mut self, now: Duration, rate_ppm: i64, outside: OutsideTime) -> bool {
        let log_ms = self.at(now);
        let elapsed_ms = i64::try_from(now.saturating_sub(self.anchored_at).as_millis()).unwrap_or(i64::MAX);
        let gained_us = elapsed_ms.saturating_mul(self.rate_ppm) / 1_000;
        self.unconfirmed_gain_us = self.unconfirmed_gain_us.saturating_add(gained_us);
        let is_confirmed = if rate_ppm > 0 {
            log_ms < outside.earliest_ms.saturating_add(AGREE_MS)
        } else {
            outside.latest_ms < log_ms.saturating_add(AGREE_MS)
        };
        if is_confirmed {
            self.unconfirmed_gain_us = 0;
        }
        let is_contradicted =
            if rate_ppm > 0 { outside.latest_ms < log_ms } else { log_ms < outside.earliest_ms };
        let gain_ms = self.unconfirmed_gain_us.saturating_mul(rate_ppm.signum()) / 1_000;
        is_confirmed || (!is_contradicted && gain_ms < STEP_MS.cast_signed())
    }

    fn anchor(&mut self, log_ms: LogTimeMs, now: Duration) {
        self.anchor_ms = log_ms;
        self.anchored_at = now;
    }
}

fn agree(one_ms: u64, other_ms: u64) -> bool {
    one_ms.abs_diff(other_ms) <= AGREE_MS
}

fn agreement(own_ms: u64, others: &BTreeMap<ReplicaId, Option<u64>>) -> ClockAgreement {
    let voters = others.len().saturating_add(1);
    let majority = voters / 2 + 1;
    let known: Vec<u64> = others.values().flatten().copied().chain([own_ms]).collect();
    let agreeing = |with: u64| known.iter().filter(|wall| agree(**wall, with)).count();
    if agreeing(own_ms) >= majority {
        ClockAgreement::Majority
    } else if known.iter().any(|wall| !agree(*wall, own_ms) && agreeing(*wall) >= majority) {
        ClockAgreement::Outvoted
    } else {
        ClockAgreement::Unknown
    }
}

/// Returns the rate adjustment that corrects a small difference, in parts per million.
fn slew_ppm(behind_ms: u64, ahead_ms: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX / MILLION);
    let error_ms = signed(behind_ms).saturating_sub(signed(ahead_ms));
    let ppm = error_ms.saturating_mul(MILLION).checked_div(SLEW_OVER_MS).unwrap_or_default();
    ppm.clamp(-SLEW_MAX_PPM, SLEW_MAX_PPM)
}

#[cfg(test)]
mod tests;
