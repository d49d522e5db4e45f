//! Tests of a running journal. Except in `directory`, the disk and the time are simulated.

mod damage;
mod directory;
mod limits;
mod writing;

use super::*;
use bytes::Bytes;
use mux_proto::mux::proxy::v1::CloseGaps;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// The log time at which the gap before a journal's first start is closed.
const STARTED_MS: u64 = 1;

struct TestJournal {
    journal: Arc<Journal>,
    stop: CancellationToken,
}

impl TestJournal {
    fn start(disk: impl Disk + 'static, limits: Limits) -> Self {
        let stop = CancellationToken::new();
        let journal = Journal::start(Arc::new(disk), limits, stop.clone());
        journal.set_slot_held(true);
        Self { journal, stop }
    }

    /// Starts a new journal with a replica that has caught up.
    async fn in_use(limits: Limits) -> (Self, MemoryJournalDisk) {
        let disk = MemoryJournalDisk::default();
        let this = Self::start(disk.clone(), limits);
        this.journal.set_attached_replicas(1);
        this.close_gaps(STARTED_MS).await;
        assert_eq!(this.gaps().await, []);
        (this, disk)
    }

    async fn crash(&self) {
        self.stop.cancel();
        self.journal.exited.cancelled().await;
    }

    async fn after_power_cut(self, disk: &MemoryJournalDisk) -> Self {
        self.crash().await;
        disk.power_cut();
        disk.set_failing(false);
        Self::start(disk.clone(), Limits::default())
    }

    /// Returns how many milliseconds the settle waited.
    async fn settle(&self, receipt: Option<SealedRecord>) -> u128 {
        let (started, (sent, is_sent)) = (Instant::now(), oneshot::channel());
        self.journal.settle(receipt, None, move || sent.send(started.elapsed()).unwrap());
        is_sent.await.unwrap().as_millis()
    }

    /// Writes a record and a cursor without a sync.
    async fn write(&self, time_ms: u64) -> JournalStatus {
        let (records, cursor) = (vec![record(time_ms)], time_ms.to_string().into());
        self.journal.update(UpdateJournalRequest { records, cursor, ..Default::default() }).await.unwrap()
    }

    async fn status(&self) -> JournalStatus {
        self.journal.update(UpdateJournalRequest::default()).await.unwrap()
    }

    async fn recovered(&self) {
        let started = Instant::now();
        while !self.status().await.write_error.is_empty() {
            assert!(started.elapsed() < Duration::from_secs(120), "the journal does not recover");
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn close_gaps(&self, time_ms: u64) {
        self.close_gaps_of(self.status().await.gap_revision, time_ms).await;
    }

    async fn close_gaps_of(&self, revision: u64, time_ms: u64) {
        let close_gaps = Some(CloseGaps { revision, time_ms, is_caught_up: true });
        self.journal.update(UpdateJournalRequest { close_gaps, ..Default::default() }).await.unwrap();
    }

    async fn gaps(&self) -> Vec<(Kind, u64)> {
        gaps_of(&self.status().await)
    }

    /// Returns the log times of the records.
    async fn read(&self, since_ms: u64) -> Vec<u64> {
        let (to, mut messages) = mpsc::channel(1_000);
        reader::send_records(&self.journal, since_ms, &to).await.unwrap();
        let messages = std::iter::from_fn(|| messages.try_recv().ok()).map(Result::unwrap);
        let messages = messages.inspect(|message| assert!(prost::Message::encoded_len(message) < 3 << 20));
        messages.flat_map(|message| message.records).map(|record| record.time_ms).collect()
    }
}

fn record(time_ms: u64) -> SealedRecord {
    SealedRecord { time_ms, ciphertext: Bytes::from_static(b"a sealed receipt") }
}

/// Returns the kind and `covered_after_ms` of each gap, except those of the first start.
fn gaps_of(status: &JournalStatus) -> Vec<(Kind, u64)> {
    let gaps = status.gaps.iter().map(|gap| (gap.kind(), gap.covered_after_ms));
    gaps.filter(|gap| *gap != (Kind::NotStarted, STARTED_MS)).collect()
}
