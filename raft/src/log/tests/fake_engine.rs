use crate::blocking::BlockingRunner;
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::raft_types::{Entry, TypeConfig, log_id};
use crate::store::{Change, Engine, EngineError, Mark, OpenEngine, Record, StoreContents, StoreOwner};
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EngineCall {
    Write(Vec<Change>),
    Sync,
}

/// The behaviour of the engine on subsequent calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FailureMode {
    #[default]
    Works,
    FailsToWrite,
    FailsToSync,
    Panics,
}

/// An in-memory engine that records its calls. Tests can block its syncs or make it fail.
#[derive(Clone, Debug)]
pub(super) struct FakeEngine {
    shared: Arc<FakeEngineState>,
}

#[derive(Debug, Default)]
struct FakeEngineState {
    steps: Mutex<Vec<EngineCall>>,
    mode: Mutex<FailureMode>,
    held: Mutex<bool>,
    released: Condvar,
}

impl FakeEngine {
    pub(super) fn new() -> Self {
        Self::with_steps(vec![])
    }

    /// Creates an engine that has already executed `steps`.
    pub(super) fn with_steps(steps: Vec<EngineCall>) -> Self {
        let shared = FakeEngineState { steps: Mutex::new(steps), ..FakeEngineState::default() };
        Self { shared: Arc::new(shared) }
    }

    pub(super) fn set_failure_mode(&self, mode: FailureMode) {
        *self.shared.mode.lock() = mode;
    }

    /// Blocks all syncs until `release` is called.
    pub(super) fn hold(&self) {
        *self.shared.held.lock() = true;
    }

    pub(super) fn release(&self) {
        *self.shared.held.lock() = false;
        self.shared.released.notify_all();
    }

    pub(super) fn steps(&self) -> Vec<EngineCall> {
        self.shared.steps.lock().clone()
    }

    pub(super) fn syncs(&self) -> usize {
        self.steps().iter().filter(|step| **step == EngineCall::Sync).count()
    }

    pub(super) fn open(&self) -> (LogStore, FatalErrorLatch) {
        self.open_with(&BlockingRunner::on_threads())
    }

    pub(super) fn open_with(&self, blocking: &BlockingRunner) -> (LogStore, FatalErrorLatch) {
        self.try_open(blocking).unwrap()
    }

    pub(super) fn try_open(
        &self,
        blocking: &BlockingRunner,
    ) -> Result<(LogStore, FatalErrorLatch), EngineError> {
        let latch = FatalErrorLatch::new();
        let identity = StoreOwner { cluster_id: [7; 32], replica: 1 };
        Ok((LogStore::open(self, Path::new("unused"), identity, latch.clone(), blocking)?, latch))
    }
}

/// Returns the contents of a disk after these steps.
pub(super) fn content(steps: &[EngineCall]) -> StoreContents {
    let mut records: BTreeMap<u64, Record> = BTreeMap::new();
    let mut marks: BTreeMap<Mark, Vec<u8>> = BTreeMap::new();
    for step in steps {
        let EngineCall::Write(changes) = step else { continue };
        for change in changes {
            match change.clone() {
                Change::Put(record) => drop(records.insert(record.index, record)),
                Change::Delete { index, bytes } => {
                    if let Some(record) = records.remove(&index) {
                        assert_eq!(record.bytes.len(), bytes, "a deletion must state the entry's length");
                    }
                }
                Change::Mark(mark, value) => drop(marks.insert(mark, value)),
            }
        }
    }
    StoreContents {
        store_id: [1; 16],
        records: records.into_values().collect(),
        marks: marks.into_iter().collect(),
    }
}

impl OpenEngine for FakeEngine {
    fn open(&self, _: &Path, _: StoreOwner) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        Ok((Box::new(self.clone()), content(&self.steps())))
    }
}

impl Engine for FakeEngine {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mode = *self.shared.mode.lock();
        assert!(mode != FailureMode::Panics, "simulated engine panic");
        self.shared.steps.lock().push(EngineCall::Write(changes.to_vec()));
        match mode {
            FailureMode::FailsToWrite => Err(failure("writing")),
            _ => Ok(()),
        }
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        let mut held = self.shared.held.lock();
        while *held {
            self.shared.released.wait(&mut held);
        }
        match *self.shared.mode.lock() {
            FailureMode::FailsToSync => Err(failure("syncing")),
            _ => {
                self.shared.steps.lock().push(EngineCall::Sync);
                Ok(())
            }
        }
    }
}

fn failure(doing: &'static str) -> EngineError {
    EngineError::Io { doing, reason: "no space left on device".into() }
}

pub(super) fn blank(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Blank }
}

pub(super) type PendingAppend = oneshot::Receiver<io::Result<()>>;

pub(super) async fn append(
    log: &mut LogStore,
    term: u64,
    indices: impl IntoIterator<Item = u64>,
) -> PendingAppend {
    let entries: Vec<Entry> = indices.into_iter().map(|index| blank(term, index)).collect();
    append_entries(log, entries).await
}

pub(super) async fn append_entries(log: &mut LogStore, entries: Vec<Entry>) -> PendingAppend {
    // openraft's callback needs its own sender type, so a task forwards the result.
    let (sender, receiver) = oneshot::channel();
    let (signal, signalled) = TypeConfig::oneshot::<io::Result<()>>();
    log.append(entries, IOFlushed::<TypeConfig>::signal(signal)).await.unwrap();
    tokio::spawn(async move {
        let result =
            signalled.await.unwrap_or_else(|_| Err(io::Error::other("the append callback was dropped")));
        let _ = sender.send(result);
    });
    receiver
}
