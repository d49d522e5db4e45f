//! Tracks how long the disk has kept work waiting.

use parking_lot::Mutex;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::Instant;

/// The time without a completed sync after which the Raft log counts as stalled.
pub(crate) const LOG_STALL: Duration = Duration::from_secs(2);

/// The same for other files, where one job can be large.
const FILE_STALL: Duration = Duration::from_secs(30);

// These feed only a gauge, which also belongs to the whole process.
pub(crate) static ARCHIVE_WRITES: LazyLock<DiskWaits> = LazyLock::new(DiskWaits::default);
pub(crate) static ARCHIVE_READS: LazyLock<DiskWaits> = LazyLock::new(DiskWaits::default);
pub(crate) static SNAPSHOTS: LazyLock<DiskWaits> = LazyLock::new(DiskWaits::default);

/// The unfinished jobs of one kind. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskWaits(Arc<Mutex<Waiting>>);

#[derive(Debug, Default)]
struct Waiting {
    count: usize,
    /// The end of the last job, or the start of the oldest if that is later.
    since: Option<Instant>,
}

/// A guard that counts one job until it is dropped.
#[derive(Debug)]
pub(crate) struct DiskWait(DiskWaits);

impl DiskWaits {
    pub(crate) fn begin(&self) -> DiskWait {
        let mut waiting = self.0.lock();
        waiting.count = waiting.count.saturating_add(1);
        waiting.since.get_or_insert_with(Instant::now);
        DiskWait(self.clone())
    }

    /// Returns whether jobs have waited for longer than `limit` while none finished.
    pub(crate) fn is_stalled(&self, limit: Duration) -> bool {
        self.0.lock().since.is_some_and(|since| since.elapsed() > limit)
    }
}

impl Drop for DiskWait {
    fn drop(&mut self) {
        let mut waiting = self.0.0.lock();
        waiting.count = waiting.count.saturating_sub(1);
        waiting.since = (waiting.count > 0).then(Instant::now);
    }
}

pub(crate) fn export(is_log_stalled: bool) {
    let archive = ARCHIVE_WRITES.is_stalled(FILE_STALL) || ARCHIVE_READS.is_stalled(FILE_STALL);
    for (what, is_stalled) in
        [("log", is_log_stalled), ("archive", archive), ("snapshot", SNAPSHOTS.is_stalled(FILE_STALL))]
    {
        metrics::gauge!("mux_disk_stalled", "what" => what).set(f64::from(is_stalled));
    }
}
