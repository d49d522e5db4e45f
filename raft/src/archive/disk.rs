//! The on-disk archive.
//!
//! The archive is a single redb file, which is a copy-on-write B-tree. sled, which stores the Raft log, is unsuitable
//! here: it reads all keys at startup and keeps them in memory, which takes gigabytes for a million records. redb stays
//! within its cache and opens a file of any size in milliseconds, even after a crash.
//!
//! `append` is called while the state is locked, so it only queues records and never waits. The caller waits for queue
//! space before it takes that lock. A dedicated thread writes the queued records in batches, mostly without syncing.
//! After a crash, the file is in the state of the last sync, and replaying the Raft log recreates the later records. A
//! snapshot waits for a sync before it gets its final file name.
//!
//! Readers check the queue first, then the file. Every read verifies the record's CRC. Opening the archive verifies
//! only the last record, and a background thread then verifies all records and their index entries, and fills the catalog.
//!
//! Deleting records does not shrink the file, but the freed space is reused.
//!
//! * `backend`: file access. `store`: the tables. `record`: the record encoding. `error`: storage errors.
//! * `queue`: the write queue. `writer`: the writer thread. `check`: the integrity check. `filter`: in-memory filters
//!   that avoid reads for absent keys.

pub(super) mod backend;
mod check;
mod error;
mod filter;
mod queue;
mod record;
mod store;
mod writer;

use super::bounds::ArchiveBounds;
use super::keys::{internal_payment_key, page_key, payment_key, scoped_payment_key};
use super::records::{ALL_RECORDS, events_in, into_invoice, into_page, invoice_in, parts_in, payment_in};
use super::{Archive, ArchiveSpace, InvoiceOrder, InvoicePage, OpenArchive, Selection, missing, other};
use crate::latch::FatalErrorLatch;
use crate::machine::books::ledger::LedgerPage;
use crate::machine::model::Event;
use crate::machine::model::archive::{
    ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, ArchivedInvoice, NewRecord,
};
use crate::machine::model::parts::Part;
use crate::machine::sending::OutgoingPayment;
use crate::types::{ApplicationId, CircuitKey, PaymentHash, Scope};
use error::StoreError;
use filter::KeyFilter;
use parking_lot::{Mutex, MutexGuard};
use queue::WriteQueue;
use record::StoredRecord;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Instant;
use store::{ArchiveDatabase, InvoiceLookup, digest_of};
use writer::SharedArchiveState;

/// The reason why an archive cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveOpenError {
    /// The archive belongs to another cluster.
    #[error("{0}")]
    Foreign(String),
    /// The archive cannot be read.
    #[error("{0}")]
    Unusable(String),
}

/// Opens archives on disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskArchives;

impl OpenArchive for DiskArchives {
    fn open(
        &self,
        dir: &Path,
        cluster_id: &[u8; 32],
        latch: FatalErrorLatch,
    ) -> Result<Arc<dyn Archive>, ArchiveOpenError> {
        Ok(Arc::new(DiskArchive::open(dir, cluster_id, latch)?))
    }
}

/// An archive stored in a redb file, together with its background threads.
#[derive(Debug)]
pub(crate) struct DiskArchive {
    shared: Arc<SharedArchiveState>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The location of a listed record: the write queue or the file.
enum RecordLocation {
    Waiting(Arc<NewRecord>),
    File(u64),
}

impl DiskArchive {
    /// Opens the archive in this directory, or creates an empty one. Blocks. Later I/O errors stop the replica through
    /// `latch`.
    pub(crate) fn open(
        dir: &Path,
        cluster_id: &[u8; 32],
        latch: FatalErrorLatch,
    ) -> Result<Self, ArchiveOpenError> {
        let failed = |error: StoreError| match error {
            StoreError::Foreign => {
                ArchiveOpenError::Foreign(format!("the archive {} cannot be used: {error}", dir.display()))
            }
            error => ArchiveOpenError::Unusable(format!(
                "the archive {} cannot be used: {error}: {}",
                dir.display(),
                error.advice(&dir.join(store::FILE))
            )),
        };
        let started = Instant::now();
        let store = ArchiveDatabase::open(dir, cluster_id).map_err(failed)?;
        let (bounds, first) = ends_of(&store).map_err(failed)?;
        let filter = KeyFilter::new(store.read().and_then(|reader| reader.channels()).map_err(failed)?);
        tracing::info!(first, end = bounds.end().0, took = %format!("{}ms", started.elapsed().as_millis()), "opened the archive");
        let shared = Arc::new(SharedArchiveState::new(store, WriteQueue::new(bounds, first, filter), latch));
        let unusable = |error: &dyn std::fmt::Display| ArchiveOpenError::Unusable(error.to_string());
        shared.export();
        let spawn = |name: &str, work: fn(&SharedArchiveState)| {
            let shared = Arc::clone(&shared);
            let thread = std::thread::Builder::new().name(name.into());
            thread.spawn(move || work(&shared)).map_err(|error| unusable(&error))
        };
        let threads = vec![
            spawn("archive", SharedArchiveState::run_writer)?,
            spawn("archive-filter", |shared| shared.load_filters())?,
            spawn("archive-check", |shared| shared.check_forever())?,
        ];
        Ok(Self { shared, threads: Mutex::new(threads) })
    }

