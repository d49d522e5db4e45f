//! Dates, and the operator's correction of the time, from feature level 13 on.
//!
//! Log time never goes back: expiry, retention, budgets and the order of events depend on that. If it has run ahead, it
//! stays ahead, and a [`Calendar`] subtracts the error from the dates of later records. Records store log time, and
//! whatever leaves the cluster shows a date. The two are equal until the first correction.

use super::Cluster;
use crate::machine::model::Event;
use crate::machine::model::payment::OutgoingPayment;
use crate::types::LogTimeMs;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::Range;

/// The largest error of the cluster's time that the leader corrects gradually, by changing the rate of log time.
pub const SMALL_ERROR_MS: u64 = 30_000;

/// An operation on the time. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockCommand {
    /// Sets the date. Log time steps forward to a later date. An earlier date applies to new records only.
    Confirm {
        /// The right time, in milliseconds since the Unix epoch.
        date_ms: u64,
    },
}

/// From log time `from_ms` on, log time is `offset_ms` ahead of the date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Correction {
    pub(crate) from_ms: LogTimeMs,
    /// Whole seconds, because a payment secret holds its expiry in seconds.
    pub(crate) offset_ms: u64,
}

/// Converts between log time and dates, which are milliseconds since the Unix epoch. A record's date never changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calendar {
    /// Oldest first. Both fields increase.
    pub(crate) corrections: Vec<Correction>,
}

impl Calendar {
    /// Returns whether the dates were never corrected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.corrections.is_empty()
    }

    /// Returns how far log time is ahead of the date at present.
    #[must_use]
    pub fn offset_ms(&self) -> u64 {
        self.corrections.last().map_or(0, |last| last.offset_ms)
    }

    /// Returns whether this calendar has all corrections of an earlier one.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self.corrections.starts_with(&earlier.corrections)
    }

    /// Returns the date of a log time. 0, which means "not set", stays 0.
    #[must_use]
    pub fn date(&self, time_ms: LogTimeMs) -> u64 {
        self.date_as_of(time_ms, time_ms)
    }

    /// Returns the date that a deadline had when it was set, at log time `set_at_ms`.
    #[must_use]
    pub fn date_as_of(&self, deadline_ms: LogTimeMs, set_at_ms: LogTimeMs) -> u64 {
        let correction = self.corrections.iter().rfind(|one| one.from_ms <= set_at_ms);
        deadline_ms.saturating_sub(correction.map_or(0, |one| one.offset_ms))
    }

    /// Returns the last log time that has this date.
    #[must_use]
    pub fn log_time(&self, date_ms: u64) -> LogTimeMs {
        let reached = |one: &&Correction| one.from_ms <= date_ms.saturating_add(one.offset_ms);
        date_ms.saturating_add(self.corrections.iter().rfind(reached).map_or(0, |one| one.offset_ms))
    }

    /// Returns the shortest range of log time that holds all records of a period. It can hold other records too, because
    /// the dates after a correction repeat earlier ones.
    #[must_use]
    pub fn span(&self, period: &Range<u64>) -> Range<LogTimeMs> {
        let hull = self.spans(period).into_iter().reduce(|first, last| first.start..last.end);
        hull.unwrap_or_else(|| period.clone())
    }

    /// Returns the ranges of log time whose dates are in a period, in ascending order.
    #[must_use]
    pub fn spans(&self, period: &Range<u64>) -> Vec<Range<LogTimeMs>> {
        let starts = [Correction::default()].into_iter().chain(self.corrections.iter().copied());
        let ends = self.corrections.iter().map(|next| next.from_ms).chain([LogTimeMs::MAX]);
        let parts = starts.zip(ends).map(|(Correction { from_ms, offset_ms }, end_ms)| {
            period.start.saturating_add(offset_ms).max(from_ms)
                ..period.end.saturating_add(offset_ms).min(end_ms)
        });
        parts.filter(|part| !part.is_empty()).collect()
    }

    /// Returns an event with its date instead of its log time, for display.
    #[must_use]
    pub fn dated_event(&self, event: &Event) -> Event {
        Event { time_ms: self.date(event.time_ms), ..event.clone() }
    }

    /// Returns a payment with the dates of its start and end instead of their log times, for display.
    #[must_use]
    pub fn dated_payment<'a>(&self, payment: &'a OutgoingPayment) -> Cow<'a, OutgoingPayment> {
        let mut dated = Cow::Borrowed(payment);
        if !self.is_empty() {
            let OutgoingPayment { created_at_ms, end, .. } = dated.to_mut();
            *created_at_ms = self.date(*created_at_ms);
            end.iter_mut().for_each(|end| end.time_ms = self.date(end.time_ms));
        }
        dated
    }

    /// Returns the period in which a range of log time passed. It had ended by the date of any later correction.
    #[must_use]
    pub fn period(&self, span: &Range<LogTimeMs>) -> Range<u64> {
        let [start, end] = [span.start, span.end].map(|time_ms| {
            let later = self.corrections.iter().filter(|one| one.from_ms > time_ms);
            later.map(|one| self.date(one.from_ms)).fold(self.date(time_ms), u64::min)
        });
        start..end
    }
}

impl Cluster {
    /// Returns the conversion between log time and dates.
    #[must_use]
    pub fn calendar(&self) -> &Calendar {
        &self.calendar
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Log time jumped from 100 to 500, and the date was set to 120 at log time 520.
    fn corrected() -> Calendar {
        Calendar { corrections: vec![Correction { from_ms: 520, offset_ms: 400 }] }
    }

    #[test]
    fn only_the_records_after_a_correction_get_another_date() {
        let dates = [0, 99, 519, 520, 600].map(|time_ms| corrected().date(time_ms));
        assert_eq!(dates, [0, 99, 519, 120, 200]);
        assert_eq!([99, 120, 510].map(|date_ms| corrected().log_time(date_ms)), [99, 520, 910]);
        assert_eq!([510, 530].map(|set_at_ms| corrected().date_as_of(600, set_at_ms)), [600, 200]);
        assert_eq!([510..600, 90..510].map(|span| corrected().period(&span)), [120..200, 90..120]);
    }

    #[test]
    fn the_span_of_a_period_holds_every_record_with_such_a_date() {
        let calendar = corrected();
        assert_eq!(calendar.span(&(10..90)), 10..90);
        assert_eq!(calendar.span(&(600..u64::MAX)), 1_000..u64::MAX);
        for period in [50..130, 125..126, 505..515, 519..521] {
            let inside: Vec<_> =
                (0..2_000).filter(|time_ms| period.contains(&calendar.date(*time_ms))).collect();
            let hull = *inside.first().unwrap()..inside.last().unwrap().saturating_add(1);
            assert_eq!(calendar.span(&period), hull, "{period:?}");
        }
    }
}
