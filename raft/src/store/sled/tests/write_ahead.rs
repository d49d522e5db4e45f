use super::super::write_ahead::{FILE_NAME, SLOT_BYTES, SLOTS};
use super::*;
use rand::{RngExt as _, SeedableRng as _};

fn opened_ahead(dir: &TempDir) -> SledEngine {
    let (mut engine, _) = reopen(dir);
    engine.write_ahead().unwrap();
    engine
}

fn commit(engine: &mut SledEngine, changes: &[Change]) {
    engine.write(changes).unwrap();
    engine.sync().unwrap();
}

/// Creates a store whose batches 1 to 5 are only in the write-ahead file. Batch `n` has entry `n`.
fn with_five_batches_ahead() -> TempDir {
    let dir = TempDir::new().unwrap();
    let mut engine = opened_ahead(&dir);
    (1..=5).for_each(|index| commit(&mut engine, &[put(index, 100)]));
    assert_eq!(engine.tree.scan_prefix([ENTRY_PREFIX]).count(), 0);
    dir
}

/// Resets the watermark, as a power cut can.
fn lose_watermark(dir: &TempDir) {
    drop(SyncedBatchFile::create(&dir.path().join("log")).unwrap());
}

#[test]
fn a_store_keeps_the_format_of_earlier_versions_until_it_may_write_ahead() {
    let dir = TempDir::new().unwrap();
    let (mut engine, _) = reopen(&dir);
    let format = |engine: &SledEngine| engine.tree.get(IDENTITY_KEY).unwrap().unwrap()[0];
    commit(&mut engine, &[put(1, 10)]);
    assert_eq!((format(&engine), engine.tree.scan_prefix([ENTRY_PREFIX]).count()), (1, 1));
    engine.write_ahead().unwrap();
    commit(&mut engine, &[put(2, 10)]);
    assert_eq!((format(&engine), engine.tree.scan_prefix([ENTRY_PREFIX]).count()), (2, 1));
    drop(engine);
    let (engine, loaded) = reopen(&dir);
    assert_eq!((format(&engine), loaded.records.len()), (2, 2));
}

#[test]
fn a_batch_has_the_stored_format() {
    let dir = TempDir::new().unwrap();
    let changes = [Change::Mark(Mark::Vote, vec![9]), Change::Delete { index: 3, bytes: 1 }];
    commit(&mut opened_ahead(&dir), &changes);
    let file = fs::read(dir.path().join("log").join(FILE_NAME)).unwrap();
    let mut expected = b"\x01\x02\x05mvote\x01\x01\x09\x0be\0\0\0\0\0\0\0\x03\0\0\0".to_vec();
    expected.resize(4_092, 0);
    codec::seal(&mut expected);
    assert_eq!((file.len(), &file[4_096..8_192]), (256 << 10, &expected[..]));
}

#[test]
fn batches_beyond_the_last_slot_overwrite_none_that_sled_lacks() {
    for count in [SLOTS, SLOTS + 1, 2 * SLOTS + 5] {
        let dir = TempDir::new().unwrap();
        let mut engine = opened_ahead(&dir);
        (0..count).for_each(|index| commit(&mut engine, &[put(index, 1)]));
        drop(engine);
        assert_eq!(reopen(&dir).1.records.len() as u64, count);
    }
}

#[test]
fn random_changes_of_all_sizes_survive_reopening_at_any_point() {
    let (dir, mut random) = (TempDir::new().unwrap(), rand::rngs::StdRng::seed_from_u64(1));
    let (mut engine, mut expected) = (opened_ahead(&dir), BTreeMap::<LogIndex, Record>::new());
    for _ in 0..400 {
        let (index, mut changes) = (random.random_range(0..40), Vec::new());
        changes.extend(expected.remove(&index).map(|old| Change::Delete { index, bytes: old.bytes.len() }));
        if random.random_bool(0.8) {
            let bytes_max = if random.random_bool(0.1) { 20_000 } else { 300 };
            let Change::Put(record) = put(index, random.random_range(1..bytes_max)) else { unreachable!() };
            expected.insert(index, record.clone());
            changes.push(Change::Put(record));
        }
        commit(&mut engine, &changes);
        if random.random_bool(0.03) {
            drop(engine);
            let loaded;
            (engine, loaded) = reopen(&dir);
            assert_eq!(loaded.records, Vec::from_iter(expected.values().cloned()));
        }
    }
}

#[test]
fn a_torn_last_batch_is_dropped_unless_it_was_synced() {
    let dir = with_five_batches_ahead();
    change(&dir, FILE_NAME, |bytes| bytes[5 * SLOT_BYTES + 50] ^= 1);
    assert!(refusal(&dir).contains("the last 1 synced batches are missing"));
    lose_watermark(&dir);
    assert_eq!(reopen(&dir).1.records.len(), 4);
}

#[test]
fn a_damaged_batch_before_the_last_prevents_opening_even_without_the_watermark() {
    for number in [1, 4] {
        let dir = with_five_batches_ahead();
        change(&dir, FILE_NAME, |bytes| bytes[number * SLOT_BYTES + 50] ^= 1);
        lose_watermark(&dir);
        assert!(refusal(&dir).contains("synced batches are missing between"));
    }
}

#[test]
fn batches_are_loaded_even_if_sled_has_lost_the_change_of_format() {
    let dir = TempDir::new().unwrap();
    let (mut engine, _) = reopen(&dir);
    commit(&mut engine, &[put(1, 10)]);
    let before = fs::read(dir.path().join("log/db")).unwrap();
    engine.write_ahead().unwrap();
    commit(&mut engine, &[put(2, 10)]);
    drop(engine);
    change(&dir, "db", |bytes| *bytes = before);
    assert_eq!(reopen(&dir).1.records.len(), 2);
}

#[test]
fn a_missing_or_truncated_write_ahead_file_prevents_opening_only_once_it_is_used() {
    let (_dir, unused) = killed_with(5);
    change(&unused, FILE_NAME, |bytes| bytes.truncate(100));
    assert_eq!(reopen(&unused).1.records.len(), 5);
    let dir = with_five_batches_ahead();
    change(&dir, FILE_NAME, |bytes| bytes.truncate(3 * SLOT_BYTES));
    assert!(refusal(&dir).contains("is missing or truncated"));
    fs::remove_file(dir.path().join("log").join(FILE_NAME)).unwrap();
    assert!(refusal(&dir).contains("is missing or truncated"));
}
