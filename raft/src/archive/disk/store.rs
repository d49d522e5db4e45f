mod indexes;
mod reusable;

use super::backend::{self, recorded_damage};
use super::error::StoreError;
use super::record::{self, StoredRecord};
use crate::archive::catalog::CatalogEntry;
use crate::archive::keys::OwnedKeys;
use crate::archive::{InvoiceOrder, RecordKeys};
use crate::machine::model::archive::NewRecord;
use crate::types::{CircuitKey, PaymentHash, Scope};
use redb::{
    Database, Durability, ReadOnlyTable, ReadTransaction, ReadableDatabase as _, ReadableTable as _, Table,
    TableDefinition, WriteTransaction,
};
use reusable::ReusableSpace;
use sha2::{Digest as _, Sha256};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::ops::{Bound, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

/// The size of redb's page cache in bytes. The operating system caches the rest of the file.
const CACHE_BYTES: usize = 32 << 20;

/// The format version of the tables.
const FORMAT: u8 = 1;

/// The tables of [`FORMAT`] without any rows, as redb 3.1 creates and compacts them. Every new file starts as this one,
/// because redb 4.2 and later would give the tables type names that an earlier reader of this format cannot decode.
const EMPTY_TABLES: &[u8] = include_bytes!("empty.redb");

pub(super) const FILE: &str = "records.redb";
const UNFINISHED: &str = "records.tmp";

/// The records: record number → [`StoredRecord`].
const RECORDS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("records");
/// The payment hash index, a set of [`HashKey`]s.
const HASHES: TableDefinition<'_, &[u8; HASH_KEY_LEN], ()> = TableDefinition::new("hashes");
/// The HTLC index, a set of [`HtlcKey`]s.
const HTLCS: TableDefinition<'_, &[u8; HTLC_KEY_LEN], ()> = TableDefinition::new("htlcs");
/// The invoice number index: (tag of the [`InvoiceOrder`], index value) → record number.
const NUMBERS: TableDefinition<'_, (u8, u64), u64> = TableDefinition::new("numbers");
/// The index of owned records: [`OwnedKey`] → record number. A file of version 0.7 gets it at its next write.
const OWNED: TableDefinition<'_, OwnedKey, u64> = TableDefinition::new("owned");
/// The event index: sequence number of a record's first event → record number.
const EVENTS: TableDefinition<'_, u64, u64> = TableDefinition::new("events");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

const META_FORMAT: &str = "format";
const META_CLUSTER: &str = "cluster";
const META_BASE: &str = "base";

/// A lookup of an archived invoice by payment hash or HTLC. Index keys use shortened digests, which can collide, so the
/// caller must verify each candidate record.
pub(super) enum InvoiceLookup<'key> {
    /// A payment hash digest and the runs (see [`RUN_RECORDS`]) to search. `None` searches all runs.
    Hash(&'key HashDigest, Option<Vec<u64>>),
    Htlc(&'key CircuitKey),
}

/// The number of consecutive records (a "run") whose hashes are stored together in the B-tree. Hashes are random, so
/// without runs each insert would touch a different page, and writes would slow down as the archive grows.
pub(super) const RUN_RECORDS: u64 = 1 << 17;

/// A key of the payment hash index: run ‖ [`HashDigest`] ‖ record number, big-endian.
pub(super) type HashKey = [u8; HASH_KEY_LEN];
const HASH_KEY_LEN: usize = 8 + 16 + 8;

/// A key of the HTLC index: [`ChannelKey`] ‖ HTLC id ‖ record number, big-endian. A channel's consecutive HTLCs are
/// adjacent.
type HtlcKey = [u8; HTLC_KEY_LEN];
const HTLC_KEY_LEN: usize = 4 + 8 + 8 + 8;

/// A key of the index of owned records: the application, the tag of the [`InvoiceOrder`], and the index value.
type OwnedKey = (u32, u8, u64);

/// A truncated SHA-256 digest of a payment hash. Hashing again keeps callers from choosing the index key.
pub(super) type HashDigest = [u8; 16];

/// A page of the hash index: digests with their record numbers, and the last key read.
pub(super) type DigestPage = (Vec<(HashDigest, u64)>, Option<HashKey>);

/// A channel in the HTLC index: a short digest of the node's key, and the channel id.
pub(super) type ChannelKey = ([u8; 4], u64);

pub(super) fn digest_of(hash: &PaymentHash) -> HashDigest {
    leading(&Sha256::digest(hash.0))
}

pub(super) fn channel_of(htlc: &CircuitKey) -> ChannelKey {
    (leading(&Sha256::digest(htlc.node.0)), htlc.chan_id)
}

fn hash_key(digest: &HashDigest, number: u64) -> HashKey {
    run_key(number / RUN_RECORDS, digest, number)
}

fn run_key(run: u64, digest: &HashDigest, number: u64) -> HashKey {
    let mut key = [0; HASH_KEY_LEN];
    fill(&mut key, &[&run.to_be_bytes(), digest, &number.to_be_bytes()]);
    key
}

fn digest_in(key: &HashKey) -> (HashDigest, u64) {
    let (_, rest) = key.split_at(8);
    let (digest, number) = rest.split_at(16);
    (leading(digest), u64::from_be_bytes(leading(number)))
}

fn htlc_key((node, chan_id): ChannelKey, htlc_id: u64, number: u64) -> HtlcKey {
    let mut key = [0; HTLC_KEY_LEN];
    let [chan_id, htlc_id, number] = [chan_id, htlc_id, number].map(u64::to_be_bytes);
    fill(&mut key, &[&node, &chan_id, &htlc_id, &number]);
    key
}

fn key_of(htlc: &CircuitKey, number: u64) -> HtlcKey {
    htlc_key(channel_of(htlc), htlc.htlc_id, number)
}

fn htlc_of(key: &HtlcKey) -> (ChannelKey, u64) {
    let (node, rest) = key.split_at(4);
    let (chan_id, rest) = rest.split_at(8);
    let number = |bytes: &[u8]| u64::from_be_bytes(leading(bytes));
    ((leading(node), number(chan_id)), number(rest))
}

fn leading<const LEN: usize>(bytes: &[u8]) -> [u8; LEN] {
    bytes.first_chunk().copied().unwrap_or([0; LEN])
}

fn fill(key: &mut [u8], parts: &[&[u8]]) {
    key.iter_mut().zip(parts.iter().copied().flatten()).for_each(|(to, from)| *to = *from);
}

/// The changes to commit in one transaction.
#[derive(Debug, Default)]
pub(super) struct StoreChanges {
    pub(super) records: Vec<Arc<NewRecord>>,
    /// The record number and rolling hash at which the archive resumes after a gap, if they have changed.
    pub(super) base: Option<(u64, [u8; 32])>,
    /// Whether to sync, which makes this and all earlier transactions durable.
    pub(super) durable: bool,
}

/// The archive's redb database, which hides the tables from the rest of the archive.
pub(super) struct ArchiveDatabase {
    database: Database,
    path: Arc<Path>,
    reusable: ReusableSpace,
}

impl std::fmt::Debug for ArchiveDatabase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("path", &self.path).finish_non_exhaustive()
    }
}

