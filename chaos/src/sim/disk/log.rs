use super::state::{DiskHealth, SimDisk};
use crate::sim::random;
use mux_raft::store::{Change, Engine, EngineError, OpenEngine, StoreContents, StoreOwner};
use mux_raft::testing::LogContents;
use mux_raft::types::StoreId;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::path::Path;
use std::time::Duration;

/// The on-disk content of a Raft log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogDisk {
    owner: Option<(StoreOwner, [u8; 16])>,
    synced: LogContents,
    /// The batches written since the last sync.
    unsynced: Vec<Vec<Change>>,
    /// The events since the last call to `take_events`.
    new_events: Vec<LogEvent>,
}

/// An event in the durable part of a Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEvent {
    /// These changes became durable, in this order.
    Synced(Vec<Change>),
    /// A sync completed after this duration.
    SyncTook(Duration),
    /// The disk was wiped.
    Wiped,
}

/// The effect of a power cut on unsynced writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnsyncedWrites {
    /// The number of unsynced batches.
    pub unsynced: usize,
    /// The number of unsynced batches that were lost completely or in part.
    pub lost: usize,
    /// Whether only part of a batch survived (a torn write).
    pub torn: bool,
}

impl LogDisk {
    /// Returns what a process reads when it opens the log: all writes, synced or not.
    fn open(&mut self, identity: StoreOwner, rng: &mut StdRng) -> Result<StoreContents, EngineError> {
        let (owner, store_id) = *self.owner.get_or_insert_with(|| (identity, rng.random()));
        if owner != identity {
            return Err(EngineError::Foreign(format!("the store belongs to replica {}", owner.replica)));
        }
        let mut content = self.synced.clone();
        self.unsynced.iter().flatten().for_each(|change| content.apply(change));
        Ok(content.into_store(store_id))
    }

    fn write(&mut self, changes: &[Change]) {
        self.unsynced.push(changes.to_vec());
    }

    fn sync(&mut self, took: Duration) {
        self.new_events.push(LogEvent::SyncTook(took));
        for batch in std::mem::take(&mut self.unsynced) {
            self.make_durable(batch);
        }
    }

    fn make_durable(&mut self, changes: Vec<Change>) {
        changes.iter().for_each(|change| self.synced.apply(change));
        self.new_events.push(LogEvent::Synced(changes));
    }

    /// Erases the log and returns the ID of the store that it held.
    pub(super) fn wipe(&mut self) -> Option<StoreId> {
        let mut new_events = std::mem::take(&mut self.new_events);
        new_events.push(LogEvent::Wiped);
        let was = std::mem::replace(self, Self { new_events, ..Self::default() });
        was.owner.map(|(_, store_id)| StoreId(store_id))
    }

    /// Returns the events since the previous call.
    pub(super) fn take_events(&mut self) -> Vec<LogEvent> {
        std::mem::take(&mut self.new_events)
    }

    /// Drops some unsynced batches, as the operating system may do after a failed sync.
    fn drop_some(&mut self, rng: &mut StdRng) {
        let kept = rng.random_range(0..=self.unsynced.len());
        self.unsynced.truncate(kept);
    }

    /// Simulates a power cut, which keeps a random prefix of the unsynced batches. With `tears`, part of the next batch
    /// may survive too.
    pub(super) fn power_cut(&mut self, tears: bool, rng: &mut StdRng) -> UnsyncedWrites {
        let unsynced = self.unsynced.len();
        if unsynced == 0 {
            return UnsyncedWrites::default();
        }
        let kept = rng.random_range(0..=unsynced);
        let mut batches = std::mem::take(&mut self.unsynced).into_iter();
        batches.by_ref().take(kept).for_each(|batch| self.make_durable(batch));
        let next = batches.next().filter(|batch| batch.len() > 1);
        let torn = next.filter(|_| tears && random::chance(rng, 0.5));
        let is_torn = torn.is_some();
        if let Some(mut batch) = torn {
            batch.truncate(rng.random_range(1..batch.len()));
            self.make_durable(batch);
        }
        UnsyncedWrites { unsynced, lost: unsynced - kept, torn: is_torn }
    }

    /// Returns the index of the last entry that a process could read after opening the log.
    pub(super) fn last_index(&self) -> u64 {
        let written = self.unsynced.iter().flatten().filter_map(|change| match change {
            Change::Put(record) => Some(record.index),
            Change::Delete { .. } | Change::Mark(..) => None,
        });
        written.chain(self.synced.last_index()).max().unwrap_or(0)
    }

    pub(super) fn is_unsynced(&self) -> bool {
        !self.unsynced.is_empty()
    }
}

/// One process's handle to the Raft log.
struct LogEngine {
    disk: SimDisk,
    incarnation: u64,
}

impl OpenEngine for SimDisk {
    fn open(&self, _: &Path, identity: StoreOwner) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        let mut state = self.state();
        if let Some(reason) = state.failure(state.incarnation) {
            return Err(EngineError::Io { doing: "opening", reason });
        }
        let state = &mut *state;
        let loaded = state.log.open(identity, &mut state.rng)?;
        Ok((Box::new(LogEngine { disk: self.clone(), incarnation: state.incarnation }), loaded))
    }
}

impl Engine for LogEngine {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mut state = self.disk.state();
        let state = &mut *state;
        let Some(reason) = state.failure(self.incarnation) else {
            state.log.write(changes);
            return Ok(());
        };
        // A write that fails with an I/O error may still reach the disk. A process that has exited writes nothing.
        if state.incarnation == self.incarnation
            && state.health == DiskHealth::Fails
            && state.rng.random_bool(0.5)
        {
            state.log.write(changes);
        }
        Err(EngineError::Io { doing: "writing", reason })
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        let mut state = self.disk.state();
        let state = &mut *state;
        let Some(reason) = state.failure(self.incarnation) else {
            state.log.sync(state.sync_takes);
            return Ok(());
        };
        if state.incarnation == self.incarnation {
            state.log.drop_some(&mut state.rng);
        }
        Err(EngineError::Io { doing: "syncing", reason })
    }
}
