use super::memory::InMemoryLog;
use super::writer::{LogWriter, PendingMetadataWrites, QueuedJob, WriterJob};
use crate::blocking::BlockingRunner;
use crate::codec::{entry, marks};
use crate::disk_waits::DiskWaits;
use crate::fault;
use crate::latch::FatalErrorLatch;
use crate::machine::LogPosition;
use crate::mutant::{Mutant, planted};
use crate::raft_types::{Entry, LogId, TypeConfig, Vote, log_field, position};
use crate::store::{EngineError, Mark, OpenEngine, Record, StoreOwner};
use crate::types::{LogIndex, StoreId};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Number of jobs that can be queued for the writer thread. A full queue applies backpressure to proposers.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum size of the entries sent to a follower in one message, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;
/// Interval at which a stalled disk is checked.
const STALL_POLL: Duration = Duration::from_millis(10);

/// The Raft log, implementing openraft's storage traits. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    memory: Arc<RwLock<InMemoryLog>>,
    jobs: mpsc::Sender<QueuedJob>,
    /// The commit position that the next job takes to the writer, which is not woken up just for it.
    unsent_commit: Arc<Mutex<Option<LogId>>>,
    urgent: PendingMetadataWrites,
    unsynced: DiskWaits,
    id: StoreId,
}

impl LogStore {
    /// Opens the store in `dir`, verifies its contents and starts the writer thread (a task in inline mode). Blocks.
    pub(crate) fn open(
        opener: &dyn OpenEngine,
        dir: &Path,
        identity: StoreOwner,
        latch: FatalErrorLatch,
        blocking: &BlockingRunner,
    ) -> Result<Self, EngineError> {
        let (mut engine, loaded) = opener.open(dir, identity)?;
        // A killed process may have left writes that it never synced. This process reads them like any other data and
        // may acknowledge them, so sync them now: a later power cut must not lose them.
        let is_new = loaded.records.is_empty() && loaded.marks.is_empty();
        if !is_new && !planted(Mutant::OpenUnsynced) {
            engine.sync()?;
        }
        let id = StoreId(loaded.store_id);
        let (memory, garbage) =
            InMemoryLog::load(loaded).map_err(|error| EngineError::Damaged(error.to_string()))?;
        tracing::info!(store = %id, last = log_field(memory.last()), purged = log_field(memory.purged), "opened the Raft log");
        let ((jobs, receiver), urgent) = (mpsc::channel(QUEUE_CAPACITY), PendingMetadataWrites::default());
        let writer =
            LogWriter::new(engine, receiver, urgent.clone(), garbage, latch, dir.into(), blocking.clone())
                .run();
        if blocking.is_inline() {
            tokio::spawn(writer);
        } else {
            let thread = std::thread::Builder::new().name("mux-log".into());
            thread.spawn(move || futures::executor::block_on(writer)).map_err(|error| EngineError::Io {
                doing: "starting the Raft log writer thread",
                reason: error.to_string(),
            })?;
        }
        Ok(Self {
            memory: Arc::new(RwLock::new(memory)),
            jobs,
            unsent_commit: Arc::default(),
            urgent,
            unsynced: DiskWaits::default(),
            id,
        })
    }

    /// Returns whether nothing has ever been written to the store.
    pub(crate) fn is_pristine(&self) -> bool {
        let memory = self.memory.read();
        memory.last().is_none() && memory.vote.is_none() && memory.probation.is_none()
    }

    pub(crate) fn id(&self) -> StoreId {
        self.id
    }

    /// Switches the store to its write-ahead file, for good. Returns `false` if the writer's
    /// queue is full.
    pub(crate) fn try_write_ahead(&self) -> bool {
        self.jobs.try_send(QueuedJob { committed: None, job: WriterJob::WriteAhead }).is_ok()
    }

    /// Returns the position of the last entry, which may have been purged.
    pub(crate) fn end(&self) -> Option<LogPosition> {
        self.memory.read().last().map(position)
    }

    /// See [`InMemoryLog::is_contradicted`].
    pub(crate) fn is_contradicted(&self, leader_term: u64, ids: impl Iterator<Item = LogId>) -> bool {
        self.memory.read().is_contradicted(leader_term, ids)
    }