impl ArchiveDatabase {
    /// Opens or creates the database. Reads only a few pages, regardless of the file's size.
    pub(super) fn open(dir: &Path, cluster_id: &[u8; 32]) -> Result<Self, StoreError> {
        if let Some(reason) = recorded_damage(dir)? {
            let note = backend::damage_marker_path(dir);
            let message = format!("damage was detected earlier and recorded in {}: {reason}", note.display());
            return Err(StoreError::Damaged(message));
        }
        let path = dir.join(FILE);
        if !path.exists() {
            create(dir, &path, cluster_id)?;
        }
        let database = backend::open(&path, CACHE_BYTES)?;
        let meta = database.begin_read()?.open_table(META)?;
        let store = Self { database, path: path.into(), reusable: ReusableSpace::load(&meta)? };
        let format = meta.get(META_FORMAT)?.map(|format| format.value().to_vec());
        if format.as_deref() != Some(&[FORMAT]) {
            let format = mux_raft_io::list(format.unwrap_or_default());
            return Err(StoreError::Damaged(format!(
                "unsupported format {format}, this version supports {FORMAT}"
            )));
        }
        if meta.get(META_CLUSTER)?.is_none_or(|cluster| cluster.value() != cluster_id) {
            return Err(StoreError::Foreign);
        }
        Ok(store)
    }

