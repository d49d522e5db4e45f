//! Tests of the crash safety that the archive needs from redb.

use parking_lot::Mutex;
use redb::{Database, ReadableDatabase as _, ReadableTableMetadata as _, StorageBackend, TableDefinition};
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("table");

/// An in-memory file that records what worst-case power cuts would leave of it.
#[derive(Debug, Default)]
struct PowerCutFile {
    bytes: Vec<u8>,
    /// The file's length after a power cut. Growth only counts once it is synced.
    durable_len: usize,
    /// Copies of the file as power cuts would leave it: with all writes, but cut to its last synced length.
    left: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, Default)]
struct PowerCutBackend(Arc<Mutex<PowerCutFile>>);

fn at(offset: u64) -> usize {
    usize::try_from(offset).unwrap()
}

impl StorageBackend for PowerCutBackend {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(u64::try_from(self.0.lock().bytes.len()).unwrap())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        out.copy_from_slice(&self.0.lock().bytes[at(offset)..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        let mut file = self.0.lock();
        file.bytes.resize(at(len), 0);
        file.durable_len = file.durable_len.min(at(len));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let mut file = self.0.lock();
        file.durable_len = file.bytes.len();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        let mut file = self.0.lock();
        file.bytes[at(offset)..][..data.len()].copy_from_slice(data);
        if offset == 0 && file.durable_len > 0 {
            let left = file.bytes[..file.durable_len].to_vec();
            file.left.push(left);
        }
        Ok(())
    }
}

#[test]
fn committed_transactions_survive_a_power_cut_while_the_file_grows() {
    let recorder = PowerCutBackend::default();
    let database = Database::builder().create_with_backend(recorder.clone()).unwrap();
    // Ignore power cuts during creation, because the file only gets its final name once it is complete.
    recorder.0.lock().left.clear();
    let mut committed = 0_u64;
    for _ in 0..40 {
        let mut transaction = database.begin_write().unwrap();
        transaction.set_quick_repair(true);
        let before = committed;
        for number in before..before + 50 {
            transaction.open_table(TABLE).unwrap().insert(number, [7; 3_000].as_slice()).unwrap();
        }
        transaction.commit().unwrap();
        committed += 50;
        let left = std::mem::take(&mut recorder.0.lock().left);
        assert!(!left.is_empty());
        for bytes in left {
            let found = found_in(&bytes);
            assert!(found == before || found == committed, "{found} of {committed}");
        }
    }
}

/// Returns the number of table entries in a database file with these bytes.
fn found_in(bytes: &[u8]) -> u64 {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("file");
    fs::write(&path, bytes).unwrap();
    let database = Database::open(&path).unwrap();
    match database.begin_read().unwrap().open_table(TABLE) {
        Ok(table) => table.len().unwrap(),
        Err(redb::TableError::TableDoesNotExist(_)) => 0,
        Err(error) => panic!("{error}"),
    }
}
