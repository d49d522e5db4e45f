//! The archive, which stores finished invoices, unpaid invoices and old events after they leave the in-memory state.
//!
//! The state machine decides what to archive ([`crate::machine::model::archive`]), and this module stores and looks up the
//! records. Every reader passes the [`ArchiveTip`] of the state that it read, so that it gets a consistent view. The
//! archive may hold records beyond that tip, for example after a crash or while it is being fetched from another
//! replica.
//!
//! * `disk`: the on-disk archive for replicas. `memory`: the in-memory archive for tests.
//! * `keys`: the index keys of records. `catalog`: the index for filtered lists. `page`: the range of a list.
//! * `reading`, `events`, `payments`, `references`, `ledger`: queries that combine the state and the archive.
//!   `scoped`: the view of one application.
//! * `state_cell`: holds both. `recent_hashes`: the state's last hashes.

mod bounds;
mod catalog;
mod disk;
mod events;
mod keys;
mod ledger;
mod memory;
mod page;
mod payments;
mod reading;
pub(crate) mod recent_hashes;
mod records;
mod references;
mod scoped;
pub(crate) mod state_cell;
#[cfg(test)]
mod tests;

pub use catalog::{RecordState, Selection};
#[cfg(test)]
pub(crate) use disk::DiskArchive;
pub use disk::{ArchiveOpenError, DiskArchives};
pub use events::EventPage;
pub use keys::{InvoiceOrder, RecordKeys};
pub use ledger::LedgerView;
pub use memory::MemoryArchive;
pub use page::InvoicePage;
pub use reading::FoundInvoice;
pub use references::TooManyReferences;
pub use scoped::ScopedCell;

use crate::damage::JOIN_ANEW;
use crate::latch::FatalErrorLatch;
use crate::machine::books::ledger::LedgerPage;
use crate::machine::model::Event;
use crate::machine::model::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, ArchivedInvoice, NewRecord,
};
use crate::machine::model::parts::Part;
use crate::machine::sending::OutgoingPayment;
use crate::types::{ApplicationId, PaymentHash, Scope};
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

/// Estimates that the free space of the archive's file system does not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveSpace {
    /// The space of the records that are not written yet.
    pub queued_bytes: u64,
    /// The space of deleted records, which later records use before the file grows.
    pub reusable_bytes: u64,
}

/// Opens a replica's archive.
pub trait OpenArchive: Send + Sync + 'static {
    /// Opens the archive in this directory, or creates an empty one. Blocks. If the archive later fails in the
    /// background, it reports the error through `latch`, which stops the replica.
    ///
    /// # Errors
    /// Fails if the archive belongs to another cluster or cannot be read.
    fn open(
        &self,
        dir: &Path,
        cluster_id: &[u8; 32],
        latch: FatalErrorLatch,
    ) -> Result<Arc<dyn Archive>, ArchiveOpenError>;
}