    pub(super) fn path(&self) -> &Arc<Path> {
        &self.path
    }

    /// Returns the file size in bytes, or `None` if it cannot be determined.
    pub(super) fn bytes(&self) -> Option<u64> {
        fs::metadata(&self.path).ok().map(|metadata| metadata.len())
    }

    pub(super) fn write(&self, changes: &StoreChanges) -> Result<(), StoreError> {
        let transaction = self.begin(changes.durable)?;
        {
            let mut tables = WriteTables::open(&transaction)?;
            let (mut hashes, mut htlcs) = (Vec::new(), Vec::new());
            for new in &changes.records {
                let bytes = record::encode(new.number, &new.hash_after, &new.bytes);
                tables.records.insert(new.number, bytes.as_slice())?;
                let keys = RecordKeys::of(&new.record);
                let owned = OwnedKeys::of(&new.record);
                let hash_keys = keys.hash.into_iter().chain(owned.hashes);
                hashes.extend(hash_keys.map(|hash| hash_key(&digest_of(&hash), new.number)));
                htlcs.extend(keys.htlcs.iter().map(|htlc| key_of(htlc, new.number)));
                for (order, value) in keys.numbers {
                    tables.numbers.insert((tag(order), value), new.number)?;
                }
                for (owner, order, value) in owned.numbers {
                    tables.owned.insert((owner.get(), tag(order), value), new.number)?;
                }
                if let Some(first) = keys.first_event {
                    tables.events.insert(first, new.number)?;
                }
            }
            // Insert in key order, so that adjacent keys go to the same page.
            hashes.sort_unstable();
            htlcs.sort_unstable();
            for key in &hashes {
                tables.hashes.insert(key, ())?;
            }
            for key in &htlcs {
                tables.htlcs.insert(key, ())?;
            }
            if let Some((number, hash)) = changes.base {
                let bytes = [number.to_be_bytes().as_slice(), &hash].concat();
                transaction.open_table(META)?.insert(META_BASE, bytes.as_slice())?;
            }
        }
        self.reusable.take(&transaction, changes.records.iter().map(|new| new.bytes.len()))?;
        Ok(transaction.commit()?)
    }

    /// Deletes up to `most` records before record `before`. Returns the number of the first remaining record, and
    /// the deleted records of which there is no later copy.
    pub(super) fn delete(
        &self,
        before: u64,
        most: usize,
    ) -> Result<(Option<u64>, Vec<CatalogEntry>), StoreError> {
        let (transaction, mut gone) = (self.begin(false)?, Vec::new());
        let first = {
            let mut tables = WriteTables::open(&transaction)?;
            let (mut to_delete, mut sizes) = (Vec::with_capacity(most), Vec::with_capacity(most));
            for entry in tables.records.range(..before)?.take(most) {
                let (number, value) = entry?;
                to_delete.push(StoredRecord::decode(number.value(), value.value())?);
                sizes.push(record::bytes_of(number.value(), value.value())?.len());
            }
            self.reusable.add(&transaction, sizes.into_iter())?;
            for stored in &to_delete {
                if tables.delete(stored)? {
                    gone.extend(CatalogEntry::of(&stored.record));
                }
            }
            let first = tables.records.first()?;
            first.map(|(number, _)| number.value())
        };
        transaction.commit()?;
        Ok((first, gone))
    }

    pub(super) fn read(&self) -> Result<StoreReader, StoreError> {
        Ok(StoreReader { transaction: self.database.begin_read()?, records: OnceCell::new() })
    }

    /// Begins a write transaction. A durable transaction also makes all earlier ones durable. It saves the allocator
    /// state too, so that opening the file after a crash needs no scan for free space.
    fn begin(&self, durable: bool) -> Result<WriteTransaction, StoreError> {
        let mut transaction = self.database.begin_write()?;
        if durable {
            transaction.set_quick_repair(true);
        } else {
            transaction.set_durability(Durability::None)?;
        }
        Ok(transaction)
    }
}