    fn queue(&self) -> Result<MutexGuard<'_, WriteQueue>, ArchiveUnreadable> {
        let queue = self.shared.queue.lock();
        queue.check()?;
        Ok(queue)
    }

    /// Runs `read` on the file. Any error stops the replica.
    fn read<T>(
        &self,
        read: impl FnOnce(&store::StoreReader) -> Result<T, StoreError>,
    ) -> Result<T, ArchiveUnreadable> {
        self.shared.with_store(|store| read(&store.read()?))
    }

    /// Returns the latest match among the records `tip.first..tip.next`, from the write queue or the file.
    fn find<'key, T>(
        &self,
        tip: &ArchiveTip,
        waiting: impl Fn(&WriteQueue) -> Option<Arc<NewRecord>>,
        lookup: impl FnOnce(&WriteQueue) -> Option<InvoiceLookup<'key>>,
        matching: impl Fn(ArchiveRecord) -> Option<T>,
    ) -> Result<Option<T>, ArchiveUnreadable> {
        if tip.first == tip.next {
            return Ok(None);
        }
        let lookup = {
            let queue = self.queue()?;
            if let Some(record) = waiting(&queue).filter(|record| tip.contains(record.number)) {
                return Ok(matching(record.record.clone()));
            }
            let Some(lookup) = lookup(&queue) else { return Ok(None) };
            lookup
        };
        self.read(|reader| {
            for number in reader.candidates(&lookup)?.into_iter().filter(|number| tip.contains(*number)) {
                if let Some(found) = matching(reader.indexed(number)?.record) {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        })
    }

    fn find_payment(
        &self,
        tip: &ArchiveTip,
        key: PaymentHash,
        is_wanted: impl Fn(&OutgoingPayment) -> bool,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let digest = digest_of(&key);
        self.find(
            tip,
            |queue| queue.waiting.of_payment(tip, key).cloned(),
            |queue| queue.lookup_hash(&digest),
            |record| payment_in(&record).filter(&is_wanted),
        )
    }

    /// Returns up to `limit` records whose index value is in `numbers` and whose record number passes, each with that
    /// value.
    fn numbered(
        &self,
        passes: impl Fn(u64) -> bool,
        (scope, order, numbers): (Scope, InvoiceOrder, RangeInclusive<u64>),
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, ArchiveRecord)>, ArchiveUnreadable> {
        let waiting: Vec<_> = {
            let queue = self.queue()?;
            let found =
                queue.waiting.numbered(scope, order, &numbers).filter(|(_, record)| passes(record.number));
            let found = found.map(|(value, record)| (value, RecordLocation::Waiting(Arc::clone(record))));
            // Applying Raft log entries needs the queue lock too, so copy at most one page of records.
            if newest_first { found.rev().take(limit).collect() } else { found.take(limit).collect() }
        };
        self.read(|reader| {
            let filed = reader.numbered(scope, order, &numbers, newest_first, limit, &passes)?;
            let mut found: BTreeMap<u64, RecordLocation> =
                filed.into_iter().map(|(value, number)| (value, RecordLocation::File(number))).collect();
            found.extend(waiting);
            let load = |(value, source)| match source {
                RecordLocation::Waiting(record) => Ok((value, record.record.clone())),
                RecordLocation::File(number) => Ok((value, reader.indexed(number)?.record)),
            };
            let found = found.into_iter();
            if newest_first {
                found.rev().take(limit).map(load).collect()
            } else {
                found.take(limit).map(load).collect()
            }
        })
    }

    /// Returns the rolling hash after a record, if the record is stored.
    fn hash_after(&self, queue: &WriteQueue, number: u64) -> Result<Option<[u8; 32]>, StoreError> {
        match queue.waiting.get(number) {
            Some(record) => Ok(Some(record.hash_after)),
            None => self.shared.try_with_store(|store| store.read()?.hash_after(number)),
        }
    }
}

impl Drop for DiskArchive {
    fn drop(&mut self) {
        self.close();
    }
}

fn ends_of(store: &ArchiveDatabase) -> Result<(ArchiveBounds, u64), StoreError> {
    let reader = store.read()?;
    let (base, end) = (reader.base()?, reader.end_before(u64::MAX)?);
    let before_base = reader.end_before(base.0)?;
    Ok((ArchiveBounds::new(end, base, before_base), reader.first()?.unwrap_or(base.0)))
}

impl ArchiveLookup for DiskArchive {
    fn invoice(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        let digest = digest_of(hash);
        self.find(
            tip,
            |queue| queue.waiting.of_hash(tip, hash).cloned(),
            |queue| queue.lookup_hash(&digest),
            |record| into_invoice(record).filter(|archived| archived.invoice.hash == *hash),
        )
    }

    fn invoice_of(
        &self,
        tip: &ArchiveTip,
        key: &CircuitKey,
    ) -> Result<Option<ArchivedInvoice>, ArchiveUnreadable> {
        self.find(
            tip,
            |queue| queue.waiting.with_htlc(key).find(|new| tip.contains(new.number)).cloned(),
            |queue| queue.lookup_htlc(key),
            |record| {
                into_invoice(record).filter(|archived| archived.htlcs.iter().any(|htlc| htlc.key == *key))
            },
        )
    }

    fn payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.find_payment(tip, payment_key(hash), |one| one.hash == *hash && !one.is_internal())
    }

    fn internal_payment(
        &self,
        tip: &ArchiveTip,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.find_payment(tip, internal_payment_key(hash), |one| one.hash == *hash && one.is_internal())
    }

    fn owned_payment(
        &self,
        tip: &ArchiveTip,
        owner: ApplicationId,
        hash: &PaymentHash,
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        let key = scoped_payment_key(Scope::Application(owner), hash);
        self.find_payment(tip, key, |one| one.hash == *hash && one.owner() == Some(owner))
    }

    fn keyed_payment(
        &self,
        tip: &ArchiveTip,
        id: &[u8; 32],
    ) -> Result<Option<OutgoingPayment>, ArchiveUnreadable> {
        self.find_payment(tip, super::keys::keyed_payment_key(id), |one| one.has_key(id))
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
        if let Some(record) = self.queue()?.waiting.get(number) {
            return Ok((record.record.clone(), record.hash_after));
        }
        let stored = self.read(|reader| reader.record(number))?;
        let StoredRecord { record, hash_after, .. } = stored.ok_or_else(|| missing(number))?;
        Ok((record, hash_after))
    }

    fn has_extension(&self, number: u64) -> Result<bool, ArchiveUnreadable> {
        if let Some(record) = self.queue()?.waiting.get(number) {
            return Ok(record.has_extension());
        }
        let stored = self.read(|reader| reader.record(number))?;
        stored.map(|stored| stored.has_extension).ok_or_else(|| missing(number))
    }
}