    /// Returns the index of the last entry that would have to be purged for the rest to fit in `bytes_max`.
    pub(crate) fn last_beyond(&self, bytes_max: u64) -> Option<LogIndex> {
        self.memory.read().last_beyond(bytes_max)
    }

    /// Returns the first entries of a range that are not purged, up to a total size, but at least one.
    pub(crate) fn first_of_range(&self, range: impl RangeBounds<LogIndex>, bytes_max: usize) -> Vec<Entry> {
        self.memory.read().first_of_range(range, bytes_max)
    }

    /// Makes the log continue from a durable snapshot. If the log lacks the snapshot's last entry, all its entries are
    /// obsolete and are discarded. This happens after a crash between saving a snapshot and purging the log.
    pub(crate) async fn continue_from(&self, snapshot: LogId) -> io::Result<()> {
        let cut = self.memory.write().continue_from(snapshot);
        let Some(cut) = cut else { return Ok(()) };
        tracing::warn!(%snapshot, entries = cut.len(), "discarding Raft log entries that the latest snapshot supersedes");
        self.send(WriterJob::Truncate(cut)).await?;
        self.send(WriterJob::Purge { upto: snapshot, removed: Vec::new() }).await
    }

    /// Returns whether the disk has stopped syncing appends.
    pub(crate) fn is_stalled(&self) -> bool {
        self.unsynced.is_stalled(crate::disk_waits::LOG_STALL)
    }

    /// Waits for as long as appends have been waiting for the disk for more than `limit` without progress.
    pub(crate) async fn await_progress(&self, limit: Duration) {
        while self.unsynced.is_stalled(limit) {
            tokio::time::sleep(STALL_POLL).await;
        }
    }

    /// Writes all queued jobs and closes the store.
    pub(crate) async fn close(&self) {
        let (done, closed) = oneshot::channel();
        if self.send(WriterJob::Stop { done }).await.is_ok() {
            let _ = closed.await;
        }
    }

    /// Returns the index that this replica must apply before it may vote, if any.
    pub(crate) fn probation(&self) -> Option<LogIndex> {
        self.memory.read().probation
    }

    /// Durably sets the index that this replica must apply before it may vote.
    pub(crate) async fn set_probation(&self, until: Option<LogIndex>) -> io::Result<()> {
        self.save_mark(Mark::Probation, marks::encode_index(until)).await?;
        self.memory.write().probation = until;
        Ok(())
    }

    async fn save_mark(&self, mark: Mark, bytes: Vec<u8>) -> io::Result<()> {
        let (done, durable) = oneshot::channel();
        self.send(WriterJob::Mark { mark, bytes, done, urgent: self.urgent.begin() }).await?;
        durable.await.map_err(|_| io::Error::other("the Raft log writer has stopped"))?
    }

    async fn send(&self, job: WriterJob) -> io::Result<()> {
        let committed = self.unsent_commit.lock().take();
        self.jobs
            .send(QueuedJob { committed, job })
            .await
            .map_err(|_| io::Error::other("the Raft log writer has stopped"))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.memory.read().range(range))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.memory.read().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.memory.read().first_of_range(start..end, READ_BYTES_MAX);
        // If the first requested entry was just purged, return nothing, so that the follower gets a snapshot. Sending
        // only the later entries would leave a gap in its log.
        let begins = entries.first().is_some_and(|first| first.log_id.index == start);
        Ok(if begins { entries } else { Vec::new() })
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let memory = self.memory.read();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.save_mark(Mark::Vote, marks::encode_vote(vote)).await?;
        fault::point("vote.saved");
        self.memory.write().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // The commit index is written with the next batch and needs no sync of its own. It only affects how many
        // entries are re-applied at a restart.
        self.memory.write().committed = committed;
        *self.unsent_commit.lock() = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.memory.read().committed)
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut memory = self.memory.write();
            for entry in entries {
                let bytes = entry::encode(&entry).map_err(io::Error::other)?;
                let index = entry.log_id.index;
                memory.push(entry, bytes.len()).map_err(io::Error::other)?;
                records.push(Record { index, bytes });
            }
        }
        self.send(WriterJob::Append { records, done, unsynced: self.unsynced.begin() }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let removed = self.memory.write().truncate_after(last);
        self.send(WriterJob::Truncate(removed)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let removed = self.memory.write().purge(upto);
        self.send(WriterJob::Purge { upto, removed }).await
    }
}
