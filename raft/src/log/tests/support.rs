use crate::blocking::BlockingRunner;
use crate::latch::FatalErrorLatch;
use crate::log::LogStore;
use crate::raft_types::{Entry, TypeConfig, log_id};
use crate::store::{EngineError, StoreContents, StoreOwner};
use crate::testing::{EngineCall, MemoryEngine};
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::type_config::TypeConfigExt as _;
use std::io;
use std::path::Path;
use tokio::sync::oneshot;

impl MemoryEngine {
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
    MemoryEngine::with_steps(steps.to_vec()).contents()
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
