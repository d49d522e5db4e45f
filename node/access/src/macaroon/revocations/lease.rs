//! Reuses a read barrier for the calls that follow it, and repeats it in the background while calls are recent.
//!
//! A lease always counts from the start of a barrier that succeeded. A renewal only saves a call the wait for its own.

use anyhow::anyhow;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mux_raft::consensus::Consensus;
use muxd_common::task;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

/// How long a lease is renewed after its last use. A client that calls once a minute never waits.
pub(super) const RENEWED_FOR: Duration = Duration::from_secs(90);

/// The read barriers that all leases of a replica rest on.
pub(super) struct Barriers {
    consensus: Arc<dyn Consensus>,
    /// The time at which the latest successful one started.
    confirmed: Mutex<Option<Instant>>,
}

impl Barriers {
    pub(super) fn new(consensus: Arc<dyn Consensus>) -> Arc<Self> {
        Arc::new(Self { consensus, confirmed: Mutex::new(None) })
    }

    async fn confirm(&self, limit: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        let barrier = timeout(limit, self.consensus.read_barrier()).await;
        barrier
            .map_err(|_| anyhow!("timed out confirming with a quorum that this replica is up to date"))??;
        let mut confirmed = self.confirmed.lock();
        *confirmed = (*confirmed).max(Some(started));
        Ok(())
    }
}

/// The right to treat the applied state as current for `length` after the start of a read barrier.
pub(super) struct Lease {
    length: Duration,
    barriers: Arc<Barriers>,
    used: Arc<Mutex<Instant>>,
    renewal: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl Lease {
    pub(super) fn new(length: Duration, barriers: Arc<Barriers>) -> Self {
        Self { length, barriers, used: Arc::new(Mutex::new(Instant::now())), renewal: Mutex::new(None) }
    }

    /// Returns when the latest successful barrier started.
    pub(super) fn start(&self) -> Option<Instant> {
        *self.barriers.confirmed.lock()
    }

    /// Returns whether the lease is valid. If so, it is renewed.
    pub(super) fn try_use(&self) -> bool {
        let Some(start) = self.start().filter(|at| at.elapsed() < self.length) else { return false };
        *self.used.lock() = Instant::now();
        let mut renewal = self.renewal.lock();
        if renewal.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let task = renew(Arc::clone(&self.barriers), start, self.length, Arc::clone(&self.used));
            *renewal = Some(AbortOnDropHandle::new(task::spawn(task)));
        }
        true
    }

    /// Waits at most `limit` for a new read barrier.
    pub(super) async fn obtain(&self, limit: Duration) -> anyhow::Result<()> {
        self.barriers.confirm(limit).await?;
        // The barrier serves this call even if it took longer than the lease.
        self.try_use();
        Ok(())
    }
}

/// Renews a lease until it is unused, the quorum is lost or a barrier fails. Only a call starts the renewal again.
///
/// A follower's barrier takes two round trips, which can exceed half the lease. So a barrier starts after every two fifths
/// of the lease, without waiting for the previous one. At most three are pending, because each times out with its lease.
async fn renew(barriers: Arc<Barriers>, mut latest: Instant, length: Duration, used: Arc<Mutex<Instant>>) {
    let mut pending = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(confirmed) = pending.next() => match confirmed {
                Ok(()) => {}
                Err(_) => return,
            },
            () = sleep_until(latest + length * 2 / 5) => {
                if used.lock().elapsed() >= RENEWED_FOR || !barriers.consensus.status().borrow().quorum {
                    return;
                }
                latest = Instant::now();
                pending.push(barriers.confirm(length));
            }
        }
    }
}
