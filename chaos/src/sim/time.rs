//! Simulated time.

use std::ops::Add;
use std::time::Duration;

/// The shortest time step of the simulation driver. No message is faster than one tick, so the hosts can run one after
/// another within a tick.
pub const TICK: Duration = Duration::from_millis(5);

/// A simulated time, in whole milliseconds since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}.{:03}", self.0 / 1000, self.0 % 1000)]
pub struct SimTime(u64);

impl SimTime {
    /// The start of the run.
    pub const ZERO: Self = Self(0);

    /// Creates a time from milliseconds since the start.
    #[must_use]
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Returns the milliseconds since the start.
    #[must_use]
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Returns the duration since the start.
    #[must_use]
    pub const fn elapsed(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// Returns whether the duration since the start is a multiple of `time`.
    #[must_use]
    pub fn is_multiple_of(self, time: Duration) -> bool {
        u64::try_from(time.as_millis()).is_ok_and(|ms| self.0.is_multiple_of(ms))
    }

    /// Returns the duration since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for SimTime {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
    }
}
