use crate::machine::cluster::clock::SMALL_ERROR_MS;

/// What sources outside the replicas say about the current time: it is within these bounds, in milliseconds since the
/// Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutsideTime {
    /// The time that has certainly passed, or 0.
    pub earliest_ms: u64,
    /// The time that has certainly not passed, or `u64::MAX`.
    pub latest_ms: u64,
}

impl OutsideTime {
    /// No source has answered.
    pub const UNKNOWN: Self = Self { earliest_ms: 0, latest_ms: u64::MAX };

    /// Returns the bounds of one exact clock.
    #[must_use]
    pub const fn exactly(time_ms: u64) -> Self {
        Self { earliest_ms: time_ms, latest_ms: time_ms }
    }

    /// Returns the bounds that more than half of the sources support.
    #[must_use]
    pub fn of_majority(sources: &[Self]) -> Self {
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) =
            sources.iter().map(|source| (source.earliest_ms, source.latest_ms)).unzip();
        earliest.sort_unstable_by(|one, other| other.cmp(one));
        latest.sort_unstable();
        let middle = earliest.into_iter().zip(latest).nth(sources.len() / 2);
        middle.map_or(Self::UNKNOWN, |(earliest_ms, latest_ms)| Self { earliest_ms, latest_ms })
    }

    /// Returns the bounds `ms` later.
    #[must_use]
    pub const fn after(self, ms: u64) -> Self {
        let earliest_ms = if self.earliest_ms == 0 { 0 } else { self.earliest_ms.saturating_add(ms) };
        Self { earliest_ms, latest_ms: self.latest_ms.saturating_add(ms) }
    }

    /// Returns whether `time_ms` has passed, or is at most a small error ahead.
    #[must_use]
    pub const fn has_reached(self, time_ms: u64) -> bool {
        time_ms <= self.earliest_ms.saturating_add(SMALL_ERROR_MS)
    }

    /// Returns whether `time_ms` is certainly right, apart from a small error.
    #[must_use]
    pub const fn confirms(self, time_ms: u64) -> bool {
        self.has_reached(time_ms) && self.latest_ms <= time_ms.saturating_add(SMALL_ERROR_MS)
    }

    /// Returns how far `time_ms` is outside the bounds.
    #[must_use]
    pub const fn distance_ms(self, time_ms: u64) -> u64 {
        self.earliest_ms.saturating_sub(time_ms).saturating_add(time_ms.saturating_sub(self.latest_ms))
    }

    /// Returns whether `time_ms` is certainly wrong by more than a small error.
    #[must_use]
    pub const fn contradicts(self, time_ms: u64) -> bool {
        self.distance_ms(time_ms) > SMALL_ERROR_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_of_reports_neither_confirms_nor_contradicts_a_time() {
        const RIGHT: u64 = 1_000_000;
        const FAST: u64 = 9_000_000;
        let of = |times: &[u64]| {
            OutsideTime::of_majority(&times.iter().copied().map(OutsideTime::exactly).collect::<Vec<_>>())
        };
        assert_eq!(of(&[]), OutsideTime::UNKNOWN);
        assert_eq!(of(&[FAST, RIGHT, RIGHT]), OutsideTime::exactly(RIGHT));
        assert_eq!(of(&[RIGHT, 5, RIGHT]), OutsideTime::exactly(RIGHT));
        let tie = of(&[FAST, RIGHT]);
        assert!(tie.has_reached(RIGHT) && !tie.has_reached(FAST));
        assert!(![RIGHT, FAST].into_iter().any(|time_ms| tie.confirms(time_ms) || tie.contradicts(time_ms)));
        assert_eq!(OutsideTime::UNKNOWN.after(FAST), OutsideTime::UNKNOWN);
    }
}
