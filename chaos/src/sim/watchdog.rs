//! Detects a run that hangs.
//!
//! A run hangs if its simulated time stands still, or goes on far beyond the faults. Its real duration says nothing,
//! because that depends on the build, the machine and its load.

use super::time::SimTime;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// The real time within which the simulated time must advance.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The simulated time after the faults that still counts as progress. Recovery and the final checks take minutes.
const AFTER_FAULTS: Duration = Duration::from_secs(3600);

static REACHED_MS: AtomicU64 = AtomicU64::new(0);

/// Records the simulated time that this process's run has reached.
pub(super) fn record(now: SimTime) {
    REACHED_MS.store(now.as_ms(), Ordering::Relaxed);
}

/// Waits for the result of a run whose faults last for `faults`. Fails with `Timeout` if the run hangs.
pub(super) fn wait<T>(result: &Receiver<T>, faults: Duration) -> Result<T, RecvTimeoutError> {
    let reached = || SimTime::from_ms(REACHED_MS.load(Ordering::Relaxed));
    wait_while_advancing(result, STALL_TIMEOUT, SimTime::ZERO + faults + AFTER_FAULTS, reached)
}

fn wait_while_advancing<T>(
    result: &Receiver<T>,
    stall_timeout: Duration,
    limit: SimTime,
    mut reached: impl FnMut() -> SimTime,
) -> Result<T, RecvTimeoutError> {
    let mut before = SimTime::ZERO;
    loop {
        match result.recv_timeout(stall_timeout) {
            Err(RecvTimeoutError::Timeout) => {}
            ended => return ended,
        }
        let now = reached();
        if now == before || now > limit {
            return Err(RecvTimeoutError::Timeout);
        }
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits for a run that has reached each of these times after one more timeout, and ends at the last.
    fn wait_for(times_ms: &[u64]) -> Result<(), RecvTimeoutError> {
        let (sender, result) = std::sync::mpsc::sync_channel(1);
        let mut times = times_ms.iter();
        wait_while_advancing(&result, Duration::ZERO, SimTime::from_ms(100), || {
            let now = SimTime::from_ms(*times.next().unwrap());
            if times.len() == 0 {
                sender.send(()).unwrap();
            }
            now
        })
    }

    #[test]
    fn a_slow_run_may_take_many_timeouts() {
        assert_eq!(wait_for(&[1, 2, 3, 100]), Ok(()));
    }

    #[test]
    fn a_run_hangs_if_its_time_stands_still_or_passes_the_limit() {
        for times in [[0, 1, 2], [1, 1, 2], [1, 101, 102]] {
            assert_eq!(wait_for(&times), Err(RecvTimeoutError::Timeout), "{times:?}");
        }
    }
}
