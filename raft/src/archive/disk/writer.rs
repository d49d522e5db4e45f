use super::backend::{read_header, record_damage};
use super::error::{StoreError, uncertain};
use super::filter::PaymentHashFilters;
use super::queue::WriteQueue;
use super::store::{ArchiveDatabase, StoreChanges};
use crate::damage::FilePanicContext;
use crate::fault;
use crate::latch::FatalErrorLatch;
use crate::machine::model::archive::ArchiveUnreadable;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

/// How long queued records wait so that more can be written in the same batch.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// The maximum time between syncs of written data. Regular syncs keep shutdowns and snapshots fast.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which an idle writer checks that no other program has overwritten the file.
const HEADER_INTERVAL: Duration = Duration::from_secs(2);

/// How much the writer lowers its priority. A batch needs about 100 ms of CPU time, which would otherwise delay payments.
/// A higher value would delay them too, because the writer briefly holds the queue's lock.
#[cfg(target_os = "linux")]
const WRITER_NICE: i32 = 5;

/// The number of written records removed from the queue each time the lock is taken.
const WRITTEN_MAX: usize = 128;

/// The maximum number of records deleted in one transaction.
const DELETE_MAX: usize = 512;

/// The number of hashes read per transaction while the Bloom filters are loaded.
const FILTER_PAGE_MAX: usize = 8_192;

/// The state shared between the archive's callers and its background threads.
#[derive(Debug)]
pub(super) struct SharedArchiveState {
    /// The database, or `None` once it is closed.
    pub(super) store: RwLock<Option<ArchiveDatabase>>,
    pub(super) queue: Mutex<WriteQueue>,
    /// Wakes the writer thread when there is work.
    pub(super) work: Condvar,
    /// Wakes the callers that are waiting for queue space or for a sync.
    pub(super) done: Condvar,
    /// Whether all records that were in the file when it was opened have passed the integrity check.
    pub(super) checked: AtomicBool,
    latch: FatalErrorLatch,
    file: Arc<Path>,
}

/// The prefix of the replica's stop reason after an archive error.
const FAILED: &str = "the archive of finished invoices failed";

enum WriterTask {
    Write(super::queue::WriteBatch),
    Delete { before: u64 },
    Idle,
    Stop,
}

impl SharedArchiveState {
    pub(super) fn new(store: ArchiveDatabase, queue: WriteQueue, latch: FatalErrorLatch) -> Self {
        Self {
            file: Arc::clone(store.path()),
            store: RwLock::new(Some(store)),
            queue: Mutex::new(queue),
            work: Condvar::new(),
            done: Condvar::new(),
            checked: AtomicBool::new(false),
            latch,
        }
    }

    /// Runs `work` on the database. Any error stops the replica. Do not call this while holding the queue lock.
    pub(super) fn with_store<T>(
        &self,
        work: impl FnOnce(&ArchiveDatabase) -> Result<T, StoreError>,
    ) -> Result<T, ArchiveUnreadable> {
        self.try_with_store(work).map_err(|error| self.stop(&error))
    }

    /// Runs `work` on the database. The caller must pass any error to [`SharedArchiveState::stop`].
    pub(super) fn try_with_store<T>(
        &self,
        work: impl FnOnce(&ArchiveDatabase) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let store = self.store.read();
        let store = store.as_ref().ok_or(StoreError::Closed)?;
        // redb panics on some kinds of corruption.
        let _reading = FilePanicContext::begin(store.path());
        work(store)
    }

    /// Stops the replica and the archive after a storage error, and writes the damage marker if the file is corrupted.
    pub(super) fn stop(&self, error: &StoreError) -> ArchiveUnreadable {
        let unreadable = ArchiveUnreadable(error.to_string());
        if matches!(error, StoreError::Closed) {
            return unreadable;
        }
        self.latch.trip(format!("{FAILED}: {error}: {}", error.advice(&self.file)));
        self.fail(&unreadable);
        // Write the marker last, because the disk may be slow. `muxd` exits without waiting after a fatal error, so the
        // marker may never be written. The damage is then detected again after the next start.
        if error.is_damage()
            && let Some(dir) = self.file.parent()
            && let Err(failed) = record_damage(dir, &unreadable.0)
        {
            tracing::error!(%failed, "could not write the marker file that records the archive as damaged");
        }
        unreadable
    }

    /// Marks the archive as failed and wakes all waiting threads.
    fn fail(&self, error: &ArchiveUnreadable) {
        self.queue.lock().failed.get_or_insert_with(|| error.0.clone());
        self.work.notify_all();
        self.done.notify_all();
    }

    /// Runs the writer thread. A panic fails the archive, so that callers do not wait forever.
    pub(super) fn run_writer(&self) {
        // On Linux, the nice value belongs to the thread. A failure only costs latency.
        #[cfg(target_os = "linux")]
        if let Err(error) = rustix::process::nice(WRITER_NICE) {
            tracing::info!(%error, "cannot lower the archive writer's priority: allow the system call setpriority");
        }
        self.or_fail("the archive's writer panicked", || self.run());
    }

