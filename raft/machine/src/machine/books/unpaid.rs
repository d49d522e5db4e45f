//! Open invoices without a payment attempt. From feature level 5 on they are kept in the archive ("resting" in
//! identifiers).
//!
//! Most invoices are never paid, so the entry that adds an invoice also archives it, with its texts and secrets. The
//! state keeps only its expiry, `add_index` and record number ([`UnpaidIndex`]), about 24 bytes. An entry that delivers an
//! HTLC for the invoice, cancels it or expires it first loads it back into memory, so all rules treat it like any other
//! invoice. It then stays in memory until it is finished. Its open records therefore precede its final ones.
//!
//! Invoices that were already open when the feature level was raised are archived gradually.

use super::{ArchiveHandler, Books};
use crate::machine::model::archive::{ArchiveLookup, ArchiveRecord, ArchiveUnreadable, ArchivedInvoice};
use crate::machine::model::{Invoice, InvoiceState};
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, PaymentHash};
use serde::de::Error as _;
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

/// The maximum number of archived unpaid invoices loaded at once to expire or cancel them, which bounds the cost of an
/// entry. The leader proposes extra ticks until the backlog is cleared.
const RESTING_AT_ONCE_MAX: usize = 64;

/// The maximum number of existing invoices that one entry checks for archiving after the feature level was raised.
const SWEPT_PER_ENTRY_MAX: usize = 64;

/// The number of entries at which a chunk of [`ArchiveLocationsByExpiry`] is split.
const PIECE_LEN_MAX: usize = 512;

/// The in-memory index of archived unpaid invoices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnpaidIndex {
    places: ArchiveLocationsByExpiry,
    sweep: Option<ArchivingProgress>,
}

/// The progress of archiving the open invoices that existed before feature level 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ArchivingProgress {
    after: Option<PaymentHash>,
    /// The last `add_index` at the time the feature level was raised.
    until: u64,
}

/// The location of an unpaid invoice in the archive. Sorts by expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ArchiveLocation {
    expires_at_ms: LogTimeMs,
    add_index: u64,
    record: u64,
}

/// A sorted list of locations in copy-on-write chunks. Cloning the state is cheap, and a change copies only one chunk.
#[derive(Clone, Default)]
struct ArchiveLocationsByExpiry {
    /// The chunks, keyed by a lower bound of the `(expires_at_ms, add_index)` of their locations.
    pieces: BTreeMap<(LogTimeMs, u64), Arc<Vec<ArchiveLocation>>>,
    len: usize,
}

impl UnpaidIndex {
    pub(super) fn is_resting(&self, invoice: &Invoice) -> bool {
        let key = (invoice.terms.expires_at_ms, invoice.add_index);
        let piece = self.places.pieces.range(..=key).next_back();
        piece.is_some_and(|(_, piece)| piece.binary_search_by_key(&key, ArchiveLocation::key).is_ok())
    }

    /// Returns the invoices above an `add_index` that expire at or before `until_ms`.
    fn due(&self, until_ms: LogTimeMs, above: u64) -> impl Iterator<Item = &ArchiveLocation> {
        let due = self.places.iter().take_while(move |place| place.expires_at_ms <= until_ms);
        due.filter(move |place| above == 0 || place.add_index > above)
    }

    pub(crate) fn has_backlog(&self, time_ms: LogTimeMs, above: u64) -> bool {
        self.sweep.is_some() || self.due(time_ms, above).next().is_some()
    }

    /// Loads the first batch of archived unpaid invoices above an `add_index` that expire at or before `until_ms`.
    pub(crate) fn first_resting(
        &self,
        until_ms: LogTimeMs,
        above: u64,
        archive: &dyn ArchiveLookup,
    ) -> Result<Vec<Invoice>, ArchiveUnreadable> {
        self.due(until_ms, above)
            .take(RESTING_AT_ONCE_MAX)
            .map(|place| match archive.record(place.record)?.0 {
                ArchiveRecord::Invoice(archived) => Ok(archived.invoice),
                _ => Err(ArchiveUnreadable(format!("record {} is not an invoice record", place.record))),
            })
            .collect()
    }
}

impl ArchiveLocation {
    fn key(&self) -> (LogTimeMs, u64) {
        (self.expires_at_ms, self.add_index)
    }
}

impl ArchiveLocationsByExpiry {
    fn insert(&mut self, place: ArchiveLocation) {
        let key = place.key();
        self.len = self.len.saturating_add(1);
        let Some((_, piece)) = self.pieces.range_mut(..=key).next_back() else {
            self.pieces.insert(key, Arc::new(vec![place]));
            return;
        };
        let piece = Arc::make_mut(piece);
        let at = piece.partition_point(|other| other.key() < key);
        if piece.len() < PIECE_LEN_MAX {
            piece.insert(at, place);
            return;
        }
        // Invoices mostly arrive in order of expiry, so split a full chunk at the new entry instead of in the middle.
        let mut rest = piece.split_off(at);
        rest.insert(0, place);
        self.pieces.insert(key, Arc::new(rest));
    }

