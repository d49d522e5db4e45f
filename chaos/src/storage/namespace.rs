use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The option that marks the process inside the namespace. It comes first and takes a process id.
const INSIDE: &str = "--inside";

/// Options for a private mount namespace, so that no other process can keep a test disk busy. The mounts disappear with
/// the run.
const UNSHARE: [&str; 3] = ["--mount", "--propagation=private", "--"];

/// Returns the reason why this machine cannot create a mount namespace, if any.
pub(super) fn why_unsupported() -> Option<String> {
    let tried = Command::new("unshare").args(UNSHARE).arg("true").output();
    match tried {
        Err(error) => Some(format!("cannot start unshare (util-linux): {error}")),
        Ok(output) if output.status.success() => None,
        Ok(output) => Some(format!(
            "cannot create a mount namespace: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )),
    }
}

/// Re-executes this program with the same arguments in a new mount namespace. Returns only on failure.
pub(super) fn enter(arguments: &[OsString]) -> std::io::Error {
    let executable = match std::env::current_exe() {
        Ok(executable) => executable,
        Err(error) => return error,
    };
    let own = std::process::id().to_string();
    Command::new("unshare").args(UNSHARE).arg(executable).args([INSIDE, &own]).args(arguments).exec()
}