/// Creates the database under a temporary name and renames it, so that a file with the final name is always complete.
fn create(dir: &Path, path: &Path, cluster_id: &[u8; 32]) -> Result<(), StoreError> {
    fs::create_dir_all(dir)?;
    let unfinished = dir.join(UNFINISHED);
    fs::write(&unfinished, EMPTY_TABLES)?;
    let database = backend::open(&unfinished, CACHE_BYTES)?;
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    {
        let mut meta = transaction.open_table(META)?;
        meta.insert(META_FORMAT, [FORMAT].as_slice())?;
        meta.insert(META_CLUSTER, cluster_id.as_slice())?;
    }
    transaction.commit()?;
    drop(database);
    fs::rename(&unfinished, path)?;
    for dir in [Some(dir), dir.parent()].into_iter().flatten() {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

fn tag(order: InvoiceOrder) -> u8 {
    match order {
        InvoiceOrder::Added => 1,
        InvoiceOrder::Decided => 2,
        InvoiceOrder::Settled => 3,
        InvoiceOrder::Resting => 4,
        InvoiceOrder::Payments => 5,
        InvoiceOrder::Parts => 6,
    }
}

struct WriteTables<'txn> {
    records: Table<'txn, u64, &'static [u8]>,
    hashes: Table<'txn, &'static HashKey, ()>,
    htlcs: Table<'txn, &'static HtlcKey, ()>,
    numbers: Table<'txn, (u8, u64), u64>,
    owned: Table<'txn, OwnedKey, u64>,
    events: Table<'txn, u64, u64>,
}

impl<'txn> WriteTables<'txn> {
    fn open(transaction: &'txn WriteTransaction) -> Result<Self, StoreError> {
        Ok(Self {
            records: transaction.open_table(RECORDS)?,
            hashes: transaction.open_table(HASHES)?,
            htlcs: transaction.open_table(HTLCS)?,
            numbers: transaction.open_table(NUMBERS)?,
            owned: transaction.open_table(OWNED)?,
            events: transaction.open_table(EVENTS)?,
        })
    }

    /// Returns whether the record was the last one with its numbers.
    fn delete(&mut self, stored: &StoredRecord) -> Result<bool, StoreError> {
        let (keys, mut is_last) = (RecordKeys::of(&stored.record), true);
        let owned = OwnedKeys::of(&stored.record);
        for hash in keys.hash.iter().chain(&owned.hashes) {
            self.hashes.remove(&hash_key(&digest_of(hash), stored.number))?;
        }
        for htlc in &keys.htlcs {
            self.htlcs.remove(&key_of(htlc, stored.number))?;
        }
        for (order, value) in keys.numbers {
            // A pruned payment has a later record, which has taken over its index entries.
            if self.numbers.get((tag(order), value))?.is_some_and(|found| found.value() == stored.number) {
                self.numbers.remove((tag(order), value))?;
            } else {
                is_last = false;
            }
        }
        for (owner, order, value) in owned.numbers {
            let key = (owner.get(), tag(order), value);
            if self.owned.get(key)?.is_some_and(|found| found.value() == stored.number) {
                self.owned.remove(key)?;
            } else {
                is_last = false;
            }
        }
        if let Some(first) = keys.first_event {
            self.events.remove(first)?;
        }
        self.records.remove(stored.number)?;
        Ok(is_last)
    }
}

/// A read transaction: a consistent view of the file.
pub(super) struct StoreReader {
    transaction: ReadTransaction,
    /// Opening a table takes longer than reading a record.
    records: OnceCell<ReadOnlyTable<u64, &'static [u8]>>,
}

impl StoreReader {
    fn records(&self) -> Result<&ReadOnlyTable<u64, &'static [u8]>, StoreError> {
        if let Some(table) = self.records.get() {
            return Ok(table);
        }
        let table = self.transaction.open_table(RECORDS)?;
        Ok(self.records.get_or_init(|| table))
    }

    pub(super) fn base(&self) -> Result<(u64, [u8; 32]), StoreError> {
        let meta = self.transaction.open_table(META)?;
        let Some(value) = meta.get(META_BASE)? else { return Ok((0, [0; 32])) };
        let damaged =
            || StoreError::Damaged("the record number at which the archive starts is unreadable".into());
        let (number, hash) = value.value().split_first_chunk::<8>().ok_or_else(damaged)?;
        Ok((u64::from_be_bytes(*number), hash.try_into().map_err(|_| damaged())?))
    }

    pub(super) fn first(&self) -> Result<Option<u64>, StoreError> {
        Ok(self.records()?.first()?.map(|(number, _)| number.value()))
    }

    /// Returns the number that follows the last record before `number`, and the rolling hash after that record.
    pub(super) fn end_before(&self, number: u64) -> Result<(u64, [u8; 32]), StoreError> {
        let table = self.records()?;
        let Some(last) = table.range(..number)?.next_back() else { return Ok((0, [0; 32])) };
        let (number, value) = last?;
        let stored = StoredRecord::decode(number.value(), value.value())?;
        Ok((stored.number.saturating_add(1), stored.hash_after))
    }

    pub(super) fn record(&self, number: u64) -> Result<Option<StoredRecord>, StoreError> {
        let table = self.records()?;
        let found = table.get(number)?;
        found.map(|value| StoredRecord::decode(number, value.value())).transpose()
    }

    /// Returns a record that an index refers to. A missing record means that the file is damaged.
    pub(super) fn indexed(&self, number: u64) -> Result<StoredRecord, StoreError> {
        self.record(number)?.ok_or_else(|| StoreError::Damaged(format!("record {number} is missing")))
    }

    /// Returns the rolling hash after a record, without decoding the record.
    pub(super) fn hash_after(&self, number: u64) -> Result<Option<[u8; 32]>, StoreError> {
        let table = self.records()?;
        let found = table.get(number)?;
        found.map(|value| record::hash_after(number, value.value())).transpose()
    }

    /// Returns the numbers of the records that may match the lookup, newest first.
    pub(super) fn candidates(&self, lookup: &InvoiceLookup<'_>) -> Result<Vec<u64>, StoreError> {
        match lookup {
            InvoiceLookup::Hash(digest, runs) => {
                let table = self.transaction.open_table(HASHES)?;
                let runs = runs.clone().map_or_else(|| all_runs(&table), Ok)?;
                let mut found = Vec::new();
                for run in runs {
                    let (first, last) = (run_key(run, digest, 0), run_key(run, digest, u64::MAX));
                    found.extend(numbers(table.range(&first..=&last)?)?);
                }
                Ok(found)
            }
            InvoiceLookup::Htlc(htlc) => {
                let (first, last) = (key_of(htlc, 0), key_of(htlc, u64::MAX));
                let table = self.transaction.open_table(HTLCS)?;
                numbers(table.range(&first..=&last)?)
            }
        }
    }

    /// Returns the highest archived HTLC id of each channel. Reads only a few pages per channel.
    pub(super) fn channels(&self) -> Result<HashMap<ChannelKey, u64>, StoreError> {
        let table = self.transaction.open_table(HTLCS)?;
        let mut channels = HashMap::new();
        let mut next = table.first()?;
        while let Some((key, ())) = next.map(|(key, value)| (*key.value(), value.value())) {
            let (channel, _) = htlc_of(&key);
            let end = htlc_key(channel, u64::MAX, u64::MAX);
            if let Some(last) = table.range(&key..=&end)?.next_back() {
                channels.insert(channel, htlc_of(last?.0.value()).1);
            }
            next = table.range((Bound::Excluded(&end), Bound::Unbounded))?.next().transpose()?;
        }
        Ok(channels)
    }

    /// Returns up to `most` entries of the hash index after the key `after`, and the key after which to continue.
    pub(super) fn digests(&self, after: Option<&HashKey>, most: usize) -> Result<DigestPage, StoreError> {
        let table = self.transaction.open_table(HASHES)?;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let (mut digests, mut last) = (Vec::with_capacity(most), None);
        for entry in table.range((start, Bound::Unbounded))?.take(most) {
            let (key, _) = entry?;
            digests.push(digest_in(key.value()));
            last = Some(*key.value());
        }
        Ok((digests, last))
    }

    /// Returns up to `limit` pairs of (index value, record number) in the range, skipping the record numbers that
    /// `passes` rejects.
    pub(super) fn numbered(
        &self,
        scope: Scope,
        order: InvoiceOrder,
        values: &RangeInclusive<u64>,
        newest_first: bool,
        limit: usize,
        passes: &dyn Fn(u64) -> bool,
    ) -> Result<Vec<(u64, u64)>, StoreError> {
        if values.is_empty() {
            return Ok(Vec::new());
        }
        let (order, first, last) = (tag(order), *values.start(), *values.end());
        let Scope::Application(owner) = scope else {
            let table = self.transaction.open_table(NUMBERS)?;
            let range = table.range((order, first)..=(order, last))?;
            let entries = range.map(|entry| entry.map(|(key, number)| (key.value().1, number.value())));
            return page_of(entries, newest_first, limit, passes);
        };
        let Some(table) = owned_table(&self.transaction)? else { return Ok(Vec::new()) };
        let range = table.range((owner.get(), order, first)..=(owner.get(), order, last))?;
        let entries = range.map(|entry| entry.map(|(key, number)| (key.value().2, number.value())));
        page_of(entries, newest_first, limit, passes)
    }

    /// Calls `more` with each event record, oldest first, until it returns false. The first record is the one that
    /// would contain event `sequence + 1`, so it may contain earlier events too.
    pub(super) fn events_after(
        &self,
        sequence: u64,
        mut more: impl FnMut(StoredRecord) -> bool,
    ) -> Result<(), StoreError> {
        let table = self.transaction.open_table(EVENTS)?;
        let first = table.range(..=sequence.saturating_add(1))?.next_back().transpose()?;
        let first = first.map_or(0, |(first, _)| first.value());
        for entry in table.range(first..)? {
            let (_, number) = entry?;
            let number = number.value();
            if !more(self.indexed(number)?) {
                break;
            }
        }
        Ok(())
    }

    /// Returns consecutive encoded records from the range, up to `bytes_max` bytes. The first record may exceed that
    /// limit.
    pub(super) fn chunk(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        if from >= until {
            return Ok(Vec::new());
        }
        let table = self.records()?;
        let mut chunk = Vec::new();
        let mut bytes = 0_usize;
        for (entry, expected) in table.range(from..until)?.zip(from..) {
            let (number, value) = entry?;
            if number.value() != expected {
                break;
            }
            let encoded = record::bytes_of(expected, value.value())?;
            bytes = bytes.saturating_add(encoded.len());
            if bytes > bytes_max && !chunk.is_empty() {
                break;
            }
            chunk.push(encoded.to_vec());
        }
        Ok(chunk)
    }
}

