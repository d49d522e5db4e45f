//! The real storage engine with fault injection.

use mux_raft::store::{Change, Engine, EngineError, OpenEngine, SledEngine, StoreContents, StoreOwner};
use parking_lot::{Condvar, Mutex};
use std::path::Path;
use std::sync::Arc;

/// Opens stores whose syncs can be blocked or made to fail. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct FaultInjector {
    state: Arc<(Mutex<FaultState>, Condvar)>,
}

#[derive(Default)]
struct FaultState {
    held: bool,
    waiting: bool,
    failing: bool,
    puts: usize,
    syncs: usize,
}

impl FaultInjector {
    /// Blocks all syncs until `release` is called.
    pub(crate) fn hold(&self) {
        self.state.0.lock().held = true;
    }

    /// Returns whether a sync is currently blocked.
    pub(crate) fn holds(&self) -> bool {
        self.state.0.lock().waiting
    }

    pub(crate) fn release(&self) {
        self.state.0.lock().held = false;
        self.state.1.notify_all();
    }

    /// Makes all further syncs fail.
    pub(crate) fn fail(&self) {
        self.state.0.lock().failing = true;
    }

    /// Returns the number of entries written and the number of syncs so far.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state.0.lock();
        (state.puts, state.syncs)
    }
}

impl OpenEngine for FaultInjector {
    fn open(
        &self,
        dir: &Path,
        identity: StoreOwner,
    ) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        let (inner, loaded) = SledEngine::opener().open(dir, identity)?;
        Ok((Box::new(FaultyEngine { inner, faults: self.clone() }), loaded))
    }
}

struct FaultyEngine {
    inner: Box<dyn Engine>,
    faults: FaultInjector,
}

impl Engine for FaultyEngine {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        self.faults.state.0.lock().puts +=
            changes.iter().filter(|change| matches!(change, Change::Put(_))).count();
        self.inner.write(changes)
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        {
            let mut state = self.faults.state.0.lock();
            while state.held {
                state.waiting = true;
                self.faults.state.1.wait(&mut state);
            }
            state.waiting = false;
            state.syncs += 1;
            if state.failing {
                let reason = "Input/output error (os error 5)".into();
                return Err(EngineError::Io { doing: "syncing the log", reason });
            }
        }
        self.inner.sync()
    }

    fn write_ahead(&mut self) -> Result<(), EngineError> {
        self.inner.write_ahead()
    }
}
