//! Exponential backoff.

use std::time::Duration;

/// The bounds of a [`Backoff`]'s delays.
#[derive(Clone, Copy, Debug)]
pub struct BackoffPolicy {
    /// The first delay.
    pub min: Duration,
    /// The longest delay at the start of an outage.
    pub soon: Duration,
    /// The sum of delays for which `soon` applies.
    pub soon_for: Duration,
    /// The longest delay after that.
    pub later: Duration,
    /// The longest delay after any error.
    pub max: Duration,
}

/// A delay that doubles with each failure.
#[derive(Debug)]
pub struct Backoff {
    policy: BackoffPolicy,
    next: Duration,
    /// The sum of the delays since the last success.
    paused: Duration,
}

impl Backoff {
    /// Starts with the shortest delay.
    #[must_use]
    pub const fn new(policy: BackoffPolicy) -> Self {
        Self { policy, next: policy.min, paused: Duration::ZERO }
    }

    /// Returns to the shortest delay after a success.
    pub fn reset(&mut self) {
        *self = Self::new(self.policy);
    }

    /// Records a failure, and returns the delay before the next attempt. Only `max` bounds it if the error
    /// `needs_operator`.
    pub fn failed(&mut self, needs_operator: bool) -> Duration {
        let BackoffPolicy { soon, soon_for, later, max, .. } = self.policy;
        let longest = if self.paused < soon_for { soon } else { later };
        let pause = if needs_operator { self.next } else { self.next.min(longest) };
        self.next = pause.saturating_mul(2).min(max);
        self.paused = self.paused.saturating_add(pause);
        pause
    }
}
