use super::memory::RemovedEntry;
use crate::blocking::{BlockingRunner, BlockingWork};
use crate::codec::marks;
use crate::damage::CHECK_DISK;
use crate::disk_waits::DiskWait;
use crate::fault;
use crate::latch::FatalErrorLatch;
use crate::mutant::{Mutant, planted};
use crate::raft_types::{LogId, TypeConfig};
use crate::store::{Change, Engine, EngineError, Mark, OVERWRITE_CHECK, Record};
use crate::types::LogIndex;
use futures::FutureExt as _;
use openraft::storage::IOFlushed;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of entries in a batch. Larger batches only add latency.
const BATCH_ENTRIES_MAX: usize = 256;
/// Maximum size of a batch, in bytes. Larger batches only add latency.
const BATCH_BYTES_MAX: usize = 384 << 10;
/// Maximum number of purged entries in one deletion batch.
const DELETES_PER_BATCH: usize = 64;
/// Maximum size of the purged entries in one deletion batch, in bytes. Small enough that a vote written next still fits
/// within the engine's limit on unsynced bytes.
const DELETED_BYTES_PER_BATCH: usize = 28 << 10;
/// Number of purged entries awaiting deletion above which the writer deletes faster; see [`PIECES_PER_BATCH`].
const GARBAGE_MAX: usize = 8_192;
/// Number of deletion batches that follow each write batch while more than [`GARBAGE_MAX`] purged entries await
/// deletion. Normally only one follows.
///
/// These batches delete more entries than one write batch can add. Appends wait for them, because the backlog would
/// otherwise grow without limit under load. Votes are rare and do not wait; see [`PendingMetadataWrites`].
const PIECES_PER_BATCH: usize = 16;

/// Counts the queued metadata writes (such as votes) that a caller is waiting for. The writer pauses deletions while
/// the count is not zero, so such a write waits for at most one deletion batch.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingMetadataWrites(Arc<AtomicUsize>);

/// A guard that counts one queued metadata write (such as a vote) until it is dropped.
#[derive(Debug)]
pub(super) struct PendingWriteGuard(PendingMetadataWrites);

