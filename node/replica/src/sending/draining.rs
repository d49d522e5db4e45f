//! Lets a graceful shutdown wait for the requests that depend on this process.
//!
//! A request that is committed and not sent keeps its payment in flight until the cutoff. One whose call ends is aborted
//! by LND, unless a proxy holds the call.

use super::Sender;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The right to propose an attempt and to send its request.
pub(super) struct SendPermit(#[expect(dead_code, reason = "it is only dropped")] TaskTrackerToken);

#[derive(Default)]
pub(super) struct SendPermits {
    tracker: TaskTracker,
}

impl SendPermits {
    /// Returns `None` once the replica is shutting down.
    pub(super) fn take(&self) -> Option<SendPermit> {
        // Before the check, so that a drain that begins in between waits for this permit.
        let permit = self.force();
        (!self.is_draining()).then_some(permit)
    }

    pub(super) fn is_draining(&self) -> bool {
        self.tracker.is_closed()
    }

    /// Returns a permit for work that no other replica can do.
    pub(super) fn force(&self) -> SendPermit {
        SendPermit(self.tracker.token())
    }
}

impl Sender {
    /// Starts no more payments.
    pub fn begin_drain(&self) {
        self.permits.tracker.close();
    }

    /// Waits for this process's requests, after [`Self::begin_drain`]. Returns how many are left at the deadline.
    pub async fn drain(&self, deadline: Instant) -> usize {
        let permits = &self.permits.tracker;
        // A task can release one permit just before it takes the next.
        while !permits.is_empty() && timeout_at(deadline, permits.wait()).await.is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
        permits.len()
    }
}