/// Stores and looks up archive records. Calls may block on disk I/O.
pub trait Archive: ArchiveLookup + Send + Sync + 'static {
    /// Appends records. They are readable immediately and durable after [`Archive::sync`]. A record that is already
    /// stored under the same number is skipped.
    ///
    /// # Errors
    /// Fails if the archive cannot be written, if the records would leave a gap, or if a different record has the same
    /// number. The replica must stop.
    fn append(&self, records: Vec<NewRecord>) -> Result<(), ArchiveUnreadable>;

    /// Returns whether the write queue has space for more records. This is only backpressure: `append` also accepts
    /// records when the queue is full.
    ///
    /// # Errors
    /// Fails if the archive cannot be written. The replica must stop.
    fn has_room(&self) -> Result<bool, ArchiveUnreadable>;

    /// Blocks until the write queue has space. Do not call this while the state is locked.
    ///
    /// # Errors
    /// Fails if the archive cannot be written. The replica must stop.
    fn wait_for_room(&self) -> Result<(), ArchiveUnreadable>;

    /// Skips ahead to record `number`, because the other replicas have pruned all earlier records. `hash` is the
    /// rolling hash before that record. Does nothing unless `number` is past the end of the archive.
    ///
    /// # Errors
    /// Fails if the archive cannot be written. The replica must stop.
    fn start_at(&self, number: u64, hash: [u8; 32]) -> Result<(), ArchiveUnreadable>;

    /// Makes every record before `next` durable.
    ///
    /// # Errors
    /// Fails if the archive cannot be written or lacks these records. The replica must stop.
    fn sync(&self, next: u64) -> Result<(), ArchiveUnreadable>;

    /// Deletes the records before `tip.first`. Call this only once a durable snapshot of the state contains `tip`.
    ///
    /// # Errors
    /// Fails if the archive cannot be written. The replica must stop.
    fn forget(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable>;

    /// Returns the number that follows the last stored record, and the rolling hash after that record.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn end(&self) -> Result<(u64, [u8; 32]), ArchiveUnreadable>;

    /// Returns the rolling hash before record `number`, which may be one past the last stored record.
    ///
    /// # Errors
    /// Fails if the archive cannot be read or lacks the preceding record.
    fn hash_before(&self, number: u64) -> Result<[u8; 32], ArchiveUnreadable>;

    /// Checks that the archive holds the records that a state refers to, by comparing the record range and the rolling
    /// hash in `tip`.
    ///
    /// # Errors
    /// Fails if the archive does not match the tip or cannot be read.
    fn check(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable>;

    /// Returns up to `limit` archived invoices whose index of the kind `order` is in `numbers`. They are in ascending
    /// order, or in descending order if `newest_first` is set.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn invoices(
        &self,
        tip: &ArchiveTip,
        order: InvoiceOrder,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<ArchivedInvoice>, ArchiveUnreadable>;

    /// Returns up to `limit` starts and ends of finished outgoing payments, each with its sequence number, from the
    /// records that have at least the number `first_record`. Pruning moves a payment to a new record, so there is no
    /// upper bound.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn payments(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable>;

    /// Returns a page of an application's records, each with its index value. Only the record numbers in `records`
    /// count.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn owned(
        &self,
        records: Range<u64>,
        owner: ApplicationId,
        page: InvoicePage,
    ) -> Result<Vec<(u64, ArchiveRecord)>, ArchiveUnreadable>;

    /// Returns the indexes of the records that may be in one page of a selection, in the page's order. Returns `None` if the
    /// catalog is still loading, or if the archive does not end at `tip`, so call this while the state is locked. Never blocks
    /// on disk I/O.
    fn select(
        &self,
        tip: &ArchiveTip,
        scope: Scope,
        selection: &Selection,
        page: InvoicePage,
    ) -> Option<Vec<u64>>;

    /// Returns up to `limit` records that may have this key in the hash index, newest first.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn with_key(
        &self,
        tip: &ArchiveTip,
        key: PaymentHash,
        limit: usize,
    ) -> Result<Vec<ArchiveRecord>, ArchiveUnreadable>;

    /// Returns the recorded parts of the finished invoice with this add index.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn parts(&self, tip: &ArchiveTip, add_index: u64) -> Result<Vec<Part>, ArchiveUnreadable>;

    /// Returns a page of the ledger from any record, because all copies of a page are equal.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn ledger_page(&self, number: u64) -> Result<Option<LedgerPage>, ArchiveUnreadable>;

    /// Returns up to `limit` archived events after a sequence number, oldest first.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    fn events_after(
        &self,
        tip: &ArchiveTip,
        sequence: u64,
        limit: usize,
    ) -> Result<Vec<Event>, ArchiveUnreadable>;

    /// Returns encoded records from the range `from..until`, for transfer to another replica. The chunk is limited to
    /// `bytes_max` bytes, but always has at least one record.
    ///
    /// # Errors
    /// Fails if the archive cannot be read or lacks the first record.
    fn chunk(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, ArchiveUnreadable>;

    /// Returns the latest record of this invoice if it is available without disk I/O, as recently appended records are.
    fn recent_invoice(&self, tip: &ArchiveTip, hash: &PaymentHash) -> Option<ArchivedInvoice>;

    /// Returns whether all records that existed at startup have passed the integrity check. Until then, a damaged
    /// archive may report an existing record as not found.
    fn is_checked(&self) -> bool {
        true
    }

    /// Returns the disk space that the archive is about to use, and the space that it can reuse.
    fn space(&self) -> ArchiveSpace {
        ArchiveSpace::default()
    }

    /// Writes the queued records and closes the archive, after which other calls fail. Blocks, and is idempotent.
    fn close(&self) {}
}

fn missing(number: u64) -> ArchiveUnreadable {
    ArchiveUnreadable(format!("record {number} is missing"))
}

/// Returns the error for a stored record that differs from the one derived from the Raft log. This can happen after a
/// restart, if the state that produced the record had diverged.
fn other(number: u64) -> ArchiveUnreadable {
    ArchiveUnreadable(format!("record {number} differs from the one derived from the Raft log: {JOIN_ANEW}"))
}
