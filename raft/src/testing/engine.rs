use crate::store::{Change, Engine, EngineError, Mark, OpenEngine, Record, StoreContents, StoreOwner};
use crate::types::LogIndex;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The entries and marks that result from a sequence of changes.
#[derive(Clone, Debug, Default)]
pub struct LogContents {
    records: BTreeMap<LogIndex, Record>,
    marks: BTreeMap<Mark, Vec<u8>>,
}

impl LogContents {
    /// Applies one change.
    pub fn apply(&mut self, change: &Change) {
        match change.clone() {
            Change::Put(record) => drop(self.records.insert(record.index, record)),
            Change::Delete { index, .. } => drop(self.records.remove(&index)),
            Change::Mark(mark, bytes) => drop(self.marks.insert(mark, bytes)),
        }
    }

    /// Returns the index of the last entry.
    pub fn last_index(&self) -> Option<LogIndex> {
        self.records.keys().next_back().copied()
    }

    /// Returns what a replica reads when it opens a store with these contents.
    pub fn into_store(self, store_id: [u8; 16]) -> StoreContents {
        let records = self.records.into_values().collect();
        StoreContents { store_id, records, marks: self.marks.into_iter().collect() }
    }
}

/// A call that a [`MemoryEngine`] recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineCall {
    /// A write of these changes.
    Write(Vec<Change>),
    /// A successful sync.
    Sync,
}

/// The behaviour of a [`MemoryEngine`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailureMode {
    /// All calls succeed.
    #[default]
    Works,
    /// Writes take effect, but return an error.
    FailsToWrite,
    /// Syncs return an error.
    FailsToSync,
    /// Writes panic.
    Panics,
}

/// An in-memory engine that records its calls. Tests can block its syncs or make it fail. Clones share the same store.
#[derive(Clone, Debug)]
pub struct MemoryEngine {
    store_id: [u8; 16],
    state: Arc<Mutex<EngineState>>,
    released: Arc<Condvar>,
}

#[derive(Debug, Default)]
struct EngineState {
    steps: Vec<EngineCall>,
    mode: FailureMode,
    held: bool,
}

impl MemoryEngine {
    /// Creates an empty store whose id is derived from `number`.
    pub fn new(number: u8) -> Self {
        Self { store_id: [number; 16], state: Arc::default(), released: Arc::default() }
    }

    /// Creates an engine that has already executed `steps`.
    pub fn with_steps(steps: Vec<EngineCall>) -> Self {
        let engine = Self::new(1);
        engine.state.lock().steps = steps;
        engine
    }

    /// Sets the behaviour of all further calls.
    pub fn set_failure_mode(&self, mode: FailureMode) {
        self.state.lock().mode = mode;
    }

    /// Blocks all syncs until `release` is called.
    pub fn hold(&self) {
        self.state.lock().held = true;
    }

    /// Unblocks the syncs.
    pub fn release(&self) {
        self.state.lock().held = false;
        self.released.notify_all();
    }

    /// Returns the calls so far.
    pub fn steps(&self) -> Vec<EngineCall> {
        self.state.lock().steps.clone()
    }

    /// Returns the number of successful syncs.
    pub fn syncs(&self) -> usize {
        self.state.lock().steps.iter().filter(|step| **step == EngineCall::Sync).count()
    }

    /// Returns the result of all writes, synced or not. Panics if a deletion stated the wrong length.
    pub fn contents(&self) -> StoreContents {
        let mut contents = LogContents::default();
        for step in &self.state.lock().steps {
            let EngineCall::Write(changes) = step else { continue };
            for change in changes {
                if let Change::Delete { index, bytes } = change {
                    let length = contents.records.get(index).map_or(*bytes, |record| record.bytes.len());
                    assert_eq!(length, *bytes, "a deletion must state the entry's length");
                }
                contents.apply(change);
            }
        }
        contents.into_store(self.store_id)
    }
}

impl OpenEngine for MemoryEngine {
    fn open(&self, _: &Path, _: StoreOwner) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        Ok((Box::new(self.clone()), self.contents()))
    }
}

impl Engine for MemoryEngine {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        assert!(state.mode != FailureMode::Panics, "simulated engine panic");
        state.steps.push(EngineCall::Write(changes.to_vec()));
        if state.mode == FailureMode::FailsToWrite { Err(failure("writing")) } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        self.released.wait_while(&mut state, |state| state.held);
        if state.mode == FailureMode::FailsToSync {
            return Err(failure("syncing"));
        }
        state.steps.push(EngineCall::Sync);
        Ok(())
    }
}

fn failure(doing: &'static str) -> EngineError {
    EngineError::Io { doing, reason: "no space left on device".into() }
}
