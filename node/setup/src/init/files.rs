//! Creates files and directories without overwriting existing ones.

use super::{InitError, file_error};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileVisibility {
    /// Readable only by its owner: mode 0600.
    Secret,
    /// Readable by all users: mode 0644.
    Public,
}

/// The directory that `mkfs` creates in every new file system. It does not count as content.
const FOUND: &str = "lost+found";

/// Creates a directory with mode 0700, or accepts an existing empty one, such as a new volume.
pub(super) fn new_dir(dir: &Path) -> Result<(), InitError> {
    if dir.exists() {
        let mut entries = std::fs::read_dir(dir).map_err(file_error(dir))?;
        let is_other =
            |entry: std::io::Result<std::fs::DirEntry>| !entry.is_ok_and(|entry| entry.file_name() == FOUND);
        return if entries.any(is_other) { Err(InitError::NotEmpty(dir.to_owned())) } else { Ok(()) };
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(file_error(dir))
}

/// Writes and syncs `dir/name`. Fails if the file exists.
pub(super) fn write_new(
    dir: &Path,
    name: &str,
    content: &[u8],
    secrecy: FileVisibility,
) -> Result<PathBuf, InitError> {
    let path = dir.join(name);
    let mode = match secrecy {
        FileVisibility::Secret => 0o600,
        FileVisibility::Public => 0o644,
    };
    let write = || -> std::io::Result<()> {
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?;
        file.write_all(content)?;
        file.sync_all()
    };
    write().map_err(file_error(&path))?;
    Ok(path)
}

/// Syncs a directory, so that its new entries are durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), InitError> {
    std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(file_error(dir))
}
