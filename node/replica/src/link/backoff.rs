use super::LinkTiming;
use muxd_common::backoff::{Backoff, BackoffPolicy};
use rand::RngExt as _;
use std::time::Duration;

/// Returns the backoff for reconnects. Callers add jitter, so that replicas that lost a node together do not all
/// reconnect at once.
///
/// The limit is low, because a restarted node fails every HTLC until a replica holds its stream. It is high only for
/// errors that need an operator, for which LND logs every attempt.
pub(super) fn reconnect_backoff(timing: &LinkTiming) -> Backoff {
    Backoff::new(BackoffPolicy {
        min: timing.backoff_min,
        soon: timing.backoff_soon,
        soon_for: timing.backoff_soon_for,
        later: timing.backoff_later,
        max: timing.backoff_max,
    })
}

/// Returns a random duration between `duration` and twice `duration`.
pub(super) fn jitter(duration: Duration) -> Duration {
    spread(duration, rand::rng().random_range(0.0..1.0))
}

/// Extends `duration` by the fraction `chance`, which is between 0 and 1.
fn spread(duration: Duration, chance: f64) -> Duration {
    duration.saturating_add(duration.mul_f64(chance))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the start time and length of each delay during an outage of length `gone_for`.
    fn pauses(gone_for: Duration, chance: f64, needs_operator: bool) -> Vec<(Duration, Duration)> {
        let mut backoff = reconnect_backoff(&LinkTiming::default());
        let (mut gone, mut pauses) = (Duration::ZERO, Vec::new());
        while gone < gone_for {
            let pause = spread(backoff.failed(needs_operator), chance);
            pauses.push((gone, pause));
            gone += pause;
        }
        pauses
    }

    #[test]
    fn the_reconnect_delay_is_at_most_250_ms_and_at_most_one_second_in_a_long_outage() {
        for chance in [0.0, 0.5, 1.0] {
            let pauses = pauses(Duration::from_secs(4 * 3_600), chance, false);
            for (gone, pause) in &pauses {
                let longest = if *gone < Duration::from_secs(300) { 250 } else { 1_000 };
                assert!(*pause <= Duration::from_millis(longest), "{pause:?} after {gone:?}");
            }
            assert!(pauses.len() < 32_000, "{} tries in four hours", pauses.len());
        }
    }

    #[test]
    fn retries_after_a_refusal_back_off_to_several_seconds() {
        let pauses = pauses(Duration::from_secs(3_600), 0.5, true);
        assert!((360..=740).contains(&pauses.len()), "{}", pauses.len());
        let timing = LinkTiming::default();
        let mut backoff = reconnect_backoff(&timing);
        for _ in 0..20 {
            backoff.failed(true);
        }
        assert_eq!(backoff.failed(true), timing.backoff_max);
        assert_eq!(backoff.failed(false), timing.backoff_soon, "the operator has restarted LND");
        backoff.reset();
        assert_eq!(backoff.failed(true), timing.backoff_min, "a new outage starts with the minimum delay");
    }

    #[test]
    fn jitter_spreads_a_delay_between_one_and_two_times_its_length() {
        let second = Duration::from_secs(1);
        assert_eq!([0.0, 0.5, 1.0].map(|chance| spread(second, chance).as_millis()), [1_000, 1_500, 2_000]);
        // This holds for every value that the random generator can return.
        assert!((second..=2 * second).contains(&jitter(second)));
    }
}