    fn remove(&mut self, key: (LogTimeMs, u64)) -> Option<ArchiveLocation> {
        let (first, piece) = self.pieces.range_mut(..=key).next_back()?;
        let at = piece.binary_search_by_key(&key, ArchiveLocation::key).ok()?;
        let first = *first;
        let piece = Arc::make_mut(piece);
        let place = piece.remove(at);
        self.len = self.len.saturating_sub(1);
        if piece.is_empty() {
            self.pieces.remove(&first);
        }
        Some(place)
    }

    fn iter(&self) -> impl Iterator<Item = &ArchiveLocation> {
        self.pieces.values().flat_map(|piece| piece.iter())
    }
}

impl PartialEq for ArchiveLocationsByExpiry {
    /// Compares the entries, ignoring the chunk boundaries.
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl Eq for ArchiveLocationsByExpiry {}

impl fmt::Debug for ArchiveLocationsByExpiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} archive locations", self.len)
    }
}

/// Encodes each entry as a delta from the previous one, which keeps the numbers small.
impl Serialize for ArchiveLocationsByExpiry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut places = serializer.serialize_seq(Some(self.len))?;
        let mut last = ArchiveLocation { expires_at_ms: 0, add_index: 0, record: 0 };
        for place in self.iter() {
            places.serialize_element(&(
                place.expires_at_ms.wrapping_sub(last.expires_at_ms),
                place.add_index.wrapping_sub(last.add_index).cast_signed(),
                place.record.wrapping_sub(last.record).cast_signed(),
            ))?;
            last = *place;
        }
        places.end()
    }
}

impl<'de> Deserialize<'de> for ArchiveLocationsByExpiry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct DeltaVisitor;
        impl<'de> Visitor<'de> for DeltaVisitor {
            type Value = ArchiveLocationsByExpiry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the locations of archived unpaid invoices")
            }

            fn visit_seq<A: SeqAccess<'de>>(
                self,
                mut differences: A,
            ) -> Result<ArchiveLocationsByExpiry, A::Error> {
                let mut places = ArchiveLocationsByExpiry::default();
                let mut last = ArchiveLocation { expires_at_ms: 0, add_index: 0, record: 0 };
                while let Some((expires, add_index, record)) =
                    differences.next_element::<(u64, i64, i64)>()?
                {
                    let place = ArchiveLocation {
                        expires_at_ms: last.expires_at_ms.wrapping_add(expires),
                        add_index: last.add_index.wrapping_add_signed(add_index),
                        record: last.record.wrapping_add_signed(record),
                    };
                    if places.len > 0 && place.key() <= last.key() {
                        return Err(A::Error::custom("archived unpaid invoices are not sorted by expiry"));
                    }
                    places.insert(place);
                    last = place;
                }
                Ok(places)
            }
        }
        deserializer.deserialize_seq(DeltaVisitor)
    }
}

