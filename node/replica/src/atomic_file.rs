//! Replaces files durably and atomically. Everything here blocks.

use anyhow::Context as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

pub const PUBLIC_MODE: u32 = 0o644;
pub const SECRET_MODE: u32 = 0o600;

/// Writes a file durably and atomically. An existing file keeps its owner and mode, and a new one gets `mode`.
pub fn replace_file(path: &Path, content: &str, mode: u32) -> anyhow::Result<()> {
    replace_bytes(path, content.as_bytes(), mode)
}

/// Like [`replace_file`], for binary content.
pub fn replace_bytes(path: &Path, content: &[u8], mode: u32) -> anyhow::Result<()> {
    let write = || -> io::Result<()> {
        let new = path.with_extension("new");
        // A crash can have left one behind.
        let _ = fs::remove_file(&new);
        let mut file = File::options().write(true).create_new(true).mode(mode).open(&new)?;
        if let Ok(old) = fs::metadata(path) {
            // Only root may do this, and only root would otherwise take a file from the replica's user.
            let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
            file.set_permissions(old.permissions())?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        File::open(path.with_file_name("."))?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
