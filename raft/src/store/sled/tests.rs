use super::*;
use crate::testing::copy_dir;
use tempfile::TempDir;

mod write_ahead;

/// sled's segment size in bytes (0.34, `Config::segment_size`).
const SEGMENT_BYTES: usize = 512 << 10;

const IDENTITY: StoreOwner = StoreOwner { cluster_id: [7; 32], replica: 1 };

fn put(index: LogIndex, len: usize) -> Change {
    let bytes: Vec<u8> = (0..len).map(|at| (at as u64 ^ index) as u8).collect();
    Change::Put(Record { index, bytes: bytes.into() })
}

fn reopen(dir: &TempDir) -> (SledEngine, StoreContents) {
    SledEngine::open(&dir.path().join("log"), IDENTITY).unwrap()
}

#[test]
fn entries_of_any_length_and_marks_survive_a_reopen() {
    let dir = TempDir::new().unwrap();
    let changes: Vec<Change> = [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 10 * PIECE_BYTES + 5]
        .into_iter()
        .zip(5..)
        .map(|(len, index)| put(index, len))
        .filter(|change| !matches!(change, Change::Put(record) if record.bytes.is_empty()))
        .collect();
    let store_id = {
        let (mut engine, loaded) = reopen(&dir);
        assert!(loaded.records.is_empty() && loaded.marks.is_empty());
        engine.write(&changes).unwrap();
        engine.write(&[Change::Mark(Mark::Vote, vec![1, 2, 3])]).unwrap();
        engine.sync().unwrap();
        loaded.store_id
    };
    let (mut engine, loaded) = reopen(&dir);
    assert_eq!(loaded.store_id, store_id);
    assert_eq!(loaded.marks, vec![(Mark::Vote, vec![1, 2, 3])]);
    assert_eq!(loaded.records.into_iter().map(Change::Put).collect::<Vec<_>>(), changes);
    let deletes: Vec<Change> = changes
        .iter()
        .filter_map(|change| match change {
            Change::Put(record) => Some(Change::Delete { index: record.index, bytes: record.bytes.len() }),
            _ => None,
        })
        .collect();
    engine.write(&deletes).unwrap();
    engine.sync().unwrap();
    drop(engine);
    assert!(reopen(&dir).1.records.is_empty(), "every piece is deleted");
}

#[test]
fn in_one_batch_the_later_change_to_an_entry_wins() {
    let dir = TempDir::new().unwrap();
    let (mut engine, _) = reopen(&dir);
    engine.write(&[put(1, 10)]).unwrap();
    engine.write(&[Change::Delete { index: 1, bytes: 10 }, put(1, 20)]).unwrap();
    engine.sync().unwrap();
    drop(engine);
    let records = reopen(&dir).1.records;
    assert_eq!(records.iter().map(|record| record.bytes.len()).collect::<Vec<_>>(), vec![20]);
}

#[test]
fn a_store_of_another_cluster_or_replica_is_refused() {
    let dir = TempDir::new().unwrap();
    drop(reopen(&dir));
    for other in [StoreOwner { cluster_id: [8; 32], ..IDENTITY }, StoreOwner { replica: 2, ..IDENTITY }] {
        let error = SledEngine::open(&dir.path().join("log"), other).unwrap_err();
        assert!(matches!(error, EngineError::Foreign(_)), "{error}");
        assert!(error.to_string().contains("belongs to replica 1 of cluster 0707"), "{error}");
    }
}

#[test]
fn a_store_of_a_later_format_is_refused_without_being_called_damaged() {
    let dir = TempDir::new().unwrap();
    let (mut engine, _) = reopen(&dir);
    engine.identity.format = 3;
    engine.store_identity().unwrap();
    drop(engine);
    let error = SledEngine::open(&dir.path().join("log"), IDENTITY).unwrap_err();
    assert!(matches!(error, EngineError::Io { doing: FORMAT_CHECK, .. }), "{error}");
}

#[test]
fn an_unfinished_snapshot_of_sled_does_not_prevent_opening() {
    let dir = TempDir::new().unwrap();
    {
        let (mut engine, _) = reopen(&dir);
        engine.write(&[put(1, 10)]).unwrap();
        engine.sync().unwrap();
    }
    let log = dir.path().join("log");
    fs::write(log.join("snap.7FFFFFFFFFFFFFFF.generating"), b"").unwrap();
    fs::write(log.join("snap.0000000000000001"), b"").unwrap();
    assert_eq!(reopen(&dir).1.records.len(), 1);
    assert!(!log.join("snap.7FFFFFFFFFFFFFFF.generating").exists());
}

