//! Estimates the space that deleted records have left in the file. redb can tell only by reading the whole file.

use super::{ArchiveDatabase, META, StoreError};
use crate::machine::books::disk_space::stored_bytes;
use redb::{ReadOnlyTable, ReadableTable as _, WriteTransaction};
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

/// The key of the estimate in the metadata table. It is absent until a record is deleted.
const KEY: &str = "reusable";

/// The estimate in bytes. Only the writer thread changes it.
pub(super) struct ReusableSpace(AtomicU64);

impl ReusableSpace {
    pub(super) fn load(meta: &ReadOnlyTable<&'static str, &'static [u8]>) -> Result<Self, StoreError> {
        let stored = meta.get(KEY)?.and_then(|value| value.value().try_into().ok());
        Ok(Self(AtomicU64::new(stored.map_or(0, u64::from_be_bytes))))
    }

    /// Counts deleted records, given their encoded sizes.
    pub(super) fn add(
        &self,
        transaction: &WriteTransaction,
        sizes: impl Iterator<Item = usize>,
    ) -> Result<(), StoreError> {
        self.set(
            transaction,
            sizes.map(stored_bytes).fold(self.0.load(Ordering::Relaxed), u64::saturating_add),
        )
    }

    /// Counts written records, given their encoded sizes.
    pub(super) fn take(
        &self,
        transaction: &WriteTransaction,
        sizes: impl Iterator<Item = usize>,
    ) -> Result<(), StoreError> {
        self.set(
            transaction,
            sizes.map(stored_bytes).fold(self.0.load(Ordering::Relaxed), u64::saturating_sub),
        )
    }

    fn set(&self, transaction: &WriteTransaction, bytes: u64) -> Result<(), StoreError> {
        if self.0.swap(bytes, Ordering::Relaxed) != bytes {
            transaction.open_table(META)?.insert(KEY, bytes.to_be_bytes().as_slice())?;
        }
        Ok(())
    }
}

impl ArchiveDatabase {
    /// Returns the estimate, but no more than the file occupies: redb gives free pages at its end back.
    pub(in crate::archive::disk) fn reusable_bytes(&self) -> u64 {
        let occupied = std::fs::metadata(&self.path).map_or(0, |file| file.blocks().saturating_mul(512));
        self.reusable.0.load(Ordering::Relaxed).min(occupied)
    }
}
