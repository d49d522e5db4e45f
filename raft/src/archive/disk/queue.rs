use super::filter::KeyFilter;
use super::store::{HashDigest, InvoiceLookup, channel_of, digest_of};
use crate::archive::RecordKeys;
use crate::archive::bounds::ArchiveBounds;
use crate::archive::catalog::{Catalog, CatalogEntry};
use crate::archive::keys::OwnedKeys;
use crate::archive::records::RecordMap;
use crate::machine::books::disk_space::stored_bytes;
use crate::machine::model::archive::{ArchiveTip, ArchiveUnreadable, NewRecord};
use crate::types::CircuitKey;
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of queued records at which callers must wait before they append more.
const WAITING_MAX: usize = 16_384;
const WAITING_BYTES_MAX: usize = 32 << 20;

/// The maximum number of records in one write transaction.
pub(super) const BATCH_MAX: usize = 8_192;

/// The records waiting to be written, and the file's write and sync progress. Guarded by one lock, which is never held
/// during a write.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// The records that are not in the file yet. Readers check these first.
    pub(super) waiting: RecordMap,
    order: VecDeque<Arc<NewRecord>>,
    bytes: usize,
    pub(super) bounds: ArchiveBounds,
    pub(super) filter: KeyFilter,
    pub(super) catalog: Catalog,
    base_changed: bool,
    /// The number of the first record in the file.
    pub(super) first: u64,
    /// Records before this one are to be deleted.
    forget_before: u64,
    /// The number of appends, skips and deletions so far. `durable` counts those that would survive a power cut.
    changes: u64,
    durable: u64,
    /// The waiting `sync` calls return once this many changes are durable.
    sync_to: u64,
    pub(super) closing: bool,
    pub(super) failed: Option<String>,
}

/// The changes to write in one transaction.
#[derive(Debug, Default)]
pub(super) struct WriteBatch {
    pub(super) records: Vec<Arc<NewRecord>>,
    pub(super) base: Option<(u64, [u8; 32])>,
    /// For a synced write, the value of the queue's change counter that it makes durable. Otherwise `None`.
    pub(super) durable: Option<u64>,
}

impl WriteQueue {
    pub(super) fn new(bounds: ArchiveBounds, first: u64, filter: KeyFilter) -> Self {
        Self { bounds, first, filter, ..Self::default() }
    }

    /// Returns the file lookup for a hash, or `None` if the filter rules the hash out.
    pub(super) fn lookup_hash<'key>(&self, digest: &'key HashDigest) -> Option<InvoiceLookup<'key>> {
        let runs = self.filter.runs_of(digest);
        let nowhere = runs.as_ref().is_some_and(Vec::is_empty);
        (!nowhere).then_some(InvoiceLookup::Hash(digest, runs))
    }

    /// Returns the file lookup for an HTLC, or `None` if the filter rules the HTLC out.
    pub(super) fn lookup_htlc<'key>(&self, key: &'key CircuitKey) -> Option<InvoiceLookup<'key>> {
        self.filter.may_have_htlc(&channel_of(key), key.htlc_id).then_some(InvoiceLookup::Htlc(key))
    }

    pub(super) fn check(&self) -> Result<(), ArchiveUnreadable> {
        match &self.failed {
            Some(reason) => Err(ArchiveUnreadable(reason.clone())),
            None if self.closing => Err(ArchiveUnreadable("already closed".into())),
            None => Ok(()),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.order.len() >= WAITING_MAX || self.bytes >= WAITING_BYTES_MAX
    }

    /// Estimates the disk space that the queued records will take.
    pub(super) fn stored_bytes(&self) -> u64 {
        let mean = self.bytes.checked_div(self.order.len()).unwrap_or(0);
        stored_bytes(mean).saturating_mul(u64::try_from(self.order.len()).unwrap_or(u64::MAX))
    }

    pub(super) fn has_batch(&self) -> bool {
        self.order.len() >= BATCH_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn push(&mut self, record: NewRecord) {
        let record = Arc::new(record);
        let RecordKeys { hash, htlcs, .. } = RecordKeys::of(&record.record);
        for hash in hash.into_iter().chain(OwnedKeys::of(&record.record).hashes) {
            self.filter.add_hash(&digest_of(&hash), record.number);
        }
        htlcs.iter().for_each(|htlc| self.filter.add_htlc(channel_of(htlc), htlc.htlc_id));
        CatalogEntry::of(&record.record).inspect(|entry| self.catalog.insert(entry));
        self.bytes = self.bytes.saturating_add(record.bytes.len());
        self.order.push_back(Arc::clone(&record));
        self.waiting.insert(record);
        self.count();
    }

    pub(super) fn start_at(&mut self, number: u64, hash: [u8; 32]) {
        if self.bounds.end().0 == self.first {
            self.first = self.first.max(number);
        }
        if self.bounds.start_at(number, hash) {
            self.base_changed = true;
            self.count();
        }
    }

    pub(super) fn forget(&mut self, tip: &ArchiveTip) {
        self.bounds.forget(tip);
        // Keep the record before `tip.first`, because it stores the rolling hash that the retained records start from.
        self.forget_before = self.forget_before.max(tip.first.saturating_sub(1));
    }

    /// Returns the record number before which records must be deleted from the file. Returns `None` if there are none,
    /// or if some of them are still waiting to be written.
    pub(super) fn to_delete(&self) -> Option<u64> {
        let waits = self.waiting.first().is_some_and(|number| number < self.forget_before);
        (self.first < self.forget_before && !waits).then_some(self.forget_before)
    }

    pub(super) fn forgotten(&mut self, first: u64, gone: &[CatalogEntry]) {
        gone.iter().for_each(|entry| self.catalog.remove(entry));
        self.first = first;
        self.filter.forget(first);
        self.count();
    }

    fn count(&mut self) {
        self.changes = self.changes.saturating_add(1);
    }

    pub(super) fn is_durable(&self) -> bool {
        self.durable >= self.changes
    }

    /// Requests a sync of all changes so far. Returns the change count to pass to `is_synced`.
    pub(super) fn want_sync(&mut self) -> u64 {
        self.sync_to = self.changes;
        self.sync_to
    }

    pub(super) fn is_synced(&self, changes: u64) -> bool {
        self.durable >= changes
    }

    pub(super) fn is_sync_wanted(&self) -> bool {
        self.durable < self.sync_to
    }

    /// Returns the next batch to write. Its records stay readable in the queue until [`WriteQueue::written`] is called.
    pub(super) fn batch(&mut self, durable: bool) -> WriteBatch {
        let records: Vec<_> = self.order.iter().take(BATCH_MAX).cloned().collect();
        let all = records.len() == self.order.len();
        let base = std::mem::take(&mut self.base_changed).then(|| self.bounds.base());
        WriteBatch { records, base, durable: (durable && all).then_some(self.changes) }
    }

    /// Removes records from the queue after they were written, so that readers use the file from now on.
    pub(super) fn written(&mut self, records: &[Arc<NewRecord>]) {
        for record in records {
            self.order.pop_front();
            self.bytes = self.bytes.saturating_sub(record.bytes.len());
            self.waiting.remove(record.number);
        }
    }

    pub(super) fn synced(&mut self, changes: u64) {
        self.durable = changes;
    }
}
