//! Extrapolates the time until a disk is full.

use std::collections::VecDeque;
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(600);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The usable space of the last ten minutes, oldest first.
#[derive(Debug, Default)]
pub(super) struct Forecast(VecDeque<(Duration, u64)>);

impl Forecast {
    /// Adds a measurement. Returns infinity unless the space has shrunk.
    #[allow(clippy::cast_precision_loss, reason = "an estimate")]
    pub(super) fn seconds_until_full(&mut self, now: Duration, bytes: u64) -> f64 {
        // After space was added, the older samples would hide how fast it is used.
        self.0.retain(|(at, earlier)| now.saturating_sub(*at) <= WINDOW && *earlier >= bytes);
        if self.0.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= SAMPLE_INTERVAL) {
            self.0.push_back((now, bytes));
        }
        match self.0.front().filter(|(_, earlier)| *earlier > bytes) {
            Some((at, earlier)) => {
                bytes as f64 * now.saturating_sub(*at).as_secs_f64() / (earlier - bytes) as f64
            }
            None => f64::INFINITY,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forecast_follows_the_recent_rate_and_starts_again_when_space_is_added() {
        let mut forecast = Forecast::default();
        for (now_s, bytes, expected) in [
            (0, 1_000, f64::INFINITY),
            (100, 900, 900.0),
            (200, 5_000, f64::INFINITY),
            (210, 4_000, 40.0),
            (900, 4_000, f64::INFINITY),
        ] {
            assert_eq!(
                forecast.seconds_until_full(Duration::from_secs(now_s), bytes),
                expected,
                "at {now_s} s"
            );
        }
    }
}
