//! Verifies that each record can be found through all its indexes.

use super::super::check::{IntegrityCheckProgress, lost};
use super::{
    EVENTS, HASHES, HTLCS, HashKey, HtlcKey, NUMBERS, OwnedKey, StoreError, StoreReader, StoredRecord,
    digest_of, hash_key, key_of, owned_table, tag,
};
use crate::archive::RecordKeys;
use crate::archive::catalog::CatalogEntry;
use crate::archive::keys::OwnedKeys;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable as _};
use std::ops::Range;

impl StoreReader {
    /// Checks that up to `most` records in the range exist, are intact, and can be found through all their indexes.
    pub(in super::super) fn check(
        &self,
        wanted: Range<u64>,
        most: usize,
    ) -> Result<IntegrityCheckProgress, StoreError> {
        let nothing = IntegrityCheckProgress { records: 0, entries: Vec::new(), next: None };
        // Records before `base` may be missing, because the archive resumed there after a gap.
        let ((base, _), Some(first)) = (self.base()?, self.first()?) else { return Ok(nothing) };
        let (records, indexes) = (self.records()?, IndexTables::open(&self.transaction)?);
        let mut seen = nothing;
        let mut expected = wanted.start.max(first);
        if expected >= wanted.end {
            return Ok(seen);
        }
        for entry in records.range(expected..wanted.end)?.take(most) {
            let (number, value) = entry?;
            let number = number.value();
            if expected.max(base) < number {
                return Err(StoreError::Damaged(format!("record {} is missing", expected.max(base))));
            }
            let stored = StoredRecord::decode(number, value.value())?;
            indexes.check(&stored)?;
            seen.entries.extend(CatalogEntry::of(&stored.record));
            // Check that a point lookup finds the record too, not only the range scan.
            if records.get(number)?.is_none() {
                return Err(lost(number, "its number"));
            }
            expected = number.saturating_add(1);
            seen.records = seen.records.saturating_add(1);
        }
        let is_full = seen.records >= u64::try_from(most).unwrap_or(u64::MAX);
        if !is_full && expected < wanted.end && expected >= base {
            return Err(StoreError::Damaged(format!("record {expected} is missing")));
        }
        seen.next = is_full.then_some(expected);
        Ok(seen)
    }
}

struct IndexTables {
    hashes: ReadOnlyTable<&'static HashKey, ()>,
    htlcs: ReadOnlyTable<&'static HtlcKey, ()>,
    numbers: ReadOnlyTable<(u8, u64), u64>,
    owned: Option<ReadOnlyTable<OwnedKey, u64>>,
    events: ReadOnlyTable<u64, u64>,
}

impl IndexTables {
    fn open(transaction: &ReadTransaction) -> Result<Self, StoreError> {
        Ok(Self {
            hashes: transaction.open_table(HASHES)?,
            htlcs: transaction.open_table(HTLCS)?,
            numbers: transaction.open_table(NUMBERS)?,
            owned: owned_table(transaction)?,
            events: transaction.open_table(EVENTS)?,
        })
    }

    /// Checks that every index entry of this record exists.
    fn check(&self, stored: &StoredRecord) -> Result<(), StoreError> {
        let (number, keys) = (stored.number, RecordKeys::of(&stored.record));
        let owned = OwnedKeys::of(&stored.record);
        for hash in keys.hash.iter().chain(&owned.hashes) {
            self.hashes.get(&hash_key(&digest_of(hash), number))?.ok_or_else(|| lost(number, "its hash"))?;
        }
        for htlc in &keys.htlcs {
            self.htlcs.get(&key_of(htlc, number))?.ok_or_else(|| lost(number, "an HTLC"))?;
        }
        // Retention appends some records again, and the later one takes over the index entries.
        for (order, value) in keys.numbers {
            let found = self.numbers.get((tag(order), value))?.map(|found| found.value());
            found.filter(|found| *found >= number).ok_or_else(|| lost(number, "an invoice index"))?;
        }
        for (owner, order, value) in owned.numbers {
            let table = self.owned.as_ref().ok_or_else(|| lost(number, "its owner"))?;
            let found = table.get((owner.get(), tag(order), value))?.map(|found| found.value());
            found.filter(|found| *found >= number).ok_or_else(|| lost(number, "its owner"))?;
        }
        if let Some(first) = keys.first_event {
            let found = self.events.get(first)?.map(|found| found.value());
            found.filter(|found| *found == number).ok_or_else(|| lost(number, "its first event"))?;
        }
        Ok(())
    }
}
