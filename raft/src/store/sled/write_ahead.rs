//! Makes small batches durable before sled has them.
//!
//! For each sync, sled wakes its seven I/O threads twice, and the caller waits for the disk three times. This file needs
//! one write and one sync on the caller's thread. It never grows, so a sync does not wait for the file system's journal.
//!
//! The file has [`SLOTS`] disk blocks. Each holds one batch: `postcard(number, changes) | zeros | CRC-32C`. A torn write
//! therefore damages no other batch, and the contents of an entry cannot be mistaken for a batch.

use super::super::engine::EngineError;
use super::{KeyChange, failed, sync_directories};
use crate::codec;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

pub(super) const FILE_NAME: &str = "ahead";
pub(super) const SLOTS: u64 = 64;
pub(super) const SLOT_BYTES: usize = 4_096;
const CHECKSUM_BYTES: usize = 4;
const FILE_BYTES: u64 = SLOTS * SLOT_BYTES as u64;

/// The write-ahead file; see the [module](self).
#[derive(Debug)]
pub(super) struct WriteAheadFile {
    file: File,
    dir: PathBuf,
}

impl WriteAheadFile {
    /// Opens the file. A missing or incomplete one is created, unless the store has begun to use it.
    pub(super) fn open(dir: &Path, is_used: bool) -> Result<Self, EngineError> {
        let damaged =
            || EngineError::Damaged(format!("the write-ahead file `{FILE_NAME}` is missing or truncated"));
        let options = File::options().read(true).write(true).create(!is_used).truncate(false).to_owned();
        let file = match options.open(dir.join(FILE_NAME)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(damaged()),
            opened => opened.map_err(failed("opening the log's write-ahead file"))?,
        };
        if file.metadata().map_err(failed("opening the log's write-ahead file"))?.len() < FILE_BYTES {
            if is_used {
                return Err(damaged());
            }
            // Blocks that are only reserved would need a metadata update at their first write.
            (0..SLOTS)
                .try_for_each(|slot| file.write_all_at(&[0; SLOT_BYTES], offset_of(slot)))
                .map_err(failed("creating the log's write-ahead file"))?;
        }
        Ok(Self { file, dir: dir.into() })
    }

    /// Makes the file itself durable. Call this before the first [`Self::append`].
    pub(super) fn prepare(&self) -> Result<(), EngineError> {
        self.file.sync_all().map_err(failed("syncing the log's write-ahead file"))?;
        sync_directories(&self.dir)
    }

    /// Makes a batch durable, in place of the one whose number is lower by [`SLOTS`]. Returns `false` without writing if
    /// it is too large.
    pub(super) fn append(&self, number: u64, changes: &[KeyChange]) -> Result<bool, EngineError> {
        let mut slot = Vec::with_capacity(SLOT_BYTES);
        slot.resize(SLOT_BYTES - CHECKSUM_BYTES, 0);
        if postcard::to_slice(&(number, changes), &mut slot).is_err() {
            return Ok(false);
        }
        codec::seal(&mut slot);
        self.file.write_all_at(&slot, offset_of(number)).map_err(failed("writing the log"))?;
        self.file.sync_data().map_err(failed("syncing the log"))?;
        Ok(true)
    }

    /// Returns the number of the last batch, and the changes of all batches after `stored` in order. Only the last batch
    /// can be torn, so a gap is damage.
    pub(super) fn read_after(&self, stored: u64) -> Result<(u64, Vec<KeyChange>), EngineError> {
        let mut batches: BTreeMap<u64, Vec<KeyChange>> = BTreeMap::new();
        for number in 0..SLOTS {
            let mut slot = [0; SLOT_BYTES];
            let read = self.file.read_exact_at(&mut slot, offset_of(number));
            read.map_err(failed("reading the log's write-ahead file"))?;
            let batch: Option<(u64, Vec<KeyChange>)> =
                codec::open(&slot).ok().and_then(|content| postcard::from_bytes(content).ok());
            batches.extend(batch.filter(|(number, _)| *number > stored));
        }
        let (mut last, mut all) = (stored, Vec::new());
        for (number, changes) in batches {
            if number != last.saturating_add(1) {
                return Err(EngineError::Damaged(format!(
                    "synced batches are missing between {last} and {number}: the data was corrupted on disk or deleted"
                )));
            }
            last = number;
            all.extend(changes);
        }
        Ok((last, all))
    }
}

const fn offset_of(number: u64) -> u64 {
    (number % SLOTS).saturating_mul(SLOT_BYTES as u64)
}
