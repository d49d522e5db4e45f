//! System clocks, and the log clock that derives log time (the timestamps of Raft entries) from them.
//!
//! A replica reads wall and monotonic time only through [`Clock`]. The leader stamps entries with [`LogClock`]: the
//! last log time plus the elapsed monotonic time, slewed towards the wall clock. Log time steps only when a majority of
//! the wall clocks agree, and only as far as the [`OutsideTime`] of the front nodes.
//! [`LogClock`] is pure: the caller passes in the current time.

mod log_clock;
mod offset_clock;
mod outside_time;

pub use log_clock::{ClockAgreement, ClockComparison, LogClock};
pub use offset_clock::OffsetClock;
pub use outside_time::OutsideTime;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A source of wall-clock and monotonic time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall-clock time in milliseconds since the Unix epoch. The value may jump.
    fn wall_ms(&self) -> u64;
    /// Returns the time since an arbitrary fixed instant. The value never jumps.
    fn monotonic(&self) -> Duration;
}

/// The operating system's clocks.
#[derive(Debug)]
pub struct SystemClock {
    started: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    #[must_use]
    pub fn new() -> Self {
        Self { started: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
    }

    fn monotonic(&self) -> Duration {
        self.started.elapsed()
    }
}
