//! Rate limits. Times come from a monotonic clock.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep};

/// One token. With this unit, a rate per hour refills a whole number of units per nanosecond.
const TOKEN: u128 = Duration::from_hours(1).as_nanos();

/// The refill rate and the size of a token bucket.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    per_hour: u64,
    burst: u64,
    debt_max: u64,
}

impl Rate {
    /// Refills `tokens` per hour, at least one, and holds `burst`.
    #[must_use]
    pub const fn per_hour(tokens: u64, burst: u64) -> Self {
        Self { per_hour: if tokens == 0 { 1 } else { tokens }, burst, debt_max: u64::MAX }
    }

    /// Refills `tokens` per second, and holds `burst`.
    #[must_use]
    pub const fn per_second(tokens: u32, burst: u64) -> Self {
        Self::per_hour(3_600 * tokens as u64, burst)
    }

    /// Forgives a debt of more than `debt_max` tokens.
    #[must_use]
    pub const fn with_debt_max(self, debt_max: u64) -> Self {
        Self { debt_max, ..self }
    }
}

/// A token bucket that starts full and can go into debt. Each call names the rate, so the rate can change.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimiter {
    /// What the bucket lacked to be full at `spent_at`.
    spent: u128,
    spent_at: Duration,
}

impl RateLimiter {
    fn spent(&self, rate: Rate, now: Duration) -> u128 {
        let refill = now.saturating_sub(self.spent_at).as_nanos().saturating_mul(rate.per_hour.into());
        self.spent.saturating_sub(refill)
    }

    /// Returns whether the bucket is full.
    #[must_use]
    pub fn is_full(&self, rate: Rate, now: Duration) -> bool {
        self.spent(rate, now) == 0
    }

    /// Returns the time until the bucket has `tokens`.
    #[must_use]
    pub fn wait(&self, rate: Rate, tokens: u64, now: Duration) -> Duration {
        let needed = self.spent(rate, now) + u128::from(tokens) * TOKEN;
        let nanos = needed.saturating_sub(u128::from(rate.burst) * TOKEN).div_ceil(rate.per_hour.into());
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Takes tokens, even if the bucket lacks them.
    pub fn charge(&mut self, rate: Rate, tokens: u64, now: Duration) {
        let most = (u128::from(rate.burst) + u128::from(rate.debt_max)) * TOKEN;
        self.spent = (self.spent(rate, now) + u128::from(tokens) * TOKEN).min(most);
        self.spent_at = self.spent_at.max(now);
    }

    /// Takes tokens if they are available within `wait_max`, and returns how long to wait for them.
    pub fn reserve(
        &mut self,
        rate: Rate,
        tokens: u64,
        wait_max: Duration,
        now: Duration,
    ) -> Option<Duration> {
        let wait = self.wait(rate, tokens, now);
        (wait <= wait_max).then(|| {
            self.charge(rate, tokens, now);
            wait
        })
    }

    /// Takes one token. Returns `false` if none is available.
    pub fn take(&mut self, rate: Rate, now: Duration) -> bool {
        self.reserve(rate, 1, Duration::ZERO, now).is_some()
    }

    /// Returns one token to the bucket.
    pub fn refund(&mut self) {
        self.spent = self.spent.saturating_sub(TOKEN);
    }
}

/// A queue in front of a [`RateLimiter`]. Callers proceed one at a time, in the order of their arrival.
#[derive(Debug)]
pub struct Pacer {
    rate: Rate,
    started: Instant,
    limiter: Arc<Mutex<RateLimiter>>,
}

impl Pacer {
    /// Creates an empty queue.
    #[must_use]
    pub fn new(rate: Rate) -> Self {
        Self { rate, started: Instant::now(), limiter: Arc::default() }
    }

    /// Waits for the caller's turn, which lasts until the result is dropped.
    pub async fn turn(&self) -> OwnedMutexGuard<RateLimiter> {
        let mut limiter = Arc::clone(&self.limiter).lock_owned().await;
        while !limiter.take(self.rate, self.started.elapsed()) {
            sleep(limiter.wait(self.rate, 1, self.started.elapsed())).await;
        }
        limiter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limiter_allows_a_burst_and_then_refills_at_its_rate() {
        let (mut limiter, rate) = (RateLimiter::default(), Rate::per_second(10, 20));
        let mut taken = |at_ms| (0..100).filter(|_| limiter.take(rate, Duration::from_millis(at_ms))).count();
        assert_eq!(taken(5_000), 20);
        assert_eq!(taken(5_500), 5);
        assert_eq!(taken(4_000), 0, "an earlier time adds no tokens");
        assert_eq!(taken(60_000), 20);
    }

    #[test]
    fn a_debt_is_bounded_and_paid_off_at_the_rate() {
        let (mut limiter, rate) = (RateLimiter::default(), Rate::per_second(10, 10).with_debt_max(10));
        limiter.charge(rate, 13, Duration::ZERO);
        assert_eq!(limiter.wait(rate, 0, Duration::from_millis(100)), Duration::from_millis(200));
        limiter.charge(rate, 600, Duration::ZERO);
        assert_eq!(limiter.wait(rate, 0, Duration::ZERO), Duration::from_secs(1));
    }
}
