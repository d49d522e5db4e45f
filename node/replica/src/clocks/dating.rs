//! Chooses between the cluster's time and this replica's clock when they differ.

use mux_raft::clock::OutsideTime;
use mux_raft::machine::cluster::clock::SMALL_ERROR_MS;

/// An invoice may be dated this much too early or too late. That is better than refusing it.
const HARMLESS_MS: u64 = 300_000;

/// What a replica knows about the time. All times are dates.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    /// The cluster's time in the applied state. It stands still without a quorum.
    pub(super) cluster_ms: u64,
    pub(super) has_quorum: bool,
    pub(super) wall_ms: u64,
    /// Whether the front nodes have confirmed the wall clock, and it has not jumped since.
    pub(super) is_wall_confirmed: bool,
    pub(super) outside: OutsideTime,
}

impl Clocks {
    /// Returns the date for a new invoice, or `None` if it may be far off. It is never before the cluster's time,
    /// because the invoice could have expired by then.
    pub(super) fn date_ms(self) -> Option<u64> {
        let Self { cluster_ms, wall_ms, outside, .. } = self;
        let is_near = wall_ms.abs_diff(cluster_ms) <= HARMLESS_MS;
        if !self.has_quorum || cluster_ms == 0 {
            return (is_near || self.is_wall_confirmed || cluster_ms == 0).then_some(wall_ms.max(cluster_ms));
        }
        if self.is_wall_confirmed && wall_ms > cluster_ms.saturating_add(SMALL_ERROR_MS) {
            return Some(wall_ms);
        }
        // A wall clock that is ahead may be right, unless the front nodes show the cluster's time. One that is behind is
        // no reason for doubt.
        let is_close = |time_ms: u64| time_ms.abs_diff(cluster_ms) <= HARMLESS_MS;
        let is_backed = if wall_ms > cluster_ms {
            is_close(outside.latest_ms)
        } else {
            outside.earliest_ms < cluster_ms || is_close(outside.earliest_ms)
        };
        (is_near || is_backed).then_some(cluster_ms)
    }

    /// A cluster whose time is ahead will date new records earlier after its correction.
    pub(super) fn closed_until_ms(self) -> u64 {
        let right_ms =
            if self.outside.contradicts(self.cluster_ms) { self.outside.earliest_ms } else { u64::MAX };
        let own_ms = if self.outside.confirms(self.cluster_ms) { u64::MAX } else { self.wall_ms };
        let lowest_ms = right_ms.min(own_ms);
        if self.cluster_ms <= lowest_ms.saturating_add(SMALL_ERROR_MS) {
            self.cluster_ms
        } else {
            lowest_ms.saturating_sub(2 * SMALL_ERROR_MS)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const FAST: u64 = NOW + 8 * 3_600_000;
    const SLOW: u64 = NOW - 8 * 3_600_000;

    fn clocks(has_quorum: bool, cluster_ms: u64, wall_ms: u64, outside_ms: Option<u64>) -> Clocks {
        let outside = outside_ms.map_or(OutsideTime::UNKNOWN, OutsideTime::exactly);
        Clocks { cluster_ms, has_quorum, wall_ms, is_wall_confirmed: outside.confirms(wall_ms), outside }
    }

    #[test]
    fn an_invoice_gets_the_correct_date_or_none_if_one_clock_is_wrong() {
        for (case, clocks, expected) in [
            ("all agree", clocks(true, NOW, NOW + 900, Some(NOW)), Some(NOW)),
            ("fast replica", clocks(true, NOW, FAST, Some(NOW)), Some(NOW)),
            ("slow replica", clocks(true, NOW, SLOW, None), Some(NOW)),
            ("fast front node", clocks(true, NOW, NOW, Some(FAST)), Some(NOW)),
            ("the step is about to happen", clocks(true, SLOW, NOW, Some(NOW)), Some(NOW)),
            ("the step is unconfirmed", clocks(true, SLOW, NOW, None), None),
            ("off for hours, and fast", clocks(true, SLOW, FAST, Some(NOW)), None),
            ("off for hours, and very slow", clocks(true, SLOW, 1, Some(NOW)), None),
            (
                "off for hours, and a very slow front node",
                clocks(true, SLOW, NOW, Some(SLOW - 600_000)),
                None,
            ),
            ("no quorum for a minute", clocks(false, NOW - 60_000, NOW, None), Some(NOW)),
            ("no quorum for hours", clocks(false, SLOW, NOW, Some(NOW)), Some(NOW)),
            ("no quorum, and fast", clocks(false, NOW, FAST, Some(NOW)), None),
        ] {
            assert_eq!(clocks.date_ms(), expected, "{case}");
        }
    }

    #[test]
    fn a_period_is_not_closed_if_a_time_correction_could_reopen_it() {
        assert_eq!(clocks(true, NOW, SLOW, Some(NOW)).closed_until_ms(), NOW);
        assert_eq!(clocks(true, NOW, NOW, None).closed_until_ms(), NOW);
        for (wall_ms, outside_ms) in [(NOW, Some(NOW)), (NOW, None), (FAST, Some(NOW))] {
            assert_eq!(clocks(true, FAST, wall_ms, outside_ms).closed_until_ms(), NOW - 60_000);
        }
    }
}
