//! Records, outside of the database, how far the store was synced.
//!
//! sled treats a record with a bad checksum near the end of its log as a torn write, and drops it together with all
//! later records. It cannot know that they were once durable. Batches are therefore numbered, and the number of the
//! last durable batch is written to this file after each sync. A database that ends before that number is damaged.
//!
//! The file is not synced after its creation. After a power cut it may hold an older number (by default the kernel
//! writes back within about 30 seconds), but never a higher one than the database has. Two slots in separate disk
//! blocks are written alternately, so that one stays readable if the other is damaged.

use super::super::engine::{EngineError, OVERWRITE_CHECK};
use super::{failed, sync_directories};
use crate::codec;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const FILE_NAME: &str = "synced";
const UNFINISHED: &str = "synced.new";
const SLOTS: u64 = 2;
/// Bytes reserved for each of the file's two copies of the batch number. At least one disk sector.
const SLOT_BYTES: u64 = 4_096;
/// Size of a batch number and its checksum, in bytes.
const NUMBER_BYTES: usize = 8 + 4;

/// The file that records the number of the last synced batch; see the [module](self).
#[derive(Debug)]
pub(super) struct SyncedBatchFile {
    file: File,
    /// The highest batch number in the file.
    pub(super) number: u64,
    /// Which of the file's two batch numbers to overwrite next: the older one.
    next_slot: u64,
}

impl SyncedBatchFile {
    /// Creates the watermark for a store without numbered batches. The file gets its final name only once it is
    /// complete and synced.
    pub(super) fn create(dir: &Path) -> Result<Self, EngineError> {
        let options = File::options().read(true).write(true).create(true).truncate(true).to_owned();
        let file = options.open(dir.join(UNFINISHED)).map_err(failed("creating the log's watermark"))?;
        let mut watermark = Self { file, number: 0, next_slot: 0 };
        for _ in 0..SLOTS {
            watermark.write(0)?;
        }
        watermark.file.sync_all().map_err(failed("syncing the log's watermark"))?;
        let named = std::fs::rename(dir.join(UNFINISHED), dir.join(FILE_NAME));
        named.map_err(failed("renaming the log's watermark"))?;
        sync_directories(dir)?;
        Ok(watermark)
    }

    pub(super) fn open(dir: &Path) -> Result<Option<Self>, EngineError> {
        let file = match File::options().read(true).write(true).open(dir.join(FILE_NAME)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("opening the log's watermark")(error)),
        };
        // The process that renamed the file may have been killed before it synced the directory.
        sync_directories(dir)?;
        let mut newest: Option<(u64, u64)> = None;
        for slot in 0..SLOTS {
            newest = newest.max(read(&file, slot).map(|number| (number, slot)));
        }
        let damaged = || EngineError::Damaged(format!("the watermark file `{FILE_NAME}` is unreadable"));
        let (number, slot) = newest.ok_or_else(damaged)?;
        Ok(Some(Self { file, number, next_slot: after(slot) }))
    }

    /// Records that all batches up to `number` are durable. Fails if the file holds another number than the last one
    /// written, because the log's files were then overwritten with a copy.
    pub(super) fn raise(&mut self, number: u64) -> Result<(), EngineError> {
        match read(&self.file, after(self.next_slot)) {
            Some(found) if found != self.number => {
                Err(failed(OVERWRITE_CHECK)(format!("its last batch is {found} instead of {}", self.number)))
            }
            _ => self.write(number),
        }
    }

    fn write(&mut self, number: u64) -> Result<(), EngineError> {
        let mut bytes = number.to_le_bytes().to_vec();
        codec::seal(&mut bytes);
        let at = self.next_slot.saturating_mul(SLOT_BYTES);
        self.file.write_all_at(&bytes, at).map_err(failed("writing the log's watermark"))?;
        (self.number, self.next_slot) = (number, after(self.next_slot));
        Ok(())
    }

    /// Fails if the store ends at batch `last` although a later batch was synced.
    pub(super) fn check(&self, last: u64) -> Result<(), EngineError> {
        if last >= self.number {
            return Ok(());
        }
        let lost = self.number.saturating_sub(last);
        Err(EngineError::Damaged(format!(
            "the last {lost} synced batches are missing: the most recent data was corrupted on \
             disk or deleted"
        )))
    }
}

fn after(slot: u64) -> u64 {
    slot.saturating_add(1) % SLOTS
}

/// Reads the batch number in a slot. Returns `None` if the slot is damaged, truncated or unreadable.
fn read(file: &File, slot: u64) -> Option<u64> {
    let mut bytes = [0; NUMBER_BYTES];
    file.read_exact_at(&mut bytes, slot.saturating_mul(SLOT_BYTES)).ok()?;
    let number = codec::open(&bytes).ok().and_then(|content| content.first_chunk::<8>());
    number.map(|number| u64::from_le_bytes(*number))
}
