//! The steps that all commands share when they bake a macaroon into a file.

use mux_raft::clock::{Clock as _, SystemClock};
use muxd_replica::macaroon::{Macaroon, expiry_caveat};
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Returns a random root key id, so that a macaroon can be revoked on its own. The id fits in 32 bits, so every JSON
/// parser reads it exactly.
pub(crate) fn new_root_key_id() -> u64 {
    u64::from(rand::random_range(1_000_004..=u32::MAX))
}

/// Adds the caveat of `--valid-for`, if the flag was given.
pub(crate) fn with_expiry(macaroon: Macaroon, valid_for_secs: Option<u64>) -> Result<Macaroon, String> {
    let Some(seconds) = valid_for_secs else { return Ok(macaroon) };
    let end = SystemClock::new().wall_ms().saturating_add(seconds.saturating_mul(1_000));
    let caveat = expiry_caveat(end).ok_or("--valid-for: the duration is too long")?;
    Ok(macaroon.with_caveat(&caveat))
}

/// Checks that `path` names a new file in an existing directory. Call this before the cluster changes anything.
pub(crate) fn check_new(path: &Path) -> Result<(), String> {
    if path.symlink_metadata().is_ok() {
        return Err(already_exists(path));
    }
    match path.parent().filter(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()) {
        Some(dir) => Err(format!("{} is not a directory: create it, or choose another path", dir.display())),
        None => Ok(()),
    }
}

/// Like [`check_new`], but also tries to create the file, for a change that invalidates the earlier macaroon.
pub(crate) fn check_writable(path: &Path) -> Result<(), String> {
    check_new(path)?;
    save(path, &[])?;
    std::fs::remove_file(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Writes a macaroon to a new file that only its owner can read.
pub(crate) fn save(path: &Path, macaroon: &[u8]) -> Result<(), String> {
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(macaroon)?;
        file.sync_all()
    };
    write().map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => already_exists(path),
        _ => format!("{}: {error}", path.display()),
    })
}

fn already_exists(path: &Path) -> String {
    format!("{} already exists: choose another file name", path.display())
}
