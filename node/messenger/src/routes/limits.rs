//! The rate limits of one class of callers.

use muxd_common::rate::{Rate, RateLimiter};
use parking_lot::Mutex;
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
            channels: Quota::new("channel lookups", Rate::per_second(20, 40)),
            nodes: Quota::new("route searches", Rate::per_second(5, 100)),
            connections: Quota::new("new connections", Rate::per_hour(180, 3)),
        }
    }

    pub(super) fn admit(&self) -> Result<SemaphorePermit<'_>, Status> {
        self.requests.try_acquire().map_err(|_| exhausted("route requests"))
    }
}

/// The limit for one kind of call.
pub(super) struct Quota {
    name: &'static str,
    rate: Rate,
    started: Instant,
    limiter: Mutex<RateLimiter>,
}

impl Quota {
    fn new(name: &'static str, rate: Rate) -> Self {
        Self { name, rate, started: Instant::now(), limiter: Mutex::default() }
    }

    pub(super) fn take(&self) -> Result<(), Status> {
        let has_token = self.limiter.lock().take(self.rate, self.started.elapsed());
        if has_token { Ok(()) } else { Err(exhausted(self.name)) }
    }

    /// Takes more tokens for a call that has been made, because its cost is known only afterwards.
    pub(super) fn charge(&self, tokens: usize) {
        self.limiter.lock().charge(self.rate, tokens as u64, self.started.elapsed());
    }
}

fn exhausted(name: &str) -> Status {
    Status::resource_exhausted(format!("too many {name} for onion messages: try again later"))
}
