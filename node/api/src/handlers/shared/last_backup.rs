//! The time of the latest verified backup. Each replica keeps it in its data directory, and tells the others.
//!
//! It is not in the Raft log, because a backup must also count without a quorum and at every feature level.

use super::context::Context;
use mux_raft::machine::cluster::clock::SMALL_ERROR_MS;
use muxd_replica::link::{JournalView, Links};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "last-backup";

#[derive(Debug)]
pub(crate) struct BackupRecord {
    file: PathBuf,
    /// The time at which the record was started.
    pub(crate) since_ms: u64,
    /// 0 if no backup is recorded.
    backup_ms: Mutex<u64>,
}

impl BackupRecord {
    /// Starts a new record if the file is missing or damaged.
    fn open(dir: &Path, now_ms: u64) -> Self {
        let file = dir.join(FILE_NAME);
        let stored: Option<(u64, u64)> =
            fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let (since_ms, backup_ms) = stored.unwrap_or((now_ms, 0));
        let record = Self { file, since_ms, backup_ms: Mutex::new(backup_ms) };
        if stored.is_none() {
            record.save(0);
        }
        record
    }

    /// Keeps the later time, unless it is after `latest_ms`. Writes a few bytes once per backup.
    fn raise(&self, time_ms: u64, latest_ms: u64) {
        let mut backup_ms = self.backup_ms.lock();
        if time_ms <= latest_ms && (time_ms > *backup_ms || *backup_ms > latest_ms) {
            *backup_ms = time_ms;
            self.save(time_ms);
        }
    }

    fn save(&self, backup_ms: u64) {
        let unfinished = self.file.with_extension("new");
        let replace = || -> io::Result<()> {
            fs::write(&unfinished, format!("[{},{backup_ms}]\n", self.since_ms))?;
            File::open(&unfinished)?.sync_all()?;
            fs::rename(&unfinished, &self.file)
        };
        if let Err(error) = replace() {
            tracing::warn!(file = %self.file.display(), %error, "cannot store the time of the last backup");
        }
    }
}

impl Context {
    /// Keeps the time of the last backup in this directory.
    pub fn keep_backup_time_in(&self, dir: &Path) {
        self.backup_record.get_or_init(|| BackupRecord::open(dir, self.wiring.clock.wall_ms()));
    }

    pub(crate) fn note_backup(&self, time_ms: u64) {
        if let Some(record) = self.backup_record.get() {
            record.raise(time_ms, self.latest_backup_ms());
        }
    }

    /// Returns the latest date that a backup can have. After a correction, a backup from before it can be dated in the
    /// future, and must not silence the alarm until then.
    fn latest_backup_ms(&self) -> u64 {
        let (date_ms, is_corrected) =
            self.read_cluster(|state| (state.date_ms(), !state.cluster.calendar().is_empty()));
        if is_corrected { date_ms.max(self.wiring.clock.wall_ms()) + SMALL_ERROR_MS } else { u64::MAX }
    }

    /// Returns the time of the latest backup that this replica or a journal knows of, or 0. Returns `None` if this
    /// replica keeps no record.
    pub(crate) fn last_backup_ms(&self) -> Option<u64> {
        self.last_backup_since(
            self.read_cluster(|state| state.restore.restored().map(|restored| restored.time_ms)),
        )
    }

    /// Returns whether somebody may have saved a backup. A restore is no proof, because it can start from a proxy's base.
    pub(crate) fn may_have_backup(&self) -> bool {
        self.last_backup_since(None) != Some(0)
    }

    fn last_backup_since(&self, restored_ms: Option<u64>) -> Option<u64> {
        let recorded_ms = *self.backup_record.get()?.backup_ms.lock();
        let views = self.running_links.get().map(Links::views).unwrap_or_default();
        let of_journals = views.iter().filter_map(|view| match &view.journal {
            JournalView::Present(status) => Some(status.backup_time_ms),
            _ => None,
        });
        let (calendar, latest_ms) = (self.calendar(), self.latest_backup_ms());
        let dates = of_journals.chain(restored_ms).map(|time_ms| calendar.date(time_ms)).chain([recorded_ms]);
        Some(dates.filter(|date_ms| *date_ms <= latest_ms).max().unwrap_or(0))
    }
}

/// Sets the metric for the time at which a backup was last streamed completely or confirmed. 0 means never.
pub(crate) fn record_backup_saved(at_ms: u64) {
    metrics::gauge!("mux_backup_last_timestamp_seconds").set((at_ms / 1_000) as f64);
}

/// Sets the metric for the time at which a client last confirmed that it stored a backup of this replica. 0 means
/// never.
pub(crate) fn record_backup_stored(at_ms: u64) {
    metrics::gauge!("mux_backup_stored_timestamp_seconds").set((at_ms / 1_000) as f64);
}
