//! The node's database: an append-only journal that is compacted at each start.
//!
//! Each step is one `write` without fsync, because the journal must survive a process crash but not a machine crash. A
//! torn last record is dropped.

use std::{
    fs::{File, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{super::core::Record, running::StartError};

const FILE: &str = "journal.bin";
const LEN_BYTES: usize = 4;

/// An in-memory journal for a node without a disk. The caller owns it, so it outlives the node. Clones share the same
/// records.
#[derive(Clone, Default)]
pub struct MemoryJournal(Arc<Mutex<Vec<Record>>>);

pub(super) enum JournalLocation {
    Dir(PathBuf),
    Memory(MemoryJournal),
}

impl JournalLocation {
    pub(super) fn read(&self) -> Result<Vec<Record>, StartError> {
        match self {
            Self::Dir(dir) => read(dir),
            Self::Memory(journal) => Ok(journal.0.lock().clone()),
        }
    }

    /// Replaces the journal's contents with `records` and opens it for appending.
    pub(super) fn create(self, records: Vec<Record>) -> Result<Journal, StartError> {
        match self {
            Self::Dir(dir) => create(&dir, &records).map(Journal::File),
            Self::Memory(journal) => {
                *journal.0.lock() = records;
                Ok(Journal::Memory(journal))
            }
        }
    }
}

fn read(dir: &Path) -> Result<Vec<Record>, StartError> {
    let path = dir.join(FILE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let bytes = std::fs::read(&path).map_err(StartError::Disk)?;
    let mut rest = bytes.as_slice();
    let mut records = Vec::new();
    while let Some((len, tail)) = rest.split_first_chunk::<LEN_BYTES>() {
        let len = u32::from_le_bytes(*len) as usize;
        let Some((record, tail)) = tail.split_at_checked(len) else { break };
        let mut record = postcard::from_bytes(record).map_err(|_| StartError::BadJournal(path.clone()))?;
        if let Record::Payment(payment) = &mut record {
            payment.derive_amounts();
        }
        records.push(record);
        rest = tail;
    }
    Ok(records)
}

fn create(dir: &Path, records: &[Record]) -> Result<File, StartError> {
    let (path, new): (PathBuf, PathBuf) = (dir.join(FILE), dir.join("journal.tmp"));
    std::fs::write(&new, encode(records)).map_err(StartError::Disk)?;
    std::fs::rename(&new, &path).map_err(StartError::Disk)?;
    OpenOptions::new().append(true).open(&path).map_err(StartError::Disk)
}

pub(super) enum Journal {
    /// Stores nothing, so the node cannot recover after being killed.
    None,
    File(File),
    Memory(MemoryJournal),
}

impl Journal {
    /// Appends records. If the process dies meanwhile, only a prefix is stored.
    pub(super) fn append(&mut self, records: &[Record]) -> std::io::Result<()> {
        match self {
            Self::File(file) if !records.is_empty() => file.write_all(&encode(records)),
            Self::Memory(journal) => {
                journal.0.lock().extend_from_slice(records);
                Ok(())
            }
            Self::None | Self::File(_) => Ok(()),
        }
    }
}

fn encode(records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records {
        let record = postcard::to_vec(record).expect("serializing a record should not fail");
        let len = u32::try_from(record.len()).expect("a record should be smaller than 4 GiB");
        bytes.extend(len.to_le_bytes());
        bytes.extend(record);
    }
    bytes
}
