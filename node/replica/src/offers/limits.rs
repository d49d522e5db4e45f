//! Bounds the CPU time and the read barriers that strangers can cause with invoice requests.

use crate::rate::RateLimiter;
use mux_raft::consensus::Consensus;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

/// Junk takes one job, and a request with its reply takes three.
pub(super) const JOBS_PER_SECOND: u32 = 300;

const BARRIER_INTERVAL: Duration = Duration::from_millis(50);

/// Lets jobs run one at a time, in order and at a limited rate. The excess waits in the proxies' bounded queues.
pub(super) struct Pacer {
    started: Instant,
    rate: Arc<Mutex<RateLimiter>>,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), rate: Arc::new(Mutex::new(RateLimiter::new(JOBS_PER_SECOND))) }
    }

    /// Waits for a job's turn, which lasts until the result is dropped.
    pub(super) async fn turn(&self) -> OwnedMutexGuard<RateLimiter> {
        let mut rate = Arc::clone(&self.rate).lock_owned().await;
        while !rate.take(self.started.elapsed()) {
            sleep(Duration::from_secs(1) / JOBS_PER_SECOND).await;
        }
        rate
    }
}

/// A read barrier that concurrent requests share.
#[derive(Default)]
pub(super) struct SharedBarrier {
    /// The start of the latest barrier, and whether it succeeded.
    latest: Mutex<Option<(Instant, bool)>>,
}

impl SharedBarrier {
    /// Waits until the applied state has everything that was committed before this call, however long that takes.
    pub(super) async fn wait(&self, consensus: &dyn Consensus) {
        let called = Instant::now();
        let mut latest = self.latest.lock().await;
        let mut has_passed = latest.is_some_and(|(started, has_passed)| has_passed && started > called);
        while !has_passed {
            if let Some((started, _)) = *latest {
                sleep_until(started + BARRIER_INTERVAL).await;
            }
            let started = Instant::now();
            has_passed = consensus.read_barrier().await.is_ok();
            *latest = Some((started, has_passed));
        }
    }
}
