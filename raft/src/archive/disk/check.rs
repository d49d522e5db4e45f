//! The background integrity check, which detects damage before a lookup wrongly reports a record as not found.
//!
//! A record's checksum reveals damage when the record is read, but a lost index entry only makes a lookup return "not
//! found". redb verifies its own page checksums only during a repair, which reads the whole file and blocks all other
//! use. This check therefore looks up every record through each of its indexes. It runs at a throttled pace, after
//! startup and then once a day. Its first round also fills the catalog.

use super::error::StoreError;
use super::writer::SharedArchiveState;
use crate::archive::ArchiveUnreadable;
use crate::archive::catalog::CatalogEntry;
use parking_lot::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The number of records checked in one batch.
const RECORDS: usize = 256;

/// The pause after each batch, as a multiple of the batch's duration. Leaves disk and CPU time for other work.
const PAUSE_FACTOR: u32 = 4;

/// The time between the end of one full check and the start of the next.
const ROUND_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

impl SharedArchiveState {
    /// Repeats the check until the archive is closed. Any damage stops the replica.
    pub(super) fn check_forever(&self) {
        self.or_fail("the archive's integrity check panicked", || self.check_round_by_round());
    }

    fn check_round_by_round(&self) {
        loop {
            let started = Instant::now();
            match self.check_all() {
                Ok(Some(records)) => {
                    self.checked.store(true, Ordering::Release);
                    tracing::info!(records, took = %format!("{}ms", started.elapsed().as_millis()), "checked the archive");
                }
                // The archive was closed, or the error has already been reported.
                Ok(None) | Err(_) => return,
            }
            if !self.rest(ROUND_EVERY) {
                return;
            }
        }
    }

    /// Checks all records and returns their number, or `None` if the archive is closing.
    fn check_all(&self) -> Result<Option<u64>, ArchiveUnreadable> {
        // Records written during this check are covered by the next one.
        let (end, _) = self.with_store(|store| store.read()?.end_before(u64::MAX))?;
        let (mut next, mut records) = (Some(0), 0_u64);
        while let Some(from) = next {
            let started = Instant::now();
            let seen = self.with_store(|store| store.read()?.check(from..end, RECORDS))?;
            if !self.checked.load(Ordering::Acquire) {
                let mut queue = self.queue.lock();
                seen.entries.iter().for_each(|entry| queue.catalog.insert(entry));
            }
            (next, records) = (seen.next, records.saturating_add(seen.records));
            if !self.rest(started.elapsed().saturating_mul(PAUSE_FACTOR)) {
                return Ok(None);
            }
        }
        Ok(Some(records))
    }

    /// Pauses for `time`. Returns false if the archive is closing or has failed.
    fn rest(&self, time: Duration) -> bool {
        let until = Instant::now().checked_add(time);
        let mut queue = self.queue.lock();
        let ends = |queue: &MutexGuard<'_, super::queue::WriteQueue>| queue.closing || queue.failed.is_some();
        while let Some(until) = until.filter(|until| Instant::now() < *until && !ends(&queue)) {
            self.done.wait_until(&mut queue, until);
        }
        !ends(&queue)
    }
}

pub(super) struct IntegrityCheckProgress {
    pub(super) records: u64,
    pub(super) entries: Vec<CatalogEntry>,
    /// The record number at which to continue, if there may be more records.
    pub(super) next: Option<u64>,
}

/// Returns the error for a record that cannot be found through one of its indexes.
pub(super) fn lost(number: u64, by: &str) -> StoreError {
    StoreError::Damaged(format!("record {number} cannot be looked up by {by}"))
}