impl ArchiveHandler<'_> {
    /// Starts archiving the existing open invoices after the feature level was raised.
    pub(crate) fn begin_sweep(&mut self) {
        self.books.unpaid.sweep =
            Some(ArchivingProgress { after: None, until: self.receiving.last_add_index });
    }

    /// Loads a batch of archived unpaid invoices that are due to expire.
    pub(crate) fn overdue(
        &self,
        entry_ms: LogTimeMs,
        archive: &dyn ArchiveLookup,
    ) -> Result<Vec<Invoice>, ArchiveUnreadable> {
        if planted(Mutant::RestsForEver) {
            return Ok(Vec::new());
        }
        let until_ms = self.now.time_ms.max(entry_ms);
        self.books.unpaid.first_resting(until_ms, self.restore.last_undecidable_invoice(), archive)
    }

    /// Moves the archived unpaid invoices that the entry refers to into memory, if the entry may change them or they
    /// have expired.
    pub(crate) fn wake_named(&mut self, entry_ms: LogTimeMs, changes: bool) {
        let time_ms = self.now.time_ms.max(entry_ms);
        for invoice in self.step.loaded.open() {
            if planted(Mutant::WakesTwice) && changes {
                self.edit().insert_invoice(invoice);
            } else if changes || invoice.terms.expires_at_ms <= time_ms {
                self.wake(invoice);
            }
        }
    }

    /// Moves the invoice into memory if it is currently archived as unpaid.
    pub(crate) fn wake(&mut self, invoice: Invoice) {
        if self.books.unpaid.places.remove((invoice.terms.expires_at_ms, invoice.add_index)).is_some() {
            self.applications.ownership.archived.uncount(&invoice);
            self.edit().insert_invoice(invoice);
        }
    }

    /// Archives open invoices without HTLCs: those that this entry added, and a batch of those that predate feature
    /// level 5.
    pub(crate) fn rest(&mut self) {
        for hash in std::mem::take(&mut self.step.added) {
            self.rest_one(&hash);
        }
        let Some(ArchivingProgress { after, until }) = self.books.unpaid.sweep else { return };
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.receiving.invoices.range((start, Bound::Unbounded)).take(SWEPT_PER_ENTRY_MAX);
        let next: Vec<_> = next.map(|(hash, invoice)| (*hash, invoice.add_index)).collect();
        // Skip invoices added since feature level 5: they were archived as unpaid when added, and must not be again.
        for (hash, _) in next.iter().filter(|(_, add_index)| (1..=until).contains(add_index)) {
            self.rest_one(hash);
        }
        self.books.unpaid.sweep =
            next.last().map(|(hash, _)| ArchivingProgress { after: Some(*hash), until });
    }

    pub(super) fn rest_one(&mut self, hash: &PaymentHash) {
        let rests = |invoice: &Invoice| invoice.state == InvoiceState::Open && invoice.set.is_none();
        if !self.receiving.invoice(hash).is_some_and(rests) {
            return;
        }
        let Some(invoice) = self.edit().take_invoice(hash) else { return };
        let place = ArchiveLocation {
            expires_at_ms: invoice.terms.expires_at_ms,
            add_index: invoice.add_index,
            record: self.books.next_record(self.step),
        };
        self.books.unpaid.places.insert(place);
        self.applications.ownership.archived.count(&invoice);
        self.archive_invoice(ArchivedInvoice { invoice, htlcs: Vec::new() });
    }
}

impl Books {
    /// Returns the number of open invoices that are kept in the archive.
    #[must_use]
    pub fn resting_count(&self) -> u64 {
        u64::try_from(self.unpaid.places.len).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "these are tests")]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn place(expires_at_ms: u64, add_index: u64) -> ArchiveLocation {
        ArchiveLocation { expires_at_ms, add_index, record: add_index.wrapping_mul(3) }
    }

    /// Inserts locations in ascending, descending and random order, then removes every third one.
    fn many() -> (ArchiveLocationsByExpiry, BTreeSet<ArchiveLocation>) {
        let (mut places, mut expected) = (ArchiveLocationsByExpiry::default(), BTreeSet::new());
        let mut random = 1_u64;
        for add_index in 1..=20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let expires_at_ms = match add_index % 5 {
                0 => 900_000 - add_index,
                1 => random >> 44,
                _ => 1_000_000 + add_index,
            };
            places.insert(place(expires_at_ms, add_index));
            expected.insert(place(expires_at_ms, add_index));
        }
        for gone in expected.iter().copied().step_by(3).collect::<Vec<_>>() {
            assert_eq!(places.remove(gone.key()), Some(gone));
            assert_eq!(places.remove(gone.key()), None);
            expected.remove(&gone);
        }
        (places, expected)
    }

    #[test]
    fn archive_locations_stay_sorted_after_inserts_and_removals() {
        let (places, expected) = many();
        assert_eq!(places.len, expected.len());
        assert!(places.iter().eq(expected.iter()));
        assert!(places.pieces.values().all(|piece| piece.len() <= PIECE_LEN_MAX + 1));
    }

    #[test]
    fn archive_locations_round_trip_regardless_of_chunk_boundaries() {
        let (places, expected) = many();
        let bytes = postcard::to_vec(&places).unwrap();
        let read: ArchiveLocationsByExpiry = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(read, places);
        assert!(read.pieces.len() < places.pieces.len(), "decoding packs the chunks more densely");
        assert_eq!(postcard::to_vec(&read).unwrap(), bytes);
        let backwards: Vec<(u64, i64, i64)> = vec![(5, 1, 0), (u64::MAX, 1, 0)];
        assert!(
            postcard::from_bytes::<ArchiveLocationsByExpiry>(&postcard::to_vec(&backwards).unwrap()).is_err()
        );
        assert_eq!(expected.len(), read.len);
    }

    #[test]
    fn a_clone_shares_its_unchanged_chunks_with_the_original() {
        let mut places = ArchiveLocationsByExpiry::default();
        (1..=100_000).for_each(|add_index| places.insert(place(add_index, add_index)));
        let copy = places.clone();
        places.remove((500, 500)).unwrap();
        places.insert(place(200_000, 200_000));
        let shared = places
            .pieces
            .iter()
            .filter(|(key, piece)| copy.pieces.get(key).is_some_and(|other| Arc::ptr_eq(piece, other)));
        assert!(shared.count() + 2 >= copy.pieces.len());
        assert_eq!(copy.len, 100_000);
    }
}