impl Archive for DiskArchive {
    fn append(&self, records: Vec<NewRecord>) -> Result<(), ArchiveUnreadable> {
        let started = Instant::now();
        let mut queue = self.queue()?;
        let was_empty = queue.is_empty();
        for record in records {
            if !queue.bounds.take(record.number, record.hash_after)? {
                match self.hash_after(&queue, record.number) {
                    Ok(Some(hash)) if hash == record.hash_after => continue,
                    Ok(_) => return Err(other(record.number)),
                    Err(error) => {
                        drop(queue);
                        return Err(self.shared.stop(&error));
                    }
                }
            }
            queue.push(record);
        }
        // Otherwise the writer is already gathering a batch, and has a timer for it.
        let has_work = was_empty || queue.has_batch();
        drop(queue);
        if has_work {
            self.shared.work.notify_one();
        }
        metrics::histogram!("mux_archive_append_seconds").record(started.elapsed().as_secs_f64());
        Ok(())
    }

    fn has_room(&self) -> Result<bool, ArchiveUnreadable> {
        Ok(!self.queue()?.is_full())
    }

    fn wait_for_room(&self) -> Result<(), ArchiveUnreadable> {
        let mut queue = self.queue()?;
        while queue.is_full() {
            self.shared.work.notify_one();
            self.shared.done.wait(&mut queue);
            queue.check()?;
        }
        Ok(())
    }