/// Opens the index of owned records, if the file has it.
fn owned_table(transaction: &ReadTransaction) -> Result<Option<ReadOnlyTable<OwnedKey, u64>>, StoreError> {
    match transaction.open_table(OWNED) {
        Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
        table => Ok(Some(table?)),
    }
}

/// Takes up to `limit` pairs of (index value, record number) whose record number passes.
fn page_of(
    mut entries: impl DoubleEndedIterator<Item = Result<(u64, u64), redb::StorageError>>,
    newest_first: bool,
    limit: usize,
    passes: &dyn Fn(u64) -> bool,
) -> Result<Vec<(u64, u64)>, StoreError> {
    let mut found = Vec::new();
    while found.len() < limit {
        let Some(entry) = (if newest_first { entries.next_back() } else { entries.next() }) else { break };
        let (value, number) = entry?;
        if passes(number) {
            found.push((value, number));
        }
    }
    Ok(found)
}

/// Returns all runs (groups of [`RUN_RECORDS`] records) in the payment hash index, newest first.
fn all_runs(hashes: &ReadOnlyTable<&'static HashKey, ()>) -> Result<Vec<u64>, StoreError> {
    let run_of = |key: &HashKey| u64::from_be_bytes(leading(key));
    let (Some((first, _)), Some((last, _))) = (hashes.first()?, hashes.last()?) else {
        return Ok(Vec::new());
    };
    Ok((run_of(first.value())..=run_of(last.value())).rev().collect())
}

/// Extracts the record number from the end of each key, in descending key order.
fn numbers<const LEN: usize>(keys: redb::Range<'_, &'static [u8; LEN], ()>) -> Result<Vec<u64>, StoreError> {
    let number = |key: &[u8; LEN]| key.last_chunk::<8>().map_or(0, |number| u64::from_be_bytes(*number));
    keys.rev().map(|entry| Ok(number(entry?.0.value()))).collect()
}
