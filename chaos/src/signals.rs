//! Stops a tool on SIGINT or SIGTERM.

use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Exit codes after SIGINT and SIGTERM, following the shell convention.
const INTERRUPTED: u8 = 130;
pub(crate) const TERMINATED: u8 = 143;

/// Installs the signal handlers at once, and returns a future that yields the exit code for the first signal.
pub(crate) fn exit_code() -> std::io::Result<impl Future<Output = ExitCode>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => ExitCode::from(INTERRUPTED),
            _ = terminate.recv() => ExitCode::from(TERMINATED),
        }
    })
}
