//! The receipt journal, from which a restore recovers the payments that are newer than its backup.
//!
//! * `queue` holds what waits for the disk, and decides when to stop waiting. `task` passes its batches to `store`.
//! * `store` writes the files, `startup` finds out what they contain, and `reader` reads their records.
//! * `segment` and `manifest` are the two file formats. `gaps` lists the periods that may lack receipts.
//! * `disk` accesses the directory, `memory` simulates one, and `volatility` detects storage that does not last.
//! * `config` reads `[journal]`, and `retention` applies its limits.
//! * `log_copy` keeps the Raft log in a second journal. `verifier` looks for damage in the background.
//! * `telemetry` records the metrics.

mod config;
pub(crate) mod disk;
mod gaps;
mod log_copy;
mod manifest;
mod memory;
mod queue;
pub(crate) mod reader;
mod retention;
pub(crate) mod segment;
mod startup;
mod store;
mod task;
mod telemetry;
#[cfg(test)]
mod tests;
mod verifier;
mod volatility;

pub(super) use config::JournalConfig;
pub(crate) use log_copy::LogCopy;
pub use memory::MemoryJournalDisk;
pub use reader::{read_journal_directory, read_log_directory};
pub use segment::check_journal_parsers;

use disk::{Directory, Disk};
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{Decision, JournalStatus, SealedRecord, UpdateJournalRequest};
use parking_lot::Mutex;
use queue::WriteQueue;
use retention::Limits;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// How long a graceful shutdown waits for the last write.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The receipts and the copy of the Raft log.
#[derive(Clone)]
pub(super) struct Journals {
    pub(crate) receipts: Arc<Journal>,
    pub(crate) log: Arc<LogCopy>,
}

impl Journals {
    /// Starts the journals in their directory. Cancelling `stop` without [`Journal::close`] counts as a crash.
    pub(super) fn in_directory(config: &JournalConfig, stop: &CancellationToken) -> Self {
        let log = Arc::new(Directory::new(config.dir.join(log_copy::DIRECTORY)));
        Self {
            receipts: Journal::in_directory(config, stop.clone()),
            log: LogCopy::new(Journal::start(log, config.log_limits, stop.clone())),
        }
    }

    pub(super) fn in_memory(disk: MemoryJournalDisk, stop: &CancellationToken) -> Self {
        let (log, limits) =
            (Arc::new(disk.subdirectory(log_copy::DIRECTORY)), Limits::default().for_log(1 << 30));
        Self {
            receipts: Journal::in_memory(disk, stop.clone()),
            log: LogCopy::new(Journal::start(log, limits, stop.clone())),
        }
    }

    pub(super) fn both(&self) -> [&Journal; 2] {
        [&self.receipts, &self.log.journal]
    }
}

/// A running journal. No method blocks on the disk.
pub(super) struct Journal {
    disk: Arc<dyn Disk>,
    queue: Mutex<WriteQueue>,
    has_work: Notify,
    /// Cancelled when the task has exited.
    exited: CancellationToken,
}

impl Journal {
    fn in_directory(config: &JournalConfig, stop: CancellationToken) -> Arc<Self> {
        Self::start(Arc::new(Directory::new(config.dir.clone())), config.limits, stop)
    }

    fn in_memory(disk: MemoryJournalDisk, stop: CancellationToken) -> Arc<Self> {
        Self::start(Arc::new(disk), Limits::default(), stop)
    }

    fn start(disk: Arc<dyn Disk>, limits: Limits, stop: CancellationToken) -> Arc<Self> {
        let queue = Mutex::new(WriteQueue::new(Arc::clone(&disk), limits));
        let journal =
            Arc::new(Self { disk, queue, has_work: Notify::new(), exited: CancellationToken::new() });
        muxd_common::task::spawn(task::run(Arc::clone(&journal), limits, stop));
        journal
    }

    /// Calls `send` once the receipt, or a gap in its place, is recorded. A closed journal drops the settle, and the
    /// node then replays the HTLC to the next proxy.
    pub(super) fn settle(
        &self,
        receipt: Option<SealedRecord>,
        decision: Option<Decision>,
        send: impl FnOnce() + Send + 'static,
    ) {
        match decision {
            Some(decision) => self.keep([(receipt, decision)], send),
            None => self.change(|queue| queue.settle(receipt, Box::new(send))),
        }
    }

    /// Writes decisions, each after its receipt, and calls `then` once everything so far is synced, or has failed.
    pub(super) fn keep(
        &self,
        decisions: impl IntoIterator<Item = (Option<SealedRecord>, Decision)>,
        then: impl FnOnce() + Send + 'static,
    ) {
        let with_receipt =
            |(receipt, decision): (Option<_>, _)| receipt.into_iter().chain([segment::record_of(&decision)]);
        let records = decisions.into_iter().flat_map(with_receipt).collect();
        self.change(|queue| {
            queue.update(UpdateJournalRequest { records, sync: true, ..Default::default() }, Box::new(then))
        });
    }

    /// Returns a value that changes with each new segment and each loss of records, or `None` while nothing can be written.
    pub(super) fn revision(&self) -> Option<(u64, u64)> {
        self.queue.lock().revision()
    }

    /// Opens the gap that makes the current cluster read the receipts of a fenced one. Call it before [`Self::settle`].
    pub(super) fn note_fenced_settle(&self) {
        self.change(|queue| queue.extend_gap(Kind::FencedSettle));
    }

    pub(crate) fn status(&self) -> JournalStatus {
        self.queue.lock().status()
    }

    pub(crate) fn backup_time_ms(&self) -> u64 {
        self.queue.lock().cover.backup_ms
    }

    pub(super) fn set_slot_held(&self, is_held: bool) {
        self.change(|queue| queue.set_slot_held(is_held));
    }

    pub(super) fn set_attached_replicas(&self, count: usize) {
        self.change(|queue| queue.set_attached_replicas(u32::try_from(count).unwrap_or(u32::MAX)));
    }

    /// Writes what is queued, and unlocks the directory.
    pub(super) async fn close(&self) {
        self.change(WriteQueue::close);
        if tokio::time::timeout(CLOSE_TIMEOUT, self.exited.cancelled()).await.is_err() {
            tracing::warn!("cannot close the receipt journal, because its disk does not respond");
        }
    }

    pub(crate) async fn update(&self, request: UpdateJournalRequest) -> Result<JournalStatus, Status> {
        let (done, is_done) = oneshot::channel();
        self.change(|queue| queue.update(request, Box::new(move || done.send(()).unwrap_or_default())));
        is_done.await.map_err(|_| Status::unavailable("the proxy is shutting down"))?;
        Ok(self.status())
    }

    fn change(&self, change: impl FnOnce(&mut WriteQueue)) {
        change(&mut self.queue.lock());
        self.has_work.notify_one();
    }
}
