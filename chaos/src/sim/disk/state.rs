use super::archive::{ArchiveDisk, ArchiveOpener};
use super::log::{LogDisk, LogEvent, UnsyncedWrites};
use crate::sim::host::CrashKind;
use crate::sim::random;
use mux_raft::archive::OpenArchive;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::store::OpenEngine;
use mux_raft::types::StoreId;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// A host's disk, which outlives the processes that write to it. Clones share the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

#[derive(Debug)]
pub(super) struct DiskState {
    pub(super) rng: StdRng,
    pub(super) log: LogDisk,
    pub(super) archive: ArchiveDisk,
    pub(super) health: DiskHealth,
    /// The generation number of the process that may use the disk. Earlier processes have exited.
    pub(super) incarnation: u64,
    /// The duration of the sync in progress.
    pub(super) sync_takes: Duration,
    latency: DiskLatency,
    tears: bool,
}

/// The contents of a disk at one moment.
#[derive(Debug)]
pub struct DiskImage(LogDisk, ArchiveDisk);

/// The health of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskHealth {
    /// The disk works normally.
    Works,
    /// Writes fail with ENOSPC. Existing data is safe.
    Full,
    /// Every operation fails with EIO, and its effect is unknown.
    Fails,
}

impl DiskHealth {
    /// All health states.
    pub const ALL: [Self; 3] = [Self::Works, Self::Full, Self::Fails];

    /// Returns the operating system's error text for a write, if writes fail.
    #[must_use]
    pub const fn error(self) -> Option<&'static str> {
        match self {
            Self::Works => None,
            Self::Full => Some("no space left on device"),
            Self::Fails => Some("input/output error"),
        }
    }
}

/// The latency of a disk, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskLatency {
    /// The latency of a Raft log sync.
    pub sync_ms: RangeInclusive<u64>,
    /// The latency of all other operations.
    pub other_ms: RangeInclusive<u64>,
}

impl Default for DiskLatency {
    fn default() -> Self {
        Self { sync_ms: 1..=3, other_ms: 0..=2 }
    }
}

impl SimDisk {
    /// Returns the index of the last Raft log entry, synced or not, or 0 if there is none.
    #[must_use]
    pub fn last_log_index(&self) -> u64 {
        self.state().log.last_index()
    }

    /// Creates an empty disk. With `tears`, a power cut may leave part of a batch.
    #[must_use]
    pub fn new(rng: StdRng, latency: DiskLatency, tears: bool) -> Self {
        let state = DiskState {
            rng,
            log: LogDisk::default(),
            archive: ArchiveDisk::default(),
            health: DiskHealth::Works,
            incarnation: 0,
            sync_takes: Duration::ZERO,
            latency,
            tears,
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the opener for the Raft log on this disk.
    #[must_use]
    pub fn engine(&self) -> Arc<dyn OpenEngine> {
        Arc::new(self.clone())
    }

    /// Returns the opener for the archive on this disk.
    #[must_use]
    pub fn archive(&self) -> Arc<dyn OpenArchive> {
        Arc::new(ArchiveOpener(self.clone()))
    }

    /// Returns an executor for blocking work that adds this disk's latency.
    #[must_use]
    pub fn blocking(&self) -> BlockingRunner {
        let disk = self.clone();
        BlockingRunner::inline(move |work| disk.duration_of(work))
    }

    fn duration_of(&self, work: BlockingWork) -> Duration {
        let mut state = self.state();
        let state = &mut *state;
        let range =
            if work == BlockingWork::LogSync { &state.latency.sync_ms } else { &state.latency.other_ms };
        let time = random::time_in(&mut state.rng, range);
        if work == BlockingWork::LogSync {
            state.sync_takes = time;
        }
        time
    }

    /// Sets the disk's health.
    pub fn set_health(&self, health: DiskHealth) {
        self.state().health = health;
    }

    /// Sets the disk's latency.
    pub fn set_latency(&self, latency: DiskLatency) {
        self.state().latency = latency;
    }

    /// Returns whether the disk works and has its usual latency.
    #[must_use]
    pub fn is_well(&self, usual: &DiskLatency) -> bool {
        let state = self.state();
        state.health == DiskHealth::Works && state.latency == *usual
    }

    /// Applies the effects of a process exit. Any remaining task of that process can no longer write.
    pub fn process_ended(&self, how: CrashKind) -> UnsyncedWrites {
        let mut state = self.state();
        let state = &mut *state;
        state.incarnation += 1;
        state.archive.process_ended(&mut state.rng);
        match how {
            CrashKind::Killed => UnsyncedWrites::default(),
            CrashKind::PowerCut => state.log.power_cut(state.tears, &mut state.rng),
        }
    }

    /// Erases the disk, which must not be in use. Returns the store's ID if a process had opened it.
    pub fn wipe(&self) -> Option<StoreId> {
        let mut state = self.state();
        state.archive = ArchiveDisk::default();
        state.log.wipe()
    }

    /// Returns a copy of the contents.
    #[must_use]
    pub fn image(&self) -> DiskImage {
        let state = self.state();
        DiskImage(state.log.clone(), state.archive.clone())
    }

    /// Replaces the contents. The disk must not be in use.
    pub fn put_back(&self, DiskImage(log, archive): DiskImage) {
        let mut state = self.state();
        (state.log, state.archive) = (log, archive);
    }

    /// Returns the events in the durable part of the Raft log since the previous call.
    #[must_use]
    pub fn take_events(&self) -> Vec<LogEvent> {
        self.state().log.take_events()
    }

    /// Returns whether the Raft log has unsynced writes.
    #[must_use]
    pub fn is_unsynced(&self) -> bool {
        self.state().log.is_unsynced()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }
}

impl DiskState {
    /// Returns the reason why this process cannot write, if any.
    pub(super) fn failure(&self, incarnation: u64) -> Option<String> {
        if incarnation != self.incarnation {
            return Some("the process has exited".into());
        }
        self.health.error().map(str::to_owned)
    }
}
