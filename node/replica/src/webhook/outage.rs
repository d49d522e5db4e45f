//! Holds deliveries after an outage during which a restore may have replaced this cluster, until the proxies can have said so.

use mux_raft::types::LogIndex;
use std::time::Duration;
use tokio::time::Instant;

/// Shorter than the time without a quorum after which a proxy allows a takeover.
const OUTAGE_MIN: Duration = Duration::from_secs(4);

/// The time to reconnect to a proxy and ask it.
const HOLD: Duration = Duration::from_secs(3);

pub(super) struct OutageWatch {
    /// The last applied entry, and when it was first seen.
    applied: (LogIndex, Instant),
    hold_until: Instant,
}

impl OutageWatch {
    /// The start of a replica counts as the end of an outage.
    pub(super) fn new() -> Self {
        Self { applied: (0, Instant::now()), hold_until: Instant::now() + HOLD }
    }

    /// Returns until when deliveries must wait. Call it at least once per second.
    pub(super) fn hold(&mut self, applied: LogIndex) -> Option<Instant> {
        let now = Instant::now();
        if now - self.applied.1 > OUTAGE_MIN {
            self.hold_until = now + HOLD;
        }
        if applied != self.applied.0 {
            self.applied = (applied, now);
        }
        (now < self.hold_until).then_some(self.hold_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deliveries_wait_after_a_start_and_an_outage_but_not_after_a_failover() {
        let (mut watch, mut held) = (OutageWatch::new(), Vec::new());
        for (pause_s, applied) in [(1, 1), (3, 2), (3, 3), (5, 3), (3, 4), (3, 5)] {
            tokio::time::sleep(Duration::from_secs(pause_s)).await;
            held.push(watch.hold(applied).is_some());
        }
        assert_eq!(held, [true, false, false, true, true, false]);
    }
}
