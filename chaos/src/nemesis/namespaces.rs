//! Runs the nemesis in its own network, mount and PID namespaces, as a child process of the same executable.
//!
//! Nothing that the run creates is visible outside or affects the host, and the kernel removes all of it however the
//! run exits. The child exits when its standard input closes, which happens when this process exits or receives a
//! signal.

use super::faults::SlowDisk;
use std::{
    ffi::OsString,
    process::{ExitCode, ExitStatus, Stdio},
    time::Duration,
};
use tokio::process::Command;

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Options for `unshare`. `--kill-child` kills everything in the namespaces when `unshare` exits. Without
/// `--mount-proc`, the harness could not find a proxy that another proxy started.
const UNSHARE: [&str; 8] =
    ["--net", "--mount", "--propagation=private", "--pid", "--mount-proc", "--fork", "--kill-child", "--"];

/// Tests whether network namespaces can be created on this host.
///
/// # Errors
/// Returns a human-readable reason if they cannot.
pub(super) async fn probe(run: u32) -> Result<(), String> {
    let child = command_in_namespaces(run, &["--probe".into()]).stderr(Stdio::piped()).spawn();
    let child = child.map_err(|error| format!("cannot start unshare (util-linux): {error}"))?;
    let output = child.wait_with_output().await.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}

/// Runs the same command line inside the namespaces and waits for it to exit.
///
/// # Errors
/// Fails if the child cannot be started or waited for.
pub(super) async fn run(run: u32, arguments: &[OsString]) -> std::io::Result<ExitCode> {
    let signalled = crate::signals::exit_code()?;
    let mut child = command_in_namespaces(run, arguments).spawn()?;
    // Take stdin, because `wait` would close it.
    let parent_lives = child.stdin.take();
    let interrupted = tokio::select! {
        status = child.wait() => Err(status?),
        code = signalled => Ok(code),
    };
    drop(parent_lives);
    let code = match interrupted {
        Err(ended) => code(ended),
        Ok(code) => {
            if tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await.is_err() {
                child.kill().await?;
            }
            code
        }
    };
    // The cgroup is the only resource that the namespaces do not clean up. It remains only if the child was killed.
    let _ = std::fs::remove_dir(SlowDisk::group(run));
    Ok(code)
}

fn command_in_namespaces(run: u32, arguments: &[OsString]) -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    // Fall back to a `PATH` lookup if the path of the current executable is unknown.
    let executable = std::env::current_exe().unwrap_or_else(|_| "nemesis".into());
    command.args(UNSHARE).arg(executable).args(["--inside", &run.to_string()]).args(arguments);
    command.stdin(Stdio::piped()).kill_on_drop(true);
    command
}

fn code(status: ExitStatus) -> ExitCode {
    ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(super::NOT_RUN))
}
