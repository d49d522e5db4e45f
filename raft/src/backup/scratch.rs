//! Sorted maps in a temporary database, so that a restore's memory does not grow with the number of receipts.

use super::restore::{RestoreError, failed};
use redb::{Database, ReadableTable as _, TableDefinition, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;

const CACHE_BYTES: usize = 96 << 20;

/// The name of one map.
pub(super) type Map = TableDefinition<'static, &'static [u8], &'static [u8]>;

/// The maps, in one transaction that is never committed.
pub(super) struct ScratchDatabase {
    transaction: WriteTransaction,
    _database: Database,
}

impl ScratchDatabase {
    /// Creates the database in an unlinked file in `dir`, or else in memory.
    pub(super) fn create(dir: Option<&Path>) -> Result<Self, RestoreError> {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES);
        let database = match dir.map(|dir| dir.join("receipts.tmp")) {
            Some(path) => {
                let database = builder.create(&path).map_err(failed)?;
                std::fs::remove_file(&path).map_err(failed)?;
                database
            }
            None => builder.create_with_backend(redb::backends::InMemoryBackend::new()).map_err(failed)?,
        };
        Ok(Self { transaction: database.begin_write().map_err(failed)?, _database: database })
    }

    pub(super) fn get<T: DeserializeOwned>(&self, map: Map, key: &[u8]) -> Result<Option<T>, RestoreError> {
        let table = self.transaction.open_table(map).map_err(failed)?;
        let found = table.get(key).map_err(failed)?;
        found.map(|value| postcard::from_bytes(value.value()).map_err(failed)).transpose()
    }

    pub(super) fn put(&self, map: Map, key: &[u8], value: &impl Serialize) -> Result<(), RestoreError> {
        let bytes = postcard::to_vec(value).map_err(failed)?;
        let mut table = self.transaction.open_table(map).map_err(failed)?;
        table.insert(key, bytes.as_slice()).map(drop).map_err(failed)
    }

    /// Stores a value unless the key has one. Returns whether it did.
    pub(super) fn put_new(&self, map: Map, key: &[u8], value: &impl Serialize) -> Result<bool, RestoreError> {
        let is_new = self.get::<()>(map, key)?.is_none();
        if is_new {
            self.put(map, key, value)?;
        }
        Ok(is_new)
    }

    /// Visits the values in the order of their keys. `visit` may use only other maps.
    pub(super) fn for_each<T: DeserializeOwned>(
        &self,
        map: Map,
        mut visit: impl FnMut(T) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        let table = self.transaction.open_table(map).map_err(failed)?;
        for entry in table.iter().map_err(failed)? {
            visit(postcard::from_bytes(entry.map_err(failed)?.1.value()).map_err(failed)?)?;
        }
        Ok(())
    }
}