    /// Runs `work` and fails the archive if it panics, as redb may do on a damaged file. In `muxd`, the panic hook
    /// exits the process first.
    pub(super) fn or_fail(&self, reason: &str, work: impl FnOnce()) {
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).is_err() {
            self.latch.trip(format!("{reason}: {}", uncertain(&self.file)));
            self.fail(&ArchiveUnreadable(reason.into()));
        }
    }

    /// Loads the file's existing hashes into the Bloom filters, one page at a time. Until this finishes, every hash
    /// lookup reads the file.
    pub(super) fn load_filters(&self) {
        let (mut known, mut after) = (PaymentHashFilters::default(), None);
        loop {
            let page = self.with_store(|store| store.read()?.digests(after.as_ref(), FILTER_PAGE_MAX));
            // The archive was closed, or the error has already been reported.
            let Ok((digests, last)) = page else { return };
            digests.iter().for_each(|(digest, record)| known.insert(digest, *record));
            let mut queue = self.queue.lock();
            match last {
                _ if queue.closing => return,
                Some(key) => after = Some(key),
                None => return queue.filter.complete(known),
            }
        }
    }

    /// Writes queued records until the archive is closed or fails.
    fn run(&self) {
        let mut last_sync = Instant::now();
        // Only this thread changes the file, and only a sync changes its header.
        let mut header = read_header(&self.file);
        loop {
            let task = self.next(last_sync);
            let _wait = crate::disk_waits::ARCHIVE_WRITES.begin();
            if header.as_ref().is_some_and(|own| read_header(&self.file).is_some_and(|found| found != *own)) {
                self.latch.lose("the archive");
            }
            let result = match task {
                WriterTask::Stop => break,
                WriterTask::Idle => continue,
                WriterTask::Delete { before } => self.delete(before),
                WriterTask::Write(batch) => {
                    let durable = batch.durable.is_some();
                    let result = self.write(batch);
                    if durable {
                        (last_sync, header) = (Instant::now(), read_header(&self.file));
                    }
                    result
                }
            };
            if result.is_err() {
                break;
            }
            self.export();
            self.done.notify_all();
        }
        // Dropping the store closes the file.
        self.store.write().take();
        self.done.notify_all();
    }

    fn next(&self, last_sync: Instant) -> WriterTask {
        let mut queue = self.queue.lock();
        let mut gathering_since = None;
        loop {
            if queue.failed.is_some() {
                return WriterTask::Stop;
            }
            if !queue.is_empty() && gathering_since.is_none() {
                gathering_since = Some(Instant::now());
            }
            let gathered = gathering_since.is_some_and(|since: Instant| since.elapsed() >= BATCH_DELAY);
            let sync = !queue.is_durable()
                && (queue.closing || queue.is_sync_wanted() || last_sync.elapsed() >= SYNC_INTERVAL);
            if sync || gathered || queue.has_batch() {
                return WriterTask::Write(queue.batch(sync));
            }
            if queue.closing {
                return WriterTask::Stop;
            }
            if let Some(before) = queue.to_delete() {
                return WriterTask::Delete { before };
            }
            let gather = gathering_since.map(|since| since + BATCH_DELAY);
            let sync = (!queue.is_durable()).then(|| last_sync + SYNC_INTERVAL);
            match gather.into_iter().chain(sync).min() {
                Some(deadline) => drop(self.work.wait_until(&mut queue, deadline)),
                None if self.work.wait_for(&mut queue, HEADER_INTERVAL).timed_out() => {
                    return WriterTask::Idle;
                }
                None => {}
            }
        }
    }

    fn write(&self, batch: super::queue::WriteBatch) -> Result<(), ArchiveUnreadable> {
        let started = Instant::now();
        let (records, base, durable) = (batch.records.clone(), batch.base, batch.durable.is_some());
        fault::point("archive.write");
        self.with_store(|store| store.write(&StoreChanges { records, base, durable }))?;
        fault::point("archive.written");
        // Hold the lock only briefly, because applying Raft log entries needs it too.
        for records in batch.records.chunks(WRITTEN_MAX) {
            let mut queue = self.queue.lock();
            queue.written(records);
            MutexGuard::unlock_fair(queue);
        }
        if let Some(changes) = batch.durable {
            self.queue.lock().synced(changes);
        }
        metrics::histogram!("mux_archive_write_duration_seconds").record(started.elapsed().as_secs_f64());
        Ok(())
    }

    fn delete(&self, before: u64) -> Result<(), ArchiveUnreadable> {
        fault::point("archive.delete");
        let (first, gone) = self.with_store(|store| store.delete(before, DELETE_MAX))?;
        self.queue.lock().forgotten(first.unwrap_or(before), &gone);
        Ok(())
    }

    #[allow(clippy::cast_precision_loss, reason = "gauges are floats")]
    pub(super) fn export(&self) {
        let bytes = self.store.read().as_ref().and_then(ArchiveDatabase::bytes);
        let queue = self.queue.lock();
        let records = queue.bounds.end().0.saturating_sub(queue.first);
        metrics::gauge!("mux_archive_records").set(records as f64);
        if let Some(bytes) = bytes {
            metrics::gauge!("mux_archive_bytes").set(bytes as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::process::Command;

    #[test]
    fn damage_stops_the_replica_even_while_writing_the_damage_marker_blocks() {
        let dir = tempfile::TempDir::new().unwrap();
        let (store, latch) = (ArchiveDatabase::open(dir.path(), &[7; 32]).unwrap(), FatalErrorLatch::new());
        let shared = SharedArchiveState::new(store, WriteQueue::default(), latch.clone());
        // A write to a FIFO blocks until a reader opens it.
        let note = dir.path().join("damaged");
        assert!(Command::new("mkfifo").arg(&note).status().unwrap().success());
        std::thread::scope(|scope| {
            let stopping = scope.spawn(|| shared.stop(&StoreError::Damaged("a record".into())));
            let deadline = Instant::now() + Duration::from_secs(20);
            while latch.reason().is_none() || shared.queue.lock().check().is_ok() {
                assert!(Instant::now() < deadline, "the replica was not stopped");
                std::thread::sleep(Duration::from_millis(1));
            }
            assert!(!stopping.is_finished(), "writing the damage marker must still be blocked");
            let reader = File::options().read(true).write(true).open(&note).unwrap();
            assert_eq!(stopping.join().unwrap().0, "a record");
            drop(reader);
        });
    }
}
