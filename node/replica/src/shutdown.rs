//! Graceful shutdown: signal handlers and the time limits for the shutdown steps.

use std::future::Future;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Returns a future that waits for SIGTERM or SIGINT and yields the signal's name.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn on_signal() -> std::io::Result<impl Future<Output = &'static str>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    })
}

/// Installs a handler for SIGHUP, which would otherwise terminate the process.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn on_hangup() -> std::io::Result<Signal> {
    signal(SignalKind::hangup())
}

/// Starts a timer that exits the process after `limit`. The timer has its own thread, so it fires even if the runtime
/// hangs. An abrupt exit is safe, because only durable writes are acknowledged; it only makes failover slower.
pub fn arm_hard_limit(limit: Duration, exit_code: i32) {
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        tracing::error!(limit_ms = limit.as_millis(), "graceful shutdown took too long: exiting immediately");
        // The service manager's SIGKILL follows shortly.
        muxd_common::output::exit_within(Duration::from_millis(100), exit_code);
    });
}

/// Runs a shutdown step for at most `limit`, and logs a warning if it times out.
pub async fn step(name: &str, limit: Duration, step: impl Future<Output = ()>) {
    if tokio::time::timeout(limit, step).await.is_err() {
        tracing::warn!(
            step = name,
            limit_ms = limit.as_millis(),
            "shutdown step timed out: continuing without it"
        );
    }
}
