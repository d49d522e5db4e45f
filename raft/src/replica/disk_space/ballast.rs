//! The ballast file, which holds disk space back until the disk is full. A replica can then continue or start again,
//! even if another program has used up everything else. Half of it is kept for the next start, because a program that
//! is still writing takes whatever a running replica releases.

use super::volume::Volume;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

const FILE: &str = "ballast";
const PIECE_BYTES: u64 = 64 << 10;

/// Returns the size of the ballast file, or 0 if there is none.
pub(super) fn bytes(dir: &Path) -> u64 {
    fs::metadata(dir.join(FILE)).map_or(0, |metadata| metadata.len())
}

/// Deletes the ballast file if it is larger than the free space. Call this before the stores are opened. Blocks.
pub(in crate::replica) fn release_if_full(dir: &Path) {
    let bytes = bytes(dir);
    let is_full = Volume::of(dir).is_ok_and(|volume| volume.free_bytes < bytes);
    if is_full && fs::remove_file(dir.join(FILE)).is_ok() {
        log_release(dir, bytes);
    }
}

/// Halves a complete ballast file if that half is larger than the free space. Blocks.
pub(super) fn release_half_if_full(dir: &Path, volume: Volume) {
    let (bytes, half) = (bytes(dir), volume.ballast_bytes() / 2);
    let halve = || File::options().write(true).open(dir.join(FILE))?.set_len(half);
    if volume.free_bytes < half && bytes > half + half / 2 && halve().is_ok() {
        log_release(dir, bytes - half);
    }
}

fn log_release(dir: &Path, bytes: u64) {
    tracing::error!(
        dir = %dir.display(), bytes,
        "the disk is full, so the replica released space from its ballast file: free disk space or expand the volume"
    );
}

/// Creates the ballast file. The next measurement tries again if this fails. Blocks.
pub(super) fn create(dir: &Path, bytes: u64) {
    let path = dir.join(FILE);
    if let Err(error) = File::create(&path).and_then(|file| allocate(file, bytes)) {
        tracing::debug!(%error, "cannot create the ballast file");
        let _ = fs::remove_file(path);
    }
}

fn allocate(mut file: File, bytes: u64) -> io::Result<()> {
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) if file.metadata()?.blocks().saturating_mul(512) >= bytes => Ok(()),
        // File systems that cannot reserve space, such as ZFS, often compress, so zeros would take none either.
        Ok(()) | Err(Errno::OPNOTSUPP) => (0..bytes.div_ceil(PIECE_BYTES))
            .try_for_each(|_| file.write_all(&(0..PIECE_BYTES).map(|_| rand::random()).collect::<Vec<u8>>())),
        Err(error) => Err(error.into()),
    }
}
