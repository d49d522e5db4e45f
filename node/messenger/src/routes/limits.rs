//! The rate limits of one class of callers.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tonic::Status;

const REQUESTS_MAX: usize = 256;

pub(super) struct Limits {
    requests: Semaphore,
    /// Lookups of an scid.
    pub(super) channels: Quota,
    /// Lookups of a node.
    pub(super) nodes: Quota,
    /// Attempts to connect.
    pub(super) connections: Quota,
}

impl Limits {
    pub(super) fn new() -> Self {
        Self {
            requests: Semaphore::new(REQUESTS_MAX),
            channels: Quota::new("channel lookups", Duration::from_millis(50), 40),
            nodes: Quota::new("route searches", Duration::from_millis(200), 100),
            connections: Quota::new("new connections", Duration::from_secs(20), 3),
        }
    }

    pub(super) fn admit(&self) -> Result<SemaphorePermit<'_>, Status> {
        self.requests.try_acquire().map_err(|_| exhausted("route requests"))
    }
}

/// A token bucket that can go into debt, because the cost of a call is known only afterwards.
pub(super) struct Quota {
    name: &'static str,
    interval: Duration,
    burst: u32,
    full_at: Mutex<Instant>,
}

impl Quota {
    fn new(name: &'static str, interval: Duration, burst: u32) -> Self {
        Self { name, interval, burst, full_at: Mutex::new(Instant::now()) }
    }

    pub(super) fn take(&self) -> Result<(), Status> {
        let (mut full_at, now) = (self.full_at.lock(), Instant::now());
        let later = now.max(*full_at) + self.interval;
        if later > now + self.interval * self.burst {
            return Err(exhausted(self.name));
        }
        *full_at = later;
        Ok(())
    }

    /// Takes more tokens for a call that has been made.
    pub(super) fn charge(&self, tokens: usize) {
        let mut full_at = self.full_at.lock();
        *full_at = Instant::now().max(*full_at) + self.interval * u32::try_from(tokens).unwrap_or(self.burst);
    }
}

fn exhausted(name: &str) -> Status {
    Status::resource_exhausted(format!("too many {name} for onion messages: try again later"))
}
