use crate::sim::time::SimTime;
use mux_raft::clock::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The wall clock time at the start of the simulation (a day in 2023), in Unix milliseconds.
const WALL_AT_BEGINNING_MS: u64 = 1_700_000_000_000;

/// A process's clock. It follows the runtime's clock, so it can be read only inside that runtime. Clones share the wall
/// clock offset.
#[derive(Clone, Debug)]
pub struct HostClock {
    began: SimTime,
    epoch: Instant,
    wall_offset_ms: Arc<AtomicI64>,
}

impl HostClock {
    pub(super) fn new(began: SimTime, epoch: Instant, wall_offset_ms: i64) -> Self {
        Self { began, epoch, wall_offset_ms: Arc::new(AtomicI64::new(wall_offset_ms)) }
    }

    /// Returns the simulated time. Call this only inside the process's runtime.
    #[must_use]
    pub fn now(&self) -> SimTime {
        self.began + self.epoch.elapsed()
    }

    /// Converts a simulated time to a tokio instant of this process.
    #[must_use]
    pub fn instant(&self, at: SimTime) -> Instant {
        self.epoch + at.since(self.began)
    }

    /// Returns what a correct wall clock shows at a simulated time, in Unix milliseconds.
    #[must_use]
    pub const fn wall_at(at: SimTime) -> u64 {
        WALL_AT_BEGINNING_MS + at.as_ms()
    }

    /// Sets the wall clock's offset from the correct time.
    pub fn set_wall_offset_ms(&self, offset_ms: i64) {
        self.wall_offset_ms.store(offset_ms, Ordering::Relaxed);
    }
}

impl Clock for HostClock {
    fn wall_ms(&self) -> u64 {
        let right = Self::wall_at(self.now());
        right.saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        self.now().elapsed()
    }
}
