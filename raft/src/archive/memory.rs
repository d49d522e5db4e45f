use super::bounds::ArchiveBounds;
use super::catalog::{Catalog, CatalogEntry, Selection};
use super::keys::{internal_payment_key, payment_key, scoped_payment_key};
use super::records::{RecordMap, events_in, into_page, invoice_in, parts_in, payment_in};
use super::{Archive, ArchiveOpenError, InvoiceOrder, InvoicePage, OpenArchive, missing, other};
use crate::latch::FatalErrorLatch;
use crate::machine::books::ledger::LedgerPage;
use crate::machine::model::Event;
use crate::machine::model::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, ArchivedInvoice, NewRecord,
};
use crate::machine::model::parts::Part;
use crate::machine::sending::OutgoingPayment;
use crate::types::{ApplicationId, CircuitKey, PaymentHash, Scope};
use parking_lot::RwLock;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

/// An in-memory archive for tests and simulations. It can simulate a power cut.
#[derive(Debug, Default)]
pub struct MemoryArchive {
    inner: RwLock<ArchiveContents>,
}

#[derive(Debug, Default)]
struct ArchiveContents {
    records: RecordMap,
    /// It keeps the pruned records, as that of the disk does for a while.
    catalog: Catalog,
    bounds: ArchiveBounds,
    /// The bounds at the last sync.
    synced: ArchiveBounds,
    /// The records pruned since the last sync.
    forgotten: Vec<Arc<NewRecord>>,
}

impl MemoryArchive {
    /// Simulates a power cut by undoing all appends, skips and pruning since the last sync. The archive can then be
    /// opened again.
    pub fn power_cut(&self) {
        let mut inner = self.inner.write();
        let ArchiveContents { records, synced, forgotten, .. } = std::mem::take(&mut *inner);
        let mut kept: Vec<_> = records.range(0, u64::MAX).map(|(_, record)| Arc::clone(record)).collect();
        kept.extend(forgotten);
        kept.retain(|record| synced.has_had(record.number));
        kept.sort_unstable_by_key(|record| record.number);
        *inner = ArchiveContents { bounds: synced, synced, ..ArchiveContents::default() };
        kept.into_iter().for_each(|record| inner.insert(record));
    }
}

/// Every call opens the same archive with its records intact, as after a replica restart.
impl OpenArchive for Arc<MemoryArchive> {
    fn open(
        &self,
        _dir: &Path,
        _cluster_id: &[u8; 32],
        _latch: FatalErrorLatch,
    ) -> Result<Arc<dyn Archive>, ArchiveOpenError> {
        Ok(Self::clone(self) as Arc<dyn Archive>)
    }
}

impl ArchiveContents {
    fn invoice(tip: &ArchiveTip, record: Option<&Arc<NewRecord>>) -> Option<ArchivedInvoice> {
        invoice_in(&record.filter(|record| tip.contains(record.number))?.record)
    }

    fn insert(&mut self, record: Arc<NewRecord>) {
        CatalogEntry::of(&record.record).inspect(|entry| self.catalog.insert(entry));
        self.records.insert(record);
    }

    fn push(&mut self, record: NewRecord) -> Result<(), ArchiveUnreadable> {
        let number = record.number;
        if self.bounds.take(number, record.hash_after)? {
            self.insert(Arc::new(record));
            return Ok(());
        }
        let same = self.records.get(number).is_some_and(|known| known.hash_after == record.hash_after);
        if same { Ok(()) } else { Err(other(number)) }
    }
}

impl ArchiveLookup for MemoryArchive {
    fn invoice(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        let inner = self.inner.read();
        Ok(ArchiveContents::invoice(tip, inner.records.of_hash(tip, hash)))
    }

    fn invoice_of(
        &self,
        tip: &ArchiveTip,
        key: &CircuitKey,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        let inner = self.inner.read();
        Ok(ArchiveContents::invoice(tip, inner.records.with_htlc(key).find(|new| tip.contains(new.number))))
    }

