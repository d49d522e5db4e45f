use redb::{Database, DatabaseError, StorageBackend, backends::FileBackend};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// A storage backend that syncs a file's new size before any data that refers to that size is written.
///
/// redb stores the file size in its header. Before version 4.2, it only guarantees that the size and the header are
/// durable after a commit. A power cut can therefore leave a header that claims more bytes than the file has, and redb
/// refuses to open such a file. Later redb versions sync the size themselves, but an older `muxd` cannot read their
/// files, because the table type names differ.
#[derive(Debug)]
pub(in crate::archive) struct SizeSyncingBackend<B>(pub(in crate::archive) B);

impl<B: StorageBackend> StorageBackend for SizeSyncingBackend<B> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let grows = len > self.0.len()?;
        self.0.set_len(len)?;
        if grows { self.0.sync_data() } else { Ok(()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.0.close()
    }
}

/// Opens the file at `path`, or creates it if `new` is set.
pub(super) fn open(path: &Path, new: bool) -> Result<FileBackend, DatabaseError> {
    let failed = |error| DatabaseError::Storage(redb::StorageError::Io(error));
    let mut options = File::options();
    let file = options.read(true).write(true).create_new(new).open(path).map_err(failed)?;
    // redb would treat an empty file as a new database.
    if !new && file.metadata().map_err(failed)?.len() == 0 {
        return Err(failed(io::Error::new(io::ErrorKind::InvalidData, "the file is empty")));
    }
    if !new {
        // After a process was killed, the file's length may exist only in the page cache. redb writes that length into
        // the header when it repairs the file, so sync it first. Otherwise a power cut could leave a header that claims
        // more bytes than the file has.
        file.sync_all().map_err(failed)?;
    }
    FileBackend::new(file)
}

pub(super) fn database(file: impl StorageBackend, cache_bytes: usize) -> Result<Database, DatabaseError> {
    Database::builder().set_cache_size(cache_bytes).create_with_backend(SizeSyncingBackend(file))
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
