//! The journal's state in memory: the next batch, the callers that wait for the disk, and the gaps.
//!
//! One batch is written at a time, and everything that arrives meanwhile shares the next sync. A caller is released
//! when its batch is written, or when a WRITE_FAILED gap opens.

use super::disk::Disk;
use super::gaps::{Gaps, open_gap};
use super::manifest::{Segment, SegmentIndex};
use super::retention::{Cover, Limits};
use super::segment::{RECORD_BYTES_MAX, put_record};
use super::store::{Batch, BatchOutcome};
use bytes::Bytes;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{CloseGaps, JournalGap, JournalStatus, SealedRecord, UpdateJournalRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest time that a settle, or a call that needs a sync, waits for the disk.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The time after which a batch counts as failed although nothing urgent waits for it.
const BATCH_TIMEOUT: Duration = Duration::from_secs(2);

const QUEUED_BYTES_MAX: usize = 16 << 20;
const WAITERS_MAX: usize = 65_536;

const TOO_SLOW: &str = "the disk is too slow or does not respond";

type Release = Box<dyn FnOnce() + Send>;

/// The callers that wait for one batch.
#[derive(Default)]
struct Waiters {
    releases: Vec<Release>,
    closes: Vec<CloseGaps>,
    deadline: Option<Instant>,
}

/// The batch that is being written.
struct BatchInFlight {
    waiters: Waiters,
    started: Instant,
    /// Whether the journal was failing at the start, so that the batch saves the WRITE_FAILED gap.
    is_retry: bool,
    has_no_receipt_gap: bool,
}

pub(super) struct WriteQueue {
    /// Used only for its clock.
    disk: Arc<dyn Disk>,
    limits: Limits,
    next: Batch,
    waiters: Waiters,
    in_flight: Option<BatchInFlight>,
    gaps: Gaps,
    index: Option<SegmentIndex>,
    pub(super) cover: Cover,
    attached_replicas: u32,
    write_error: Option<String>,
    volatile_reason: Option<String>,
    is_slot_held: bool,
    is_closed: bool,
    /// Whether the manifest has an open NO_RECEIPT gap, and the batch in flight does not close it.
    is_no_receipt_saved: bool,
    /// Whether acknowledged records were lost. The writer's next cursor would skip them.
    must_refuse_cursor: bool,
    /// Whether only missed deadlines caused the open WRITE_FAILED gap. After a lost record, the cursor may be past it.
    was_only_slow: bool,
}

impl WriteQueue {
    pub(super) fn new(disk: Arc<dyn Disk>, limits: Limits) -> Self {
        let mut queue = Self {
            disk,
            limits,
            next: Batch::default(),
            waiters: Waiters::default(),
            in_flight: None,
            gaps: Gaps::with_random_revision(),
            index: None,
            cover: Cover::default(),
            attached_replicas: 0,
            write_error: None,
            volatile_reason: None,
            is_slot_held: false,
            is_closed: false,
            is_no_receipt_saved: false,
            must_refuse_cursor: false,
            was_only_slow: false,
        };
        queue.extend_gap(Kind::SlotNotHeld);
        queue
    }

    pub(super) fn settle(&mut self, receipt: Option<SealedRecord>, release: Release) {
        if self.is_closed {
            return;
        }
        match receipt.filter(|receipt| (1..=RECORD_BYTES_MAX).contains(&receipt.ciphertext.len())) {
            Some(receipt) => self.push(&receipt),
            None => {
                self.extend_gap(Kind::NoReceipt);
                if self.is_no_receipt_saved {
                    return release();
                }
            }
        }
        self.wait(release, true);
    }

    /// Queues a request. An empty one waits for a batch too, so that its status describes the disk.
    pub(super) fn update(&mut self, request: UpdateJournalRequest, release: Release) {
        if self.is_closed {
            return;
        }
        request.records.iter().for_each(|record| self.push(record));
        let has_cursor = !request.cursor.is_empty();
        let is_refused = has_cursor && std::mem::take(&mut self.must_refuse_cursor);
        if self.write_error.is_none() && !is_refused {
            if has_cursor {
                self.next.cursor = Some(Bytes::copy_from_slice(&request.cursor));
            }
            self.next.sync |= request.close_gaps.is_some();
            self.waiters.closes.extend(request.close_gaps);
        }
        if request.backup_time_ms > self.cover.backup_ms {
            (self.cover.backup_ms, self.next.save) = (request.backup_time_ms, true);
        }
        self.wait(release, request.sync);
    }

    /// Queues a record. A failing journal does so too, because its next attempt may succeed.
    fn push(&mut self, record: &SealedRecord) {
        if self.next.frames.len() >= QUEUED_BYTES_MAX {
            self.was_only_slow = false;
            return self.fail(TOO_SLOW.into());
        }
        if self.write_error.is_some() {
            self.extend_gap(Kind::WriteFailed);
        }
        put_record(&mut self.next.frames, record);
        self.next.highest_time_ms = self.next.highest_time_ms.max(record.time_ms);
    }

    fn wait(&mut self, release: Release, sync: bool) {
        if self.waiters.releases.len() >= WAITERS_MAX {
            self.fail(TOO_SLOW.into());
        }
        if self.write_error.is_some() {
            return release();
        }
        self.waiters.releases.push(release);
        if sync {
            self.next.sync = true;
            self.waiters.deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
        }
    }

    pub(super) fn set_slot_held(&mut self, is_held: bool) {
        if std::mem::replace(&mut self.is_slot_held, is_held) != is_held {
            self.extend_gap(Kind::SlotNotHeld);
        }
    }

    pub(super) const fn set_attached_replicas(&mut self, count: u32) {
        if self.is_closed {
            return;
        }
        self.next.save |= (count == 0) != (self.attached_replicas == 0);
        self.attached_replicas = count;
    }

    /// Records that a reader found a segment damaged, unless it was pruned meanwhile.
    pub(super) fn add_damage(&mut self, segment: &Segment) {
        let Some(index) = &self.index else { return };
        if let Some(kept) = index.segments().find(|kept| kept.number == segment.number) {
            // Later records must not share a file with the damage, or no backup would ever cover it.
            self.next.rotate |= kept == index.current;
            self.next.save |= self.gaps.add(kept.gap(Kind::Damaged)) || self.next.rotate;
        }
    }

    /// Replaces a manifest that was deleted or damaged.
    pub(super) const fn save_again(&mut self) {
        self.next.save = true;
    }

    /// Records that entries before this log time are missing from a copy of the Raft log.
    pub(super) fn add_skipped(&mut self, until_ms: u64) {
        let gap = open_gap(Kind::Skipped, 0, self.disk.now_ms());
        self.gaps.add(JournalGap { covered_after_ms: until_ms, ..gap });
        self.next.has_hole = true;
    }

    /// Records the log time of the newest base, or 0.
    pub(super) const fn set_base(&mut self, time_ms: u64) {
        (self.next.base_time_ms, self.next.save) = (Some(time_ms), true);
    }

    /// Refuses all further work. The next batch is the last.
    pub(super) const fn close(&mut self) {
        (self.is_closed, self.next.save) = (true, true);
    }

    /// Closes the queue, and drops the waiting callers without releasing them.
    pub(super) fn abandon(&mut self) {
        (self.is_closed, self.waiters, self.in_flight) = (true, Waiters::default(), None);
    }

    /// Starts the next batch if there is work, and returns whether it is the last. A tick also syncs earlier batches,
    /// and retries after a failure.
    pub(super) fn start_batch(&mut self, is_tick: bool) -> Option<(Batch, bool)> {
        let is_retry = self.write_error.is_some();
        let has_work = !is_retry && (self.next.save || !self.waiters.releases.is_empty());
        if !(has_work || is_tick || self.is_closed) {
            return None;
        }
        let has_no_receipt_gap = self.gaps.is_open(Kind::NoReceipt);
        self.is_no_receipt_saved &= has_no_receipt_gap;
        let (next, waiters) = (std::mem::take(&mut self.next), std::mem::take(&mut self.waiters));
        self.in_flight =
            Some(BatchInFlight { waiters, started: Instant::now(), is_retry, has_no_receipt_gap });
        let batch = Batch {
            sync: next.sync || is_tick,
            save: next.save || is_retry,
            gaps: self.gaps.clone(),
            backup_time_ms: self.cover.backup_ms,
            // Replicas that outlive this process may settle through a proxy that does not use this journal.
            is_idle: self.attached_replicas == 0,
            ..next
        };
        Some((batch, self.is_closed))
    }

    /// Fails the journal if the batch in flight is overdue. Returns the time of the next check.
    pub(super) fn check_deadlines(&mut self) -> Instant {
        let now = Instant::now();
        let of_batch = self
            .in_flight
            .iter()
            .flat_map(|batch| [batch.waiters.deadline, Some(batch.started + BATCH_TIMEOUT)]);
        let next = of_batch.chain([self.waiters.deadline]).flatten().fold(now + WAIT_MAX, Instant::min);
        if next > now {
            return next;
        }
        self.was_only_slow |= !self.gaps.is_open(Kind::WriteFailed);
        self.fail(TOO_SLOW.into());
        now + WAIT_MAX
    }

    /// Returns whether the journal is failing.
    pub(super) const fn is_failing(&self) -> bool {
        self.write_error.is_some()
    }

    pub(super) fn finish_batch(&mut self, outcome: BatchOutcome) {
        (self.index, self.volatile_reason) = (outcome.index, outcome.volatile_reason);
        self.cover = Cover { backup_ms: self.cover.backup_ms.max(outcome.cover.backup_ms), ..outcome.cover };
        self.limits = outcome.limits;
        self.was_only_slow &= outcome.error.is_none() && outcome.gaps.is_empty() && !outcome.is_rolled_back;
        self.gaps.extend(outcome.gaps);
        self.must_refuse_cursor |= outcome.is_rolled_back;
        if let Some(error) = outcome.error {
            self.fail(error.to_string());
            self.in_flight = None;
        }
        let Some(batch) = self.in_flight.take() else { return };
        self.is_no_receipt_saved = batch.has_no_receipt_gap;
        if batch.is_retry && batch.started.elapsed() < WAIT_MAX {
            self.extend_gap(Kind::WriteFailed);
            self.write_error = None;
        }
        for request in batch.waiters.closes {
            let closed = self
                .gaps
                .close(request, self.was_only_slow, |kind| kind == Kind::SlotNotHeld && !self.is_slot_held);
            self.next.save |= !closed.is_empty();
        }
        batch.waiters.releases.into_iter().for_each(|release| release());
    }

    /// Opens a WRITE_FAILED gap and releases every caller. Their requests to close gaps are dropped.
    fn fail(&mut self, error: String) {
        self.extend_gap(Kind::WriteFailed);
        (self.write_error, self.next.cursor) = (Some(error), None);
        for waiters in self.in_flight.iter_mut().map(|batch| &mut batch.waiters).chain([&mut self.waiters]) {
            std::mem::take(waiters).releases.into_iter().for_each(|release| release());
        }
    }

    /// Opens a gap, or extends the open one to the present.
    pub(super) fn extend_gap(&mut self, kind: Kind) {
        let now_ms = self.disk.now_ms();
        self.next.save |= self.gaps.add(open_gap(kind, now_ms, now_ms));
    }

    pub(super) fn revision(&self) -> Option<(u64, u64)> {
        Some((self.index.as_ref().filter(|_| !self.is_failing())?.current.number, self.gaps.revision()))
    }

    pub(super) fn index(&self) -> Option<SegmentIndex> {
        self.index.clone()
    }

    pub(super) fn status(&self) -> JournalStatus {
        let (mut gaps, index) = (self.gaps.list(), self.index().unwrap_or_default());
        for gap in gaps.iter_mut().filter(|gap| gap.covered_after_ms == 0) {
            match gap.kind() {
                // The directory may have been unusable for earlier processes too.
                Kind::WriteFailed if self.index.is_none() => (gap.from_ms, gap.to_ms) = (0, 0),
                Kind::WriteFailed if self.is_failing() => gap.to_ms = 0,
                Kind::SlotNotHeld if !self.is_slot_held => gap.to_ms = 0,
                _ => {}
            }
        }
        let is_short = |covered_ms| self.limits.is_short(&index, &gaps, covered_ms);
        JournalStatus {
            needs_backup: is_short(self.cover.covered_ms()),
            needs_base: self.limits.is_log
                && (self.cover.base_ms == 0 || is_short(self.cover.before_base_ms())),
            covered_ms: self.cover.covered_ms(),
            limit_bytes: self.limits.bytes,
            gaps,
            gap_revision: self.gaps.revision(),
            size_bytes: index.size_bytes(),
            cursor: index.cursor,
            backup_time_ms: self.cover.backup_ms,
            attached_replicas: self.attached_replicas,
            write_error: self.write_error.clone().unwrap_or_default(),
            volatile_reason: self.volatile_reason.clone().unwrap_or_default(),
        }
    }
}