impl PendingMetadataWrites {
    pub(super) fn begin(&self) -> PendingWriteGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        PendingWriteGuard(self.clone())
    }

    fn waits(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for PendingWriteGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A job, and the commit position if it has changed since the previous job.
pub(super) struct QueuedJob {
    /// Must not be written before the jobs that were queued earlier: the disk might still hold replaced entries at those
    /// indexes, which would then appear committed.
    pub(super) committed: Option<LogId>,
    pub(super) job: WriterJob,
}

/// A request to the writer thread. Jobs run in queue order.
pub(super) enum WriterJob {
    Append {
        records: Vec<Record>,
        done: IOFlushed<TypeConfig>,
        unsynced: DiskWait,
    },
    Mark {
        mark: Mark,
        bytes: Vec<u8>,
        done: oneshot::Sender<io::Result<()>>,
        /// A guard that keeps the writer from deleting purged entries until it dequeues this job.
        urgent: PendingWriteGuard,
    },
    Truncate(Vec<RemovedEntry>),
    Purge {
        upto: LogId,
        removed: Vec<RemovedEntry>,
    },
    WriteAhead,
    Stop {
        done: oneshot::Sender<()>,
    },
}

/// The Raft log writer, which owns the storage engine; see the parent module. It runs on its own thread, where the
/// engine may block. In a simulation (inline mode), it is a task that waits only for jobs and for the simulated sync
/// time.
pub(super) struct LogWriter {
    engine: Option<Box<dyn Engine>>,
    jobs: mpsc::Receiver<QueuedJob>,
    urgent: PendingMetadataWrites,
    /// The commit position that has not been written yet; see [`QueuedJob::committed`].
    committed: Option<LogId>,
    latch: FatalErrorLatch,
    blocking: BlockingRunner,
    /// The log directory, for error messages.
    dir: PathBuf,
    batch: WriteBatch,
    /// Truncated entries that are still on disk, in descending order. They are deleted only together with their
    /// replacement. A truncation for a snapshot may include acknowledged entries, and this is their only local copy
    /// until the snapshot is durable.
    cut: VecDeque<RemovedEntry>,
    /// Purged entries that are still on disk. They are ignored on load, so deleting them is not urgent.
    garbage: VecDeque<RemovedEntry>,
}

#[derive(Default)]
struct WriteBatch {
    changes: Vec<Change>,
    bytes: usize,
    waiting: Vec<SyncWaiter>,
}

/// A caller to notify when the batch is durable.
enum SyncWaiter {
    Append(IOFlushed<TypeConfig>, DiskWait),
    Mark(oneshot::Sender<io::Result<()>>),
}

impl SyncWaiter {
    fn notify(self, result: io::Result<()>) {
        match self {
            Self::Append(callback, unsynced) => {
                // Drop it first, so that the response does not wait for a stall that has ended.
                drop(unsynced);
                callback.io_completed(result);
            }
            // Ignore a send error: the caller stops waiting when the replica shuts down.
            Self::Mark(sender) => drop(sender.send(result)),
        }
    }
}

impl WriteBatch {
    fn has_room(&self) -> bool {
        self.changes.len() < BATCH_ENTRIES_MAX && self.bytes < BATCH_BYTES_MAX
    }
}

impl LogWriter {
    pub(super) fn new(
        engine: Box<dyn Engine>,
        jobs: mpsc::Receiver<QueuedJob>,
        urgent: PendingMetadataWrites,
        garbage: Vec<RemovedEntry>,
        latch: FatalErrorLatch,
        dir: PathBuf,
        blocking: BlockingRunner,
    ) -> Self {
        let (engine, batch, garbage) = (Some(engine), WriteBatch::default(), garbage.into());
        let cut = VecDeque::new();
        Self { engine, jobs, urgent, committed: None, latch, blocking, dir, batch, cut, garbage }
    }

    /// Processes jobs until a stop job arrives, all senders are dropped or an error occurs. Then fails all further
    /// jobs.
    pub(super) async fn run(mut self) {
        let ended = AssertUnwindSafe(self.work()).catch_unwind().await;
        let reason = match ended {
            Ok(Ok(stopped)) => {
                // Close the database before replying, so that the caller can reopen it immediately.
                self.engine = None;
                if let Some(done) = stopped {
                    let _ = done.send(());
                }
                "the Raft log is closed".to_owned()
            }
            Ok(Err(error)) => {
                if matches!(error, EngineError::Io { doing: OVERWRITE_CHECK, .. }) {
                    self.latch.lose("log");
                }
                self.fail(&error.to_string())
            }
            Err(_) => self.fail("the storage engine panicked"),
        };
        for waiting in std::mem::take(&mut self.batch.waiting) {
            waiting.notify(Err(io::Error::other(reason.clone())));
        }
        while let Some(QueuedJob { job, .. }) = self.jobs.recv().await {
            match job {
                WriterJob::Append { done, .. } => done.io_completed(Err(io::Error::other(reason.clone()))),
                WriterJob::Mark { done, .. } => drop(done.send(Err(io::Error::other(reason.clone())))),
                WriterJob::Stop { done } => drop(done.send(())),
                WriterJob::Truncate(_) | WriterJob::Purge { .. } | WriterJob::WriteAhead => {}
            }
        }
    }

    fn fail(&mut self, reason: &str) -> String {
        let reason =
            format!("failed to write the Raft log in {}: {reason}: {CHECK_DISK}", self.dir.display());
        self.latch.trip(reason.clone());
        // Closing the engine may panic too. Ignore that and report the original error.
        let engine = self.engine.take();
        let _ = catch_unwind(AssertUnwindSafe(|| drop(engine)));
        reason
    }

    async fn work(&mut self) -> Result<Option<oneshot::Sender<()>>, EngineError> {
        loop {
            let job = if self.garbage.is_empty() {
                self.jobs.recv().await
            } else {
                match self.jobs.try_recv() {
                    Ok(job) => Some(job),
                    Err(mpsc::error::TryRecvError::Empty) => {
                        self.collect_garbage()?;
                        continue;
                    }
                    Err(mpsc::error::TryRecvError::Disconnected) => None,
                }
            };
            let Some(job) = job else {
                self.commit().await?;
                return Ok(None);
            };
            let mut stopped = self.take(job).await?;
            while stopped.is_none() && self.batch.has_room() {
                let Ok(job) = self.jobs.try_recv() else { break };
                stopped = self.take(job).await?;
            }
            // Do not sync just for the commit position. It is written with the next entries or at shutdown.
            if stopped.is_some() || !self.batch.changes.is_empty() {
                self.commit().await?;
            }
            if stopped.is_some() {
                return Ok(stopped);
            }
            let pieces = if self.garbage.len() > GARBAGE_MAX { PIECES_PER_BATCH } else { 1 };
            for _ in 0..pieces {
                if self.urgent.waits() {
                    break;
                }
                self.collect_garbage()?;
            }
        }
    }

    async fn take(&mut self, queued: QueuedJob) -> Result<Option<oneshot::Sender<()>>, EngineError> {
        self.committed = queued.committed.or(self.committed);
        match queued.job {
            WriterJob::Append { records, done, unsynced } => {
                self.delete_cut(0).await?;
                for record in records {
                    if !self.batch.has_room() {
                        self.commit().await?;
                    }
                    self.batch.bytes = self.batch.bytes.saturating_add(record.bytes.len());
                    self.batch.changes.push(Change::Put(record));
                }
                self.batch.waiting.push(SyncWaiter::Append(done, unsynced));
            }
            WriterJob::Mark { mark: Mark::Vote, done, .. } if planted(Mutant::VoteNotPersisted) => {
                SyncWaiter::Mark(done).notify(Ok(()));
            }
            WriterJob::Mark { mark, bytes, done, urgent } => {
                drop(urgent);
                self.batch.changes.push(Change::Mark(mark, bytes));
                self.batch.waiting.push(SyncWaiter::Mark(done));
            }
            WriterJob::Truncate(_) if planted(Mutant::TruncateNotPersisted) => {}
            WriterJob::Truncate(removed) => {
                self.cut.extend(removed);
                if planted(Mutant::CutAtOnce) {
                    self.delete_cut(0).await?;
                }
            }
            WriterJob::Purge { upto, removed } => {
                let replaces = self.cut.back().is_some_and(|(first, _)| *first <= upto.index);
                if replaces {
                    // Delete the truncated entries after `upto` first, or they would appear to continue the log.
                    self.delete_cut(upto.index.saturating_add(1)).await?;
                }
                // Write the last purged log id first. The purged entries are then ignored even if a crash interrupts
                // their deletion.
                self.batch.changes.push(Change::Mark(Mark::Purged, marks::encode_log_id(Some(upto))));
                self.garbage.extend(removed);
                if replaces {
                    self.garbage.extend(std::mem::take(&mut self.cut).into_iter().rev());
                }
                if planted(Mutant::PurgeTooFar) {
                    self.garbage.push_back((upto.index.saturating_add(1), 0));
                }
            }
            WriterJob::WriteAhead => self.engine.as_mut().map_or(Ok(()), |engine| engine.write_ahead())?,
            WriterJob::Stop { done } => return Ok(Some(done)),
        }
        Ok(None)
    }

    /// Adds the deletion of all truncated entries from index `first` onwards to the batch.
    async fn delete_cut(&mut self, first: LogIndex) -> Result<(), EngineError> {
        while let Some((index, bytes)) = self.cut.pop_front_if(|(index, _)| *index >= first) {
            self.batch.changes.push(Change::Delete { index, bytes });
            if !self.batch.has_room() {
                self.commit().await?;
            }
        }
        Ok(())
    }

    /// Makes the batch durable, then notifies the waiting callers in order.
    async fn commit(&mut self) -> Result<(), EngineError> {
        // Do not write the commit position while the disk may still hold a truncated entry at that index.
        if self.cut.is_empty()
            && let Some(committed) = self.committed.take()
        {
            let mark = Change::Mark(Mark::Committed, marks::encode_log_id(Some(committed)));
            self.batch.changes.push(mark);
        }
        let Some(engine) = self.engine.as_mut().filter(|_| !self.batch.changes.is_empty()) else {
            return Ok(());
        };
        fault::point("log.write");
        // Time the write too, because the engine syncs parts of a long batch while writing it.
        let writing = Instant::now();
        engine.write(&self.batch.changes)?;
        let written = writing.elapsed();
        fault::point("log.written");
        if planted(Mutant::AckBeforeSync) {
            std::mem::take(&mut self.batch.waiting).into_iter().for_each(|waiting| waiting.notify(Ok(())));
        }
        self.blocking.pass(BlockingWork::LogSync).await;
        let started = Instant::now();
        engine.sync()?;
        if self.latch.check_log_file() {
            return Err(EngineError::Damaged("its file was deleted or replaced".into()));
        }
        fault::point("log.synced");
        let took = written.saturating_add(started.elapsed());
        metrics::histogram!("mux_log_fsync_duration_seconds").record(took.as_secs_f64());
        let entries = self.batch.changes.iter().filter(|change| matches!(change, Change::Put(_))).count();
        metrics::counter!("mux_log_entries_written_total").increment(u64::try_from(entries).unwrap_or(0));
        let batch = std::mem::take(&mut self.batch);
        for waiting in batch.waiting {
            waiting.notify(Ok(()));
        }
        fault::point("log.told");
        Ok(())
    }

    /// Deletes some purged entries. The next sync makes the deletion durable; if a crash loses it, it is repeated.
    fn collect_garbage(&mut self) -> Result<(), EngineError> {
        let Some(engine) = self.engine.as_mut().filter(|_| !self.garbage.is_empty()) else {
            return Ok(());
        };
        let (mut changes, mut room) = (Vec::new(), DELETED_BYTES_PER_BATCH);
        while changes.len() < DELETES_PER_BATCH
            && let Some((index, bytes)) =
                self.garbage.pop_front_if(|(_, bytes)| changes.is_empty() || *bytes <= room)
        {
            room = room.saturating_sub(bytes);
            changes.push(Change::Delete { index, bytes });
        }
        fault::point("log.garbage");
        engine.write(&changes)
    }
}
