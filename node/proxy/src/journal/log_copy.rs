//! The copy of the cluster's Raft log. It is a second journal, whose records are chunks of committed entries, and the
//! pieces of a *base*: a backup from which those entries lead to the present.
//!
//! A restore finds holes by the entries' indexes. The gaps of this journal only show whether something that was meant
//! to follow its entry, such as an outgoing payment, went ahead without it.

use super::Journal;
use mux_proto::mux::proxy::v1::{AppendLogRequest, JournalStatus, UpdateJournalRequest};
use muxd_front_node::Generation;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};
use tonic::Status;

/// The subdirectory of the receipt journal, so that a copy of that journal includes the Raft log.
pub(super) const DIRECTORY: &str = "raft-log";

/// The longest wait for an entry, like that for a receipt.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// A cluster writes at least once per second. After this time, waiting for it is pointless.
const WRITER_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct LogCopy {
    pub(crate) journal: Arc<Journal>,
    /// The last synced entry, with its writer and the time of the write.
    stored: watch::Sender<Option<(Option<Generation>, u64, Instant)>>,
}

impl LogCopy {
    pub(super) fn new(journal: Arc<Journal>) -> Arc<Self> {
        // Only receipts depend on the interceptor slot.
        journal.set_slot_held(true);
        Arc::new(Self { journal, stored: watch::Sender::new(None) })
    }

    pub(crate) async fn append(
        &self,
        caller: Option<Generation>,
        request: AppendLogRequest,
        backup_time_ms: u64,
    ) -> Result<JournalStatus, Status> {
        let AppendLogRequest { entries, cursor, last_index, skipped_until_ms, close_gaps, base_time_ms } =
            request;
        if let Some(time_ms) = base_time_ms {
            self.journal.change(|queue| queue.set_base(time_ms));
        }
        if skipped_until_ms > 0 {
            self.journal.change(|queue| queue.add_skipped(skipped_until_ms));
        }
        let records = Vec::from_iter(entries);
        let sync = !records.is_empty();
        let update =
            UpdateJournalRequest { records, sync, cursor: cursor.clone(), close_gaps, backup_time_ms };
        let status = self.journal.update(update).await?;
        if sync && status.cursor == cursor && status.write_error.is_empty() {
            self.stored.send_replace(Some((caller, last_index, Instant::now())));
        }
        Ok(status)
    }

    /// Waits briefly until the caller's entry is synced, and returns whether it is.
    pub(crate) async fn has_entry(&self, caller: Option<Generation>, index: u64) -> bool {
        let mut stored = self.stored.subscribe();
        let may_come = stored.borrow().is_some_and(|(writer, last_index, at)| {
            writer == caller && (last_index >= index || at.elapsed() < WRITER_TIMEOUT)
        });
        let has_entry =
            |last: &Option<_>| last.is_some_and(|(writer, at, _)| writer == caller && at >= index);
        may_come && timeout(WAIT_MAX, stored.wait_for(has_entry)).await.is_ok()
    }

    /// Waits until the caller's entry is synced, or else until a gap is recorded. Returns whether it is synced.
    pub(crate) async fn await_entry(
        &self,
        caller: Option<Generation>,
        index: Option<u64>,
    ) -> Result<bool, Status> {
        if let Some(index) = index
            && self.has_entry(caller, index).await
        {
            return Ok(true);
        }
        let (recorded, is_recorded) = oneshot::channel();
        self.journal.settle(None, None, move || recorded.send(()).unwrap_or_default());
        is_recorded.await.map(|()| false).map_err(|_| Status::permission_denied(muxd_front_node::PROXY_STOPS))
    }
}