    fn payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        Ok(self
            .inner
            .read()
            .records
            .of_payment(tip, payment_key(hash))
            .and_then(|new| payment_in(&new.record)))
    }

    fn internal_payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        Ok(self
            .inner
            .read()
            .records
            .of_payment(tip, internal_payment_key(hash))
            .and_then(|new| payment_in(&new.record)))
    }

    fn owned_payment(
        &self,
        tip: &ArchiveTip,
        owner: ApplicationId,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let key = scoped_payment_key(Scope::Application(owner), hash);
        Ok(self.inner.read().records.of_payment(tip, key).and_then(|new| payment_in(&new.record)))
    }

    fn keyed_payment(
        &self,
        tip: &ArchiveTip,
        id: &[u8; 32],
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let key = super::keys::keyed_payment_key(id);
        Ok(self.inner.read().records.of_payment(tip, key).and_then(|new| payment_in(&new.record)))
    }

    fn payment_events(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        self.payments(first_record, numbers, false, limit)
    }

    fn record(&self, number: u64) -> Result<(ArchiveRecord, [u8; 32]), ArchiveUnreadable> {
        let inner = self.inner.read();
        let record = inner.records.get(number).ok_or_else(|| missing(number))?;
        Ok((record.record.clone(), record.hash_after))
    }

    fn has_extension(&self, number: u64) -> Result<bool, ArchiveUnreadable> {
        self.inner
            .read()
            .records
            .get(number)
            .map(|record| record.has_extension())
            .ok_or_else(|| missing(number))
    }
}

impl Archive for MemoryArchive {
    fn append(&self, records: Vec<NewRecord>) -> Result<(), ArchiveUnreadable> {
        let mut inner = self.inner.write();
        records.into_iter().try_for_each(|record| inner.push(record))
    }

    fn has_room(&self) -> Result<bool, ArchiveUnreadable> {
        Ok(true)
    }

    fn wait_for_room(&self) -> Result<(), ArchiveUnreadable> {
        Ok(())
    }

    fn start_at(&self, number: u64, hash: [u8; 32]) -> Result<(), ArchiveUnreadable> {
        self.inner.write().bounds.start_at(number, hash);
        Ok(())
    }

    fn sync(&self, next: u64) -> Result<(), ArchiveUnreadable> {
        let mut inner = self.inner.write();
        let (end, _) = inner.bounds.end();
        if end < next {
            return Err(missing(end));
        }
        inner.synced = inner.bounds;
        inner.forgotten.clear();
        Ok(())
    }

