use redb::{Database, DatabaseError, backends::FileBackend};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// Opens the database in an existing file.
pub(super) fn open(path: &Path, cache_bytes: usize) -> Result<Database, DatabaseError> {
    let failed = |error| DatabaseError::Storage(redb::StorageError::Io(error));
    let file = File::options().read(true).write(true).open(path).map_err(failed)?;
    // redb would treat an empty file as a new database.
    if file.metadata().map_err(failed)?.len() == 0 {
        return Err(failed(io::Error::new(io::ErrorKind::InvalidData, "the file is empty")));
    }
    // After a process was killed, the file's length may exist only in the page cache. redb writes that length into the
    // header when it repairs the file, so sync it first. Otherwise a power cut could leave a header that claims more
    // bytes than the file has.
    file.sync_all().map_err(failed)?;
    Database::builder().set_cache_size(cache_bytes).create_with_backend(FileBackend::new(file))
}

/// Returns the start of the file, which has redb's header. Errors are left to redb.
pub(super) fn read_header(path: &Path) -> Option<Vec<u8>> {
    const HEADER_BYTES: u64 = 320;
    let mut header = Vec::new();
    File::open(path).ok()?.take(HEADER_BYTES).read_to_end(&mut header).ok()?;
    Some(header)
}

/// Writes a marker file that records the archive as damaged, so that the next start does not serve requests from it
/// until the damage is found again. Not called for a redb panic: the cause may be a bug that affects all replicas, and
/// a marker would keep all of them from restarting.
pub(super) fn record_damage(dir: &Path, reason: &str) -> io::Result<()> {
    let path = damage_marker_path(dir);
    fs::write(&path, reason)?;
    File::open(&path)?.sync_all()?;
    File::open(dir)?.sync_all()
}

/// Returns the reason stored in the damage marker file, if the file exists.
pub(super) fn recorded_damage(dir: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(damage_marker_path(dir)) {
        Ok(reason) => Ok(Some(reason)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn damage_marker_path(dir: &Path) -> PathBuf {
    dir.join("damaged")
}