#[test]
fn a_first_start_interrupted_while_sled_wrote_its_settings_can_be_repeated() {
    let settings_in = |dir: &TempDir| dir.path().join("log").join(SETTINGS_FILE);
    let finished = TempDir::new().unwrap();
    drop(reopen(&finished));
    let settings = fs::read(settings_in(&finished)).unwrap();
    let without_checksum = settings.len() - 4;
    for written in [0, 20, without_checksum, settings.len()] {
        let dir = TempDir::new().unwrap();
        fs::create_dir_all(dir.path().join("log/blobs")).unwrap();
        fs::write(settings_in(&dir), &settings[..written]).unwrap();
        assert!(reopen(&dir).1.records.is_empty());
        assert_eq!(fs::read(settings_in(&dir)).unwrap(), settings, "after {written} bytes");
    }
}

/// Creates a store as a killed process would leave it, with `entries` synced entries.
fn killed_with(entries: u64) -> (TempDir, TempDir) {
    let (dir, left) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (mut engine, _) = reopen(&dir);
    for index in 0..entries {
        engine.write(&[put(index, 100)]).unwrap();
        engine.sync().unwrap();
    }
    copy_dir(&dir.path().join("log"), &left.path().join("log")).unwrap();
    (dir, left)
}

fn change(dir: &TempDir, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let path = dir.path().join("log").join(name);
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn refusal(dir: &TempDir) -> String {
    let error = SledEngine::open(&dir.path().join("log"), IDENTITY).unwrap_err();
    assert!(matches!(error, EngineError::Damaged(_)), "{error}");
    error.to_string()
}

#[test]
fn a_flipped_bit_in_the_last_synced_batch_prevents_opening() {
    let (_dir, sound) = killed_with(20);
    assert_eq!(reopen(&sound).1.records.len(), 20);
    let Change::Put(last) = put(19, 100) else { unreachable!("it is put") };
    let (_dir, left) = killed_with(20);
    change(&left, "db", |bytes| {
        let found = bytes.windows(100).rposition(|window| *window == last.bytes[..]);
        bytes[found.expect("the last entry is in the file as it is") + 50] ^= 1;
    });
    let told = refusal(&left);
    assert!(told.contains("synced batches are missing"), "{told}");
    drop(SyncedBatchFile::create(&left.path().join("log")).unwrap());
    assert!(reopen(&left).1.records.len() < 20, "sled by itself takes it for a write that was cut short");
}

#[test]
fn a_missing_or_unreadable_watermark_prevents_opening_but_one_intact_slot_is_enough() {
    let (_dir, left) = killed_with(5);
    change(&left, "synced", |bytes| bytes[0] ^= 1);
    assert_eq!(reopen(&left).1.records.len(), 5, "the other slot is as good");
    let (_dir, left) = killed_with(5);
    change(&left, "synced", |bytes| {
        bytes[0] ^= 1;
        bytes.truncate(4_100);
    });
    assert!(refusal(&left).contains("the watermark file `synced` is unreadable"));
    let (_dir, left) = killed_with(5);
    change(&left, "synced", Vec::clear);
    assert!(refusal(&left).contains("the watermark file `synced` is unreadable"));
    fs::remove_file(left.path().join("log/synced")).unwrap();
    assert!(refusal(&left).contains("the watermark file `synced` is missing"));
}

#[test]
fn a_missing_database_with_an_existing_watermark_prevents_opening() {
    let (_dir, left) = killed_with(5);
    fs::remove_file(left.path().join("log/db")).unwrap();
    let _ = fs::read_dir(left.path().join("log")).unwrap().map(Result::unwrap).try_for_each(|entry| {
        if entry.file_name().to_string_lossy().starts_with("snap.") {
            fs::remove_file(entry.path())
        } else {
            Ok(())
        }
    });
    let told = refusal(&left);
    assert!(told.contains("synced batches are missing"), "{told}");
}

#[test]
fn an_old_store_without_batch_numbers_opens_and_requires_a_watermark_afterwards() {
    let dir = TempDir::new().unwrap();
    {
        let (mut engine, _) = reopen(&dir);
        engine.write(&[put(1, 10)]).unwrap();
        engine.sync().unwrap();
        engine.tree.remove(BATCH_KEY).unwrap();
        engine.sync().unwrap();
    }
    fs::remove_file(dir.path().join("log/synced")).unwrap();
    {
        let (mut engine, loaded) = reopen(&dir);
        assert_eq!((loaded.records.len(), engine.batch), (1, 0));
        engine.write(&[put(2, 10)]).unwrap();
        engine.sync().unwrap();
    }
    assert_eq!(reopen(&dir).1.records.len(), 2);
    fs::remove_file(dir.path().join("log/synced")).unwrap();
    assert!(refusal(&dir).contains("is missing"));
}

#[test]
fn a_partially_created_watermark_file_is_recreated_on_open() {
    let (_dir, left) = killed_with(5);
    let log = left.path().join("log");
    {
        let (engine, _) = reopen(&left);
        engine.tree.remove(BATCH_KEY).unwrap();
    }
    fs::rename(log.join("synced"), log.join("synced.new")).unwrap();
    change(&left, "synced.new", Vec::clear);
    assert_eq!(reopen(&left).1.records.len(), 5);
    assert!(log.join("synced").exists() && !log.join("synced.new").exists());
}

/// Returns the number of bytes that this process has passed to write system calls.
fn written() -> usize {
    let io = fs::read_to_string("/proc/self/io").unwrap();
    io.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

/// Writes the changes and returns the largest number of bytes written between two syncs.
fn widest_window(engine: &mut SledEngine, changes: &[Change]) -> usize {
    let (mut began, mut widest) = (written(), 0);
    for change in changes {
        // Sync here when the engine would sync, so that the bytes in each window can be measured.
        if engine.held.bytes + written_by(change) > UNSYNCED_BYTES_MAX {
            engine.sync().unwrap();
            widest = widest.max(written() - began);
            began = written();
        }
        engine.write(std::slice::from_ref(change)).unwrap();
    }
    engine.sync().unwrap();
    widest.max(written() - began)
}

/// Runs in a child process of the next test, so that other tests' writes do not affect the measurement.
#[test]
#[ignore = "run by the other test"]
fn child_measures_what_is_written_between_syncs() {
    // The number of bytes to write for each entry size; small entries count as 1,000 bytes.
    let total: u64 = std::env::var("MUX_SLED_BYTES").map_or(1_500_000, |total| total.parse().unwrap());
    for bytes in [60, 200, 1_000, 2_500, 4_096, PIECE_BYTES, 15_000, 30_000] {
        let dir = TempDir::new().unwrap();
        let (mut engine, _) = reopen(&dir);
        let entries = total / bytes.max(1_000) as u64;
        let changes: Vec<Change> = (0..entries).map(|index| put(index, bytes)).collect();
        let puts = widest_window(&mut engine, &changes);
        let changes: Vec<Change> = (0..entries).map(|index| Change::Delete { index, bytes }).collect();
        let deletes = widest_window(&mut engine, &changes);
        println!("entries of {bytes} bytes: {} KiB to put, {} KiB to delete them", puts >> 10, deletes >> 10);
        assert!(puts.max(deletes) < SEGMENT_BYTES, "{bytes}: {puts}, {deletes}");
    }
    println!("measured");
}

#[test]
fn less_than_a_segment_is_written_between_two_syncs() {
    let child = "store::sled::tests::child_measures_what_is_written_between_syncs";
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    let output = command.args(["--ignored", "--exact", child, "--nocapture"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    println!("{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && said.contains("measured"));
}

#[test]
fn a_long_batch_is_synced_in_parts_and_survives_a_reopen_intact() {
    let dir = TempDir::new().unwrap();
    let changes: Vec<Change> = (0..400).map(|index| put(index, 1_000)).collect();
    {
        let (mut engine, _) = reopen(&dir);
        engine.write(&changes).unwrap();
        assert!(engine.batch > 10 && engine.held.bytes <= UNSYNCED_BYTES_MAX, "{}", engine.batch);
        assert!(engine.watermark.number > 0, "it was synced");
        engine.sync().unwrap();
    }
    assert_eq!(reopen(&dir).1.records.into_iter().map(Change::Put).collect::<Vec<_>>(), changes);
}
