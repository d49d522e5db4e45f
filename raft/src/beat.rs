//! The shared tick that all periodic tasks of a process wake up on.
//!
//! A replica has dozens of tasks that poll for work. In an idle process the wake-ups cost more than the polling itself,
//! so all tasks wake up at the same instants.

use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A tick source for periodic tasks. Copies tick at the same instants.
#[derive(Clone, Copy, Debug)]
pub struct Ticker {
    began: Instant,
}

impl Default for Ticker {
    /// Creates a tick source that starts now.
    fn default() -> Self {
        Self { began: Instant::now() }
    }
}

impl Ticker {
    /// Returns the latest instant, up to `now`, that is a whole number of `period`s after this ticker's creation.
    fn last(&self, now: Instant, period: Duration) -> Instant {
        let over_ns = now.saturating_duration_since(self.began).as_nanos() % period.as_nanos().max(1);
        let over = Duration::from_nanos(u64::try_from(over_ns).unwrap_or(u64::MAX));
        now.checked_sub(over).unwrap_or(now)
    }

    /// Returns the next future instant that is a whole number of `period`s after this ticker's creation.
    #[must_use]
    pub fn upcoming(&self, period: Duration) -> Instant {
        self.last(Instant::now(), period) + period
    }

    /// Sleeps until [`Self::upcoming`].
    pub async fn next(&self, period: Duration) {
        sleep_until(self.upcoming(period)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn the_ticker_wakes_at_the_next_multiple_of_the_period() {
        let beat = Ticker::default();
        let since = || beat.began.elapsed().as_millis();
        for (asleep, period, next) in [(0, 50, 50), (1, 50, 100), (0, 50, 150), (7, 100, 200), (49, 500, 500)]
        {
            sleep(Duration::from_millis(asleep)).await;
            beat.next(Duration::from_millis(period)).await;
            assert_eq!(since(), next, "after {asleep} ms, {period}");
        }
    }
}