    fn start_at(&self, number: u64, hash: [u8; 32]) -> Result<(), ArchiveUnreadable> {
        self.queue()?.start_at(number, hash);
        self.shared.work.notify_one();
        Ok(())
    }

    fn sync(&self, next: u64) -> Result<(), ArchiveUnreadable> {
        let mut queue = self.queue()?;
        let (end, _) = queue.bounds.end();
        if end < next {
            return Err(missing(end));
        }
        let changes = queue.want_sync();
        self.shared.work.notify_one();
        while !queue.is_synced(changes) {
            self.shared.done.wait(&mut queue);
            // Stop waiting only if the archive failed. If it was merely closed, the requested sync still completes.
            if let Some(reason) = &queue.failed {
                return Err(ArchiveUnreadable(reason.clone()));
            }
        }
        Ok(())
    }

    fn forget(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable> {
        self.queue()?.forget(tip);
        self.shared.work.notify_one();
        Ok(())
    }

    fn end(&self) -> Result<(u64, [u8; 32]), ArchiveUnreadable> {
        Ok(self.queue()?.bounds.end())
    }

    fn hash_before(&self, number: u64) -> Result<[u8; 32], ArchiveUnreadable> {
        let before = number.saturating_sub(1);
        {
            let queue = self.queue()?;
            let waiting = queue.waiting.get(before).map(|record| record.hash_after);
            if let Some(hash) = queue.bounds.hash_before(number).or(waiting) {
                return Ok(hash);
            }
        }
        self.read(|reader| reader.hash_after(before))?.ok_or_else(|| missing(before))
    }

    fn check(&self, tip: &ArchiveTip) -> Result<(), ArchiveUnreadable> {
        let (bounds, first) = {
            let queue = self.queue()?;
            (queue.bounds, queue.first)
        };
        if first > tip.first {
            return Err(missing(tip.first));
        }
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
        let found = self.numbered(
            |number| tip.contains(number),
            (Scope::Cluster, order, numbers),
            newest_first,
            limit,
        )?;
        Ok(found.into_iter().filter_map(|(_, record)| into_invoice(record)).collect())
    }

    fn payments(
        &self,
        first_record: u64,
        numbers: RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
    ) -> Result<Vec<(u64, OutgoingPayment)>, ArchiveUnreadable> {
        let passes = |number| number >= first_record;
        let found =
            self.numbered(passes, (Scope::Cluster, InvoiceOrder::Payments, numbers), newest_first, limit)?;
        Ok(found
            .into_iter()
            .filter_map(|(sequence, record)| Some((sequence, payment_in(&record)?)))
            .collect())
    }

    fn owned(
        &self,
        records: Range<u64>,
        owner: ApplicationId,
        page: InvoicePage,
    ) -> Result<Vec<(u64, ArchiveRecord)>, ArchiveUnreadable> {
        let index = (Scope::Application(owner), page.order, page.first..=page.last);
        self.numbered(|number| records.contains(&number), index, page.newest_first, page.limit)
    }

    fn select(
        &self,
        tip: &ArchiveTip,
        scope: Scope,
        selection: &Selection,
        page: InvoicePage,
    ) -> Option<Vec<u64>> {
        let queue = self.shared.queue.lock();
        (self.is_checked() && queue.bounds.end().0 == tip.next)
            .then(|| queue.catalog.select(scope, selection, page))
    }

    fn with_key(
        &self,
        tip: &ArchiveTip,
        key: PaymentHash,
        limit: usize,
    ) -> Result<Vec<ArchiveRecord>, ArchiveUnreadable> {
        let digest = digest_of(&key);
        let (mut found, lookup): (BTreeMap<_, _>, _) = {
            let queue = self.queue()?;
            let waiting = queue.waiting.with_key(tip, key).take(limit);
            (waiting.map(|new| (new.number, new.record.clone())).collect(), queue.lookup_hash(&digest))
        };
        if let Some(lookup) = lookup {
            found.extend(self.read(|reader| {
                let numbers = reader.candidates(&lookup)?.into_iter().filter(|number| tip.contains(*number));
                numbers
                    .take(limit)
                    .map(|number| Ok((number, reader.indexed(number)?.record)))
                    .collect::<Result<Vec<_>, _>>()
            })?);
        }
        Ok(found.into_values().rev().take(limit).collect())
    }

    fn parts(&self, tip: &ArchiveTip, add_index: u64) -> Result<Vec<Part>, ArchiveUnreadable> {
        let index = (Scope::Cluster, InvoiceOrder::Parts, add_index..=add_index);
        let found = self.numbered(|number| tip.contains(number), index, false, 1)?;
        Ok(found.iter().flat_map(|(_, record)| parts_in(record)).cloned().collect())
    }

    fn ledger_page(&self, number: u64) -> Result<Option<LedgerPage>, ArchiveUnreadable> {
        let digest = digest_of(&page_key(number));
        self.find(
            &ALL_RECORDS,
            |queue| queue.waiting.of_page(number).cloned(),
            |queue| queue.lookup_hash(&digest),
            |record| into_page(record).filter(|page| page.number == number),
        )
    }

    fn events_after(
        &self,
        tip: &ArchiveTip,
        sequence: u64,
        limit: usize,
    ) -> Result<Vec<Event>, ArchiveUnreadable> {
        let waiting: Vec<Arc<NewRecord>> = {
            let queue = self.queue()?;
            let records = queue.waiting.events_after(sequence).map(|(_, record)| record);
            records.filter(|record| tip.contains(record.number)).cloned().collect()
        };
        let mut events = BTreeMap::new();
        let keep = |events: &mut BTreeMap<u64, Event>, record: &ArchiveRecord| {
            events.extend(events_in(record, sequence).map(|event| (event.sequence, event)));
        };
        self.read(|reader| {
            reader.events_after(sequence, |stored| {
                if tip.contains(stored.number) {
                    keep(&mut events, &stored.record);
                }
                events.len() < limit
            })
        })?;
        waiting.iter().for_each(|record| keep(&mut events, &record.record));
        Ok(events.into_values().take(limit).collect())
    }

    fn chunk(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, ArchiveUnreadable> {
        let waiting: BTreeMap<u64, Arc<NewRecord>> = {
            let queue = self.queue()?;
            queue.waiting.range(from, until).map(|(number, record)| (number, Arc::clone(record))).collect()
        };
        let mut chunk = self.read(|reader| reader.chunk(from, until, bytes_max))?;
        let mut bytes: usize = chunk.iter().map(Vec::len).sum();
        let next = from.saturating_add(u64::try_from(chunk.len()).unwrap_or(u64::MAX));
        for number in next..until {
            let Some(record) = waiting.get(&number) else { break };
            bytes = bytes.saturating_add(record.bytes.len());
            if bytes > bytes_max && !chunk.is_empty() {
                break;
            }
            chunk.push(record.bytes.clone());
        }
        if chunk.is_empty() && from < until { Err(missing(from)) } else { Ok(chunk) }
    }

    fn recent_invoice(&self, tip: &ArchiveTip, hash: &PaymentHash) -> Option<ArchivedInvoice> {
        let record = self.shared.queue.lock().waiting.of_hash(tip, hash).cloned();
        record.and_then(|record| invoice_in(&record.record))
    }

    fn is_checked(&self) -> bool {
        self.shared.checked.load(Ordering::Acquire)
    }

    fn space(&self) -> ArchiveSpace {
        let queued_bytes = self.shared.queue.lock().stored_bytes();
        let reusable_bytes = self.shared.store.read().as_ref().map_or(0, ArchiveDatabase::reusable_bytes);
        ArchiveSpace { queued_bytes, reusable_bytes }
    }

    fn close(&self) {
        self.shared.queue.lock().closing = true;
        self.shared.work.notify_all();
        self.shared.done.notify_all();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            if thread.join().is_err() {
                tracing::error!("an archive background thread panicked");
            }
        }
    }
}
