//! A thread that exits the active proxy if its slot task or its runtime is deadlocked.
//!
//! It needs no signal, so it also works if the standby is in another container, or if there is none.

use super::hang::{CHECK_INTERVAL, HANG_TIMEOUT, HangDetector};
use crate::slot::InterceptorSlotHandle;
use std::convert::Infallible;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Instant;
use tokio::runtime::Handle;

/// The exit code of a fatal error, which the systemd units expect after a crash.
const EXIT_FATAL: i32 = 70;

/// Stops the thread when it is dropped.
pub(super) struct Watchdog {
    _stop: mpsc::Sender<Infallible>,
}

impl Watchdog {
    pub(super) fn start(slot: InterceptorSlotHandle) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let runtime = Handle::current();
        std::thread::Builder::new().name("watchdog".into()).spawn(move || {
            let send_probe = || runtime.spawn(slot.clone().probe());
            let (mut probe, mut detector) = (send_probe(), HangDetector::new(Instant::now()));
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let has_answered = probe.is_finished();
                if detector.check(Instant::now(), has_answered) {
                    tracing::error!(
                        timeout_s = HANG_TIMEOUT.as_secs(),
                        "the proxy hangs: exiting, so that another process can take over; please report this bug"
                    );
                    muxd_common::output::exit(EXIT_FATAL);
                }
                if has_answered {
                    probe = send_probe();
                }
            }
        })?;
        Ok(Self { _stop: stop })
    }
}
