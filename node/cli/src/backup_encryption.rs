//! Recognizes and opens backups that are encrypted in the format of `age`.

use crate::formats::Formats;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The first bytes of an encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

/// Returns whether the file is encrypted. The code that reads an unreadable file reports the error.
pub(crate) fn is_encrypted(file: &Path) -> bool {
    let mut start = [0; MAGIC.len()];
    file.is_file()
        && File::open(file).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == MAGIC
}

/// Decrypts `file` into an anonymous file in memory, for code that reads a backup more than once.
pub(crate) fn decrypt_into_memory(
    file: &Path,
    identity: Option<&Path>,
    formats: &dyn Formats,
) -> Result<File, String> {
    let memory = memfd_create("backup", MemfdFlags::CLOEXEC);
    let mut memory = File::from(memory.map_err(|error| format!("cannot create a file in memory: {error}"))?);
    formats.decrypt(file, identity, &mut memory)?;
    Ok(memory)
}

/// Returns a path that opens this process's pipe or anonymous file again.
pub(crate) fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
