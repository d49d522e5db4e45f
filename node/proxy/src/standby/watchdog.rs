//! A thread that exits the active proxy if its slot task or its runtime is deadlocked.
//!
//! It needs no signal, so it also works if the standby is in another container, or if there is none.

use super::hang::{CHECK_INTERVAL, HANG_TIMEOUT, HangDetector};
use crate::slot::InterceptorSlotHandle;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Instant;
use tokio::runtime::Handle;

/// The exit code of a fatal error, which the systemd units expect after a crash.
const EXIT_FATAL: i32 = 70;

/// Stops the thread when it is dropped.
pub(super) struct Watchdog {
    _stop: mpsc::Sender<!>,
}

impl Watchdog {
    pub(super) fn start(slot: InterceptorSlotHandle) -> io::Result<Self> {
        Self::watch(
            move || slot.clone().probe(),
            || {
                tracing::error!(
                    timeout_s = HANG_TIMEOUT.as_secs(),
                    "the proxy hangs: exiting, so that another process can take over; please report this bug"
                );
                muxd_common::output::exit(EXIT_FATAL);
            },
        )
    }

    /// Runs one probe after another on the current runtime, and calls `on_hang` if one does not complete.
    fn watch<F: Future<Output = ()> + Send + 'static>(
        new_probe: impl Fn() -> F + Send + 'static,
        on_hang: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let runtime = Handle::current();
        std::thread::Builder::new().name("watchdog".into()).spawn(move || {
            let send_probe = || runtime.spawn(new_probe());
            let (mut probe, mut detector) = (send_probe(), HangDetector::new(Instant::now()));
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let has_answered = probe.is_finished();
                if detector.check_process("self", Instant::now(), has_answered) {
                    return on_hang();
                }
                if has_answered {
                    probe = send_probe();
                }
            }
        })?;
        Ok(Self { _stop: stop })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for the timeout of 10 s"]
    async fn a_hang_is_detected_in_a_runtime_whose_only_thread_is_blocked() {
        let (sender, hang) = mpsc::channel();
        let _watchdog = Watchdog::watch(|| async {}, move || sender.send(()).unwrap()).unwrap();
        tokio::time::sleep(4 * CHECK_INTERVAL).await;
        let blocked_at = Instant::now();
        hang.recv_timeout(6 * HANG_TIMEOUT).unwrap();
        assert!(blocked_at.elapsed() >= HANG_TIMEOUT - 2 * CHECK_INTERVAL);
    }
}
