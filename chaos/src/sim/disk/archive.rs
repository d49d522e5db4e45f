use super::state::SimDisk;
use mux_raft::archive::{
    Archive, ArchiveOpenError, InvoiceOrder, InvoicePage, MemoryArchive, OpenArchive, Selection,
};
use mux_raft::machine::books::ledger::LedgerPage;
use mux_raft::machine::model::Event;
use mux_raft::machine::model::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, ArchivedInvoice, NewRecord,
};
use mux_raft::machine::model::parts::Part;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::replica::FatalErrorLatch;
use mux_raft::types::{ApplicationId, CircuitKey, PaymentHash, Scope};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

/// The on-disk content of an archive, as an ordered list of operations.
#[derive(Clone, Debug, Default)]
pub(super) struct ArchiveDisk {
    cluster: Option<[u8; 32]>,
    steps: Vec<ArchiveOperation>,
    /// The number of operations that are guaranteed to be durable.
    synced: usize,
}

#[derive(Clone, Debug)]
enum ArchiveOperation {
    Append(NewRecord),
    StartAt(u64, [u8; 32]),
    Forget(ArchiveTip),
}

impl ArchiveDisk {
    /// Drops some of the unsynced operations. The archive is written asynchronously, so a kill loses data just as a
    /// power cut does.
    pub(super) fn process_ended(&mut self, rng: &mut StdRng) {
        let kept = rng.random_range(self.synced..=self.steps.len());
        self.steps.truncate(kept);
    }

    /// Marks everything before record `next` as durable.
    fn sync(&mut self, next: u64) {
        let within = |step: &ArchiveOperation| matches!(step, ArchiveOperation::Append(record) if record.number < next);
        let last = self.steps.iter().rposition(within);
        self.synced = self.synced.max(last.map_or(0, |last| last + 1));
    }

    fn content(&self) -> Result<MemoryArchive, ArchiveUnreadable> {
        let archive = MemoryArchive::default();
        for step in &self.steps {
            match step {
                ArchiveOperation::Append(record) => archive.append(vec![record.clone()])?,
                ArchiveOperation::StartAt(number, hash) => archive.start_at(*number, *hash)?,
                ArchiveOperation::Forget(tip) => archive.forget(tip)?,
            }
        }
        Ok(archive)
    }
}

pub(super) struct ArchiveOpener(pub(super) SimDisk);

impl OpenArchive for ArchiveOpener {
    fn open(
        &self,
        _dir: &Path,
        cluster_id: &[u8; 32],
        _latch: FatalErrorLatch,
    ) -> Result<Arc<dyn Archive>, ArchiveOpenError> {
        self.archive_of(cluster_id)
    }
}

impl ArchiveOpener {
    /// Opens the archive for the current process. Unlike the real archive, it never fails in the background.
    pub(super) fn archive_of(&self, cluster_id: &[u8; 32]) -> Result<Arc<dyn Archive>, ArchiveOpenError> {
        let unusable = |reason: String| ArchiveOpenError::Unusable(reason);
        let mut state = self.0.state();
        if let Some(reason) = state.failure(state.incarnation) {
            return Err(unusable(reason));
        }
        if state.archive.cluster.get_or_insert(*cluster_id) != cluster_id {
            return Err(ArchiveOpenError::Foreign("the archive belongs to another cluster".into()));
        }
        let content = state.archive.content().map_err(|error| unusable(error.to_string()))?;
        Ok(Arc::new(SimArchive { content, disk: self.0.clone(), incarnation: state.incarnation }))
    }
}

/// One process's handle to the archive.
#[derive(Debug)]
struct SimArchive {
    content: MemoryArchive,
    disk: SimDisk,
    incarnation: u64,
}

impl SimArchive {
    /// Applies a change to the on-disk archive, or fails if the disk is not writable.
    fn change(&self, change: impl FnOnce(&mut ArchiveDisk)) -> Result<(), ArchiveUnreadable> {
        let mut state = self.disk.state();
        if let Some(reason) = state.failure(self.incarnation) {
            return Err(ArchiveUnreadable(reason));
        }
        change(&mut state.archive);
        Ok(())
    }
}

impl ArchiveLookup for SimArchive {
    fn invoice(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        self.content.invoice(tip, hash)
    }

    fn invoice_of(
        &self,
        tip: &ArchiveTip,
        key: &CircuitKey,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        self.content.invoice_of(tip, key)
    }