    fn forget(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable> {
        let mut inner = self.inner.write();
        inner.bounds.forget(tip);
        let first = tip.first.saturating_sub(1);
        let forgotten: Vec<_> = inner.records.range(0, first).map(|(_, record)| Arc::clone(record)).collect();
        inner.forgotten.extend(forgotten);
        inner.records.remove_before(first);
        Ok(())
    }

    fn end(&self) -> Result<(u64, [u8; 32]), ArchiveUnreadable> {
        Ok(self.inner.read().bounds.end())
    }

    fn hash_before(&self, number: u64) -> Result<[u8; 32], ArchiveUnreadable> {
        let inner = self.inner.read();
        if let Some(hash) = inner.bounds.hash_before(number) {
            return Ok(hash);
        }
        let before = inner.records.get(number.saturating_sub(1)).map(|record| record.hash_after);
        before.ok_or_else(|| missing(number.saturating_sub(1)))
    }

    fn check(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable> {
        let bounds = self.inner.read().bounds;
        bounds.check(tip, |number| self.hash_before(number))
    }

    fn invoices(
        &self,
        tip: &ArchiveTip,
        order: InvoiceOrder,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<ArchivedInvoice>, ArchiveUnreadable> {
        let inner = self.inner.read();
        let found = inner.records.numbered(Scope::Cluster, order, &numbers);
        let invoice = |(_, record): (u64, &Arc<NewRecord>)| ArchiveContents::invoice(tip, Some(record));
        Ok(if newest_first {
            found.rev().filter_map(invoice).take(limit).collect()
        } else {
            found.filter_map(invoice).take(limit).collect()
        })
    }

    fn payments(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        let inner = self.inner.read();
        let found = inner.records.numbered(Scope::Cluster, InvoiceOrder::Payments, &numbers);
        let found = found.filter(|(_, new)| new.number >= first_record);
        let found = found.filter_map(|(sequence, new)| Some((sequence, payment_in(&new.record)?)));
        Ok(if newest_first { found.rev().take(limit).collect() } else { found.take(limit).collect() })
    }

    fn owned(
        &self,
        records: Range<u64>,
        owner: ApplicationId,
        page: InvoicePage,
    ) -> Result<Vec<(u64, ArchiveRecord)>, ArchiveUnreadable> {
        let (inner, numbers) = (self.inner.read(), page.first..=page.last);
        let found = inner.records.numbered(Scope::Application(owner), page.order, &numbers);
        let found = found.filter(|(_, new)| records.contains(&new.number));
        let found = found.map(|(value, new)| (value, new.record.clone()));
        Ok(if page.newest_first {
            found.rev().take(page.limit).collect()
        } else {
            found.take(page.limit).collect()
        })
    }

    fn select(
        &self,
        tip: &ArchiveTip,
        scope: Scope,
        selection: &Selection,
        page: InvoicePage,
    ) -> Option<Vec<u64>> {
        let inner = self.inner.read();
        (inner.bounds.end().0 == tip.next).then(|| inner.catalog.select(scope, selection, page))
    }

    fn with_key(
        &self,
        tip: &ArchiveTip,
        key: PaymentHash,
        limit: usize,
    ) -> Result<Vec<ArchiveRecord>, ArchiveUnreadable> {
        Ok(self.inner.read().records.with_key(tip, key).take(limit).map(|new| new.record.clone()).collect())
    }

    fn parts(&self, tip: &ArchiveTip, add_index: u64) -> Result<Vec<Part>, ArchiveUnreadable> {
        let (inner, numbers) = (self.inner.read(), add_index..=add_index);
        let found = inner
            .records
            .numbered(Scope::Cluster, InvoiceOrder::Parts, &numbers)
            .filter(|(_, new)| tip.contains(new.number));
        Ok(found.flat_map(|(_, new)| parts_in(&new.record)).cloned().collect())
    }

    fn ledger_page(&self, number: u64) -> Result<Option<LedgerPage>, ArchiveUnreadable> {
        Ok(self.inner.read().records.of_page(number).and_then(|new| into_page(new.record.clone())))
    }

    fn events_after(
        &self,
        tip: &ArchiveTip,
        sequence: u64,
        limit: usize,
    ) -> Result<Vec<Event>, ArchiveUnreadable> {
        let inner = self.inner.read();
        let records = inner.records.events_after(sequence).map(|(_, record)| record);
        let records = records.filter(|record| tip.contains(record.number));
        Ok(records.flat_map(|record| events_in(&record.record, sequence)).take(limit).collect())
    }

    fn chunk(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, ArchiveUnreadable> {
        let inner = self.inner.read();
        let mut chunk = Vec::new();
        let mut bytes = 0_usize;
        for number in from..until {
            let record = inner.records.get(number).ok_or_else(|| missing(number))?;
            bytes = bytes.saturating_add(record.bytes.len());
            if bytes > bytes_max && !chunk.is_empty() {
                break;
            }
            chunk.push(record.bytes.clone());
        }
        Ok(chunk)
    }

    fn recent_invoice(&self, tip: &ArchiveTip, hash: &PaymentHash) -> Option<ArchivedInvoice> {
        self.invoice(tip, hash).ok().flatten()
    }
}
