//! Bounds the CPU time and the read barriers that strangers can cause with invoice requests.

use mux_raft::consensus::Consensus;
use muxd_common::rate::Rate;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// Junk takes one job, and a request with its reply takes three.
pub(super) const JOBS_PER_SECOND: u32 = 300;

/// The jobs beyond this rate wait in the proxies' bounded queues.
pub(super) const JOBS: Rate = Rate::per_second(JOBS_PER_SECOND, 2 * JOBS_PER_SECOND as u64);

const BARRIER_INTERVAL: Duration = Duration::from_millis(50);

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