    fn payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.content.payment(tip, hash)
    }

    fn internal_payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.content.internal_payment(tip, hash)
    }

    fn owned_payment(
        &self,
        tip: &ArchiveTip,
        owner: ApplicationId,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.content.owned_payment(tip, owner, hash)
    }

    fn keyed_payment(
        &self,
        tip: &ArchiveTip,
        id: &[u8; 32],
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.content.keyed_payment(tip, id)
    }

    fn payment_events(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        self.content.payment_events(first_record, numbers, limit)
    }

    fn record(&self, number: u64) -> Result<(ArchiveRecord, [u8; 32]), ArchiveUnreadable> {
        self.content.record(number)
    }

    fn has_extension(&self, number: u64) -> Result<bool, ArchiveUnreadable> {
        self.content.has_extension(number)
    }
}

impl Archive for SimArchive {
    fn append(&self, records: Vec<NewRecord>) -> Result<(), ArchiveUnreadable> {
        let (end, _) = self.content.end()?;
        let new: Vec<NewRecord> = records.iter().filter(|record| record.number >= end).cloned().collect();
        self.content.append(records)?;
        self.change(|disk| disk.steps.extend(new.into_iter().map(ArchiveOperation::Append)))
    }

    fn has_room(&self) -> Result<bool, ArchiveUnreadable> {
        self.change(|_| {}).map(|()| true)
    }

    fn wait_for_room(&self) -> Result<(), ArchiveUnreadable> {
        self.change(|_| {})
    }

    fn start_at(&self, number: u64, hash: [u8; 32]) -> Result<(), ArchiveUnreadable> {
        self.content.start_at(number, hash)?;
        self.change(|disk| disk.steps.push(ArchiveOperation::StartAt(number, hash)))
    }

    fn sync(&self, next: u64) -> Result<(), ArchiveUnreadable> {
        self.content.sync(next)?;
        self.change(|disk| disk.sync(next))
    }

    fn forget(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable> {
        self.content.forget(tip)?;
        self.change(|disk| disk.steps.push(ArchiveOperation::Forget(*tip)))
    }

    fn end(&self) -> Result<(u64, [u8; 32]), ArchiveUnreadable> {
        self.content.end()
    }

    fn hash_before(&self, number: u64) -> Result<[u8; 32], ArchiveUnreadable> {
        self.content.hash_before(number)
    }

    fn check(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable> {
        self.content.check(tip)
    }

    fn invoices(
        &self,
        tip: &ArchiveTip,
        order: InvoiceOrder,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<ArchivedInvoice>, ArchiveUnreadable> {
        self.content.invoices(tip, order, numbers, newest_first, limit)
    }

    fn payments(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        self.content.payments(first_record, numbers, newest_first, limit)
    }

    fn owned(
        &self,
        records: Range<u64>,
        owner: ApplicationId,
        page: InvoicePage,
    ) -> Result<Vec<(u64, ArchiveRecord)>, ArchiveUnreadable> {
        self.content.owned(records, owner, page)
    }

    fn select(
        &self,
        tip: &ArchiveTip,
        scope: Scope,
        selection: &Selection,
        page: InvoicePage,
    ) -> Option<Vec<u64>> {
        self.content.select(tip, scope, selection, page)
    }

    fn with_key(
        &self,
        tip: &ArchiveTip,
        key: PaymentHash,
        limit: usize,
    ) -> Result<Vec<ArchiveRecord>, ArchiveUnreadable> {
        self.content.with_key(tip, key, limit)
    }

    fn parts(&self, tip: &ArchiveTip, add_index: u64) -> Result<Vec<Part>, ArchiveUnreadable> {
        self.content.parts(tip, add_index)
    }

    fn ledger_page(&self, number: u64) -> Result<Option<LedgerPage>, ArchiveUnreadable> {
        self.content.ledger_page(number)
    }

    fn events_after(
        &self,
        tip: &ArchiveTip,
        sequence: u64,
        limit: usize,
    ) -> Result<Vec<Event>, ArchiveUnreadable> {
        self.content.events_after(tip, sequence, limit)
    }

    fn chunk(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, ArchiveUnreadable> {
        self.content.chunk(from, until, bytes_max)
    }

    fn recent_invoice(&self, tip: &ArchiveTip, hash: &PaymentHash) -> Option<ArchivedInvoice> {
        self.content.recent_invoice(tip, hash)
    }
}
