//! A simulated disk, which needs no threads, files or wall clock.

use super::disk::Disk;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A journal's directory in memory. Clones refer to the same files, so it outlives a proxy.
#[derive(Clone, Debug, Default)]
pub struct MemoryJournalDisk(pub(super) Arc<Mutex<MemoryState>>);

#[derive(Debug, Default)]
pub(super) struct MemoryState {
    pub(super) files: BTreeMap<String, MemoryFile>,
    pub(super) now_ms: u64,
    /// The time that a sync takes in addition to the usual millisecond.
    pub(super) stall: Duration,
    is_failing: bool,
    /// Whether a file cannot be replaced, although appends work.
    pub(super) refuses_replace: bool,
    /// The size of the volume, and what other files take of it.
    pub(super) volume_bytes: Option<(u64, u64)>,
    subdirectories: BTreeMap<&'static str, MemoryJournalDisk>,
}

#[derive(Debug, Default)]
pub(super) struct MemoryFile {
    pub(super) bytes: Vec<u8>,
    synced: usize,
}

impl MemoryJournalDisk {
    /// Tears off the second half of each file's unsynced data. Stop the proxy first.
    pub fn power_cut(&self) {
        let mut state = self.0.lock();
        state.subdirectories.values().for_each(Self::power_cut);
        for file in state.files.values_mut() {
            file.synced = file.synced.midpoint(file.bytes.len());
            file.bytes.truncate(file.synced);
        }
    }

    /// Makes each further sync take this much longer.
    pub fn set_sync_delay(&self, delay: Duration) {
        self.change_all(&|state| state.stall = delay);
    }

    /// Makes the disk behave as if it were full: files can only be read and removed.
    pub fn set_failing(&self, is_failing: bool) {
        self.change_all(&|state| state.is_failing = is_failing);
    }

    /// Makes the volume 1 MiB large, and lets other files take nine tenths of it.
    pub fn set_nearly_full(&self, is_nearly_full: bool) {
        self.change_all(&|state| {
            state.volume_bytes = is_nearly_full.then_some((1 << 20, 9 * (1 << 20) / 10))
        });
    }

    /// Advances the proxy's wall clock.
    pub fn advance(&self, time: Duration) {
        self.change_all(&|state| state.now_ms += time.as_millis() as u64);
    }

    fn change_all(&self, change: &dyn Fn(&mut MemoryState)) {
        let mut state = self.0.lock();
        change(&mut state);
        state.subdirectories.values().for_each(|disk| disk.change_all(change));
    }

    pub(crate) fn subdirectory(&self, name: &'static str) -> Self {
        self.0.lock().subdirectories.entry(name).or_default().clone()
    }

    fn write(&self, name: &str, sync: bool, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut state = self.0.lock();
        if state.is_failing {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = state.files.entry(name.to_owned()).or_default();
        change(&mut file.bytes);
        if sync {
            file.synced = file.bytes.len();
        }
        Ok(())
    }
}

impl Disk for MemoryJournalDisk {
    fn lock(&self) -> io::Result<()> {
        Ok(())
    }

    fn unlock(&self) {}

    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        Ok(self.0.lock().files.iter().map(|(name, file)| (name.clone(), file.bytes.len() as u64)).collect())
    }

    fn read(&self, name: &str) -> io::Result<Bytes> {
        Ok(self.0.lock().files.get(name).map(|file| file.bytes.clone()).unwrap_or_default().into())
    }

    fn append(&self, name: &str, offset: u64, bytes: &[u8], sync: bool) -> io::Result<()> {
        if self.0.lock().files.get(name).is_none_or(|file| file.bytes.len() as u64 != offset) {
            return Err(io::Error::other("the file was changed or removed"));
        }
        self.write(name, sync, |file| file.extend_from_slice(bytes))
    }

    fn truncate(&self, name: &str, length: u64) -> io::Result<()> {
        self.write(name, true, |file| file.truncate(length as usize))
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if self.0.lock().refuses_replace {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.write(name, true, |file| *file = bytes.to_vec())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().files.remove(name);
        Ok(())
    }

    fn volatile_reason(&self) -> Option<String> {
        None
    }

    fn free_and_total_bytes(&self) -> Option<(u64, u64)> {
        let state = self.0.lock();
        let used: u64 = state.files.values().map(|file| file.bytes.len() as u64).sum();
        state.volume_bytes.map(|(total, others)| (total.saturating_sub(others).saturating_sub(used), total))
    }

    fn now_ms(&self) -> u64 {
        self.0.lock().now_ms
    }

    fn simulated_sync(&self) -> Option<Duration> {
        Some(Duration::from_millis(1) + self.0.lock().stall)
    }
}
