//! An in-memory disk for the Raft log, which survives restarts of its replica.

use mux_raft::store::{Change, Engine, EngineError, Mark, OpenEngine, Record, StoreContents, StoreOwner};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// An in-memory log store. Clones share the same contents.
#[derive(Clone, Debug)]
pub(crate) struct MemoryDisk {
    id: [u8; 16],
    content: Arc<Mutex<DiskContents>>,
}

#[derive(Debug, Default)]
struct DiskContents {
    records: BTreeMap<u64, Record>,
    marks: BTreeMap<Mark, Vec<u8>>,
    unsynced: bool,
    syncs: u64,
}

impl MemoryDisk {
    pub(crate) fn new(number: u8) -> Self {
        Self { id: [number; 16], content: Arc::default() }
    }

    /// Returns whether there are writes that have not been synced.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.content.lock().unsynced
    }

    /// Takes over another replica's entries and commit index, as if it had replicated them.
    pub(crate) fn receive_log_of(&self, other: &Self) {
        let (mut own, other) = (self.content.lock(), other.content.lock());
        own.records.clone_from(&other.records);
        own.marks.insert(Mark::Committed, other.marks[&Mark::Committed].clone());
    }

    pub(crate) fn syncs(&self) -> u64 {
        self.content.lock().syncs
    }
}

impl OpenEngine for MemoryDisk {
    fn open(&self, _: &Path, _: StoreOwner) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        let content = self.content.lock();
        let loaded = StoreContents {
            store_id: self.id,
            records: content.records.values().cloned().collect(),
            marks: content.marks.iter().map(|(mark, bytes)| (*mark, bytes.clone())).collect(),
        };
        Ok((Box::new(self.clone()), loaded))
    }
}

impl Engine for MemoryDisk {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mut content = self.content.lock();
        for change in changes {
            match change.clone() {
                Change::Put(record) => drop(content.records.insert(record.index, record)),
                Change::Delete { index, .. } => drop(content.records.remove(&index)),
                Change::Mark(mark, bytes) => drop(content.marks.insert(mark, bytes)),
            }
        }
        content.unsynced = true;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        let mut content = self.content.lock();
        (content.unsynced, content.syncs) = (false, content.syncs + 1);
        Ok(())
    }
}
