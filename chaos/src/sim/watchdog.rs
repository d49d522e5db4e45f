//! Detects a run that hangs.
//!
//! A run hangs if its simulated time stands still, because each of its phases has a deadline in simulated time. The
//! real duration says nothing: it depends on the build, the machine and its load.

use super::time::SimTime;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// The real time within which the simulated time must advance. The duration of the faults is added, because the final
/// checks take no simulated time, and have more to check after a longer run.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

static REACHED_MS: AtomicU64 = AtomicU64::new(0);

/// Records the simulated time that this process's run has reached.
pub(super) fn record(now: SimTime) {
    REACHED_MS.store(now.as_ms(), Ordering::Relaxed);
}

/// Returns the last recorded time.
pub(super) fn reached() -> SimTime {
    SimTime::from_ms(REACHED_MS.load(Ordering::Relaxed))
}

/// Waits for the result of a run whose faults last for `faults`. Fails with `Timeout` if the run hangs.
pub(super) fn wait<T>(result: &Receiver<T>, faults: Duration) -> Result<T, RecvTimeoutError> {
    wait_while_advancing(result, STALL_TIMEOUT + faults, reached)
}

fn wait_while_advancing<T>(
    result: &Receiver<T>,
    timeout: Duration,
    mut reached: impl FnMut() -> SimTime,
) -> Result<T, RecvTimeoutError> {
    let mut before = SimTime::ZERO;
    loop {
        match result.recv_timeout(timeout) {
            Err(RecvTimeoutError::Timeout) => {}
            ended => return ended,
        }
        let now = reached();
        if now == before {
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
        wait_while_advancing(&result, Duration::ZERO, || {
            let now = SimTime::from_ms(*times.next().unwrap());
            if times.len() == 0 {
                sender.send(()).unwrap();
            }
            now
        })
    }

    #[test]
    fn a_slow_or_long_run_may_take_many_timeouts() {
        assert_eq!(wait_for(&[1, 2, 3, u64::MAX]), Ok(()));
    }

    #[test]
    fn a_run_hangs_if_its_time_stands_still() {
        for times in [[0, 1, 2], [1, 1, 2]] {
            assert_eq!(wait_for(&times), Err(RecvTimeoutError::Timeout), "{times:?}");
        }
    }
}
