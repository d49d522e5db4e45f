use super::generator::{RecordGenerator, hash, invoice};
use crate::archive::{Archive as _, ArchiveOpenError, DiskArchive};
use crate::latch::FatalErrorLatch;
use crate::machine::model::archive::{ArchiveLookup as _, ArchiveRecord};
use crate::types::{CircuitKey, NodePubkey};
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const CLUSTER_ID: [u8; 32] = [7; 32];

fn open(dir: &Path) -> Result<DiskArchive, ArchiveOpenError> {
    DiskArchive::open(dir, &CLUSTER_ID, FatalErrorLatch::new())
}

fn archive_with(records: u64) -> (TempDir, DiskArchive, RecordGenerator) {
    let dir = TempDir::new().unwrap();
    let archive = open(dir.path()).unwrap();
    let mut maker = RecordGenerator::default();
    archive.append(maker.make(records)).unwrap();
    (dir, archive, maker)
}

fn file(dir: &Path) -> PathBuf {
    dir.join("records.redb")
}

/// Copies the archive file as it would be left if the process were killed now.
fn copied(dir: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    fs::copy(file(dir), file(to)).unwrap();
}

#[test]
fn synced_records_survive_a_crash_and_the_rest_can_be_appended_again() {
    let dir = TempDir::new().unwrap();
    let (live, crashed) = (dir.path().join("live"), dir.path().join("crashed"));
    let archive = open(&live).unwrap();
    let mut maker = RecordGenerator::default();
    let records = maker.make(900);
    archive.append(records[..600].to_vec()).unwrap();
    archive.sync(500).unwrap();
    archive.append(records[600..].to_vec()).unwrap();
    copied(&live, &crashed);
    let again = open(&crashed).unwrap();
    let (end, hash_there) = again.end().unwrap();
    assert!((600..=900).contains(&end), "{end}");
    assert_eq!(hash_there, records[usize::try_from(end).unwrap() - 1].hash_after);
    again.append(records[550..].to_vec()).unwrap();
    assert_eq!(again.end().unwrap(), (900, maker.tip.hash));
    assert_eq!(again.invoice(&maker.tip, &hash(700)).unwrap(), Some(invoice(700)));
}

#[test]
fn a_new_archive_has_the_type_names_of_its_format() {
    let (dir, archive, _) = archive_with(100);
    drop(archive);
    let bytes = fs::read(file(dir.path())).unwrap();
    // The byte before a name is redb's class of the type. redb 3.1 panics at a class above 3.
    for name in ["[u8;32]", "[u8;28]", "(u8,u64)", "(u32,u8,u64)"] {
        let named = bytes.windows(name.len() + 1).filter(|window| window.ends_with(name.as_bytes()));
        let classes: std::collections::BTreeSet<u8> = named.map(|window| window[0]).collect();
        assert_eq!(classes, [1].into(), "{name}");
    }
}

#[test]
fn close_persists_all_records_and_later_calls_fail() {
    let (dir, archive, mut maker) = archive_with(20_000);
    archive.close();
    archive.close();
    assert!(archive.append(maker.make(1)).is_err());
    assert!(archive.invoice(&maker.tip, &hash(3)).is_err());
    assert!(archive.sync(1).is_err());
    let started = Instant::now();
    let again = open(dir.path()).unwrap();
    assert!(started.elapsed() < Duration::from_secs(2), "opening reads everything");
    assert_eq!(again.end().unwrap().0, 20_000);
    assert_eq!(again.invoice(&maker.tip, &hash(17_000)).unwrap(), Some(invoice(17_000)));
}

#[test]
fn a_gap_in_the_records_survives_a_restart_and_can_still_be_filled() {
    let (dir, archive, mut maker) = archive_with(5);
    let away = maker.tip;
    let hole = maker.make(10);
    let mut tip = maker.tip;
    (tip.first, tip.first_hash) = (15, tip.hash);
    archive.start_at(15, tip.hash).unwrap();
    drop(archive);
    let archive = open(dir.path()).unwrap();
    assert_eq!(archive.end().unwrap(), (15, tip.hash));
    archive.check(&tip).unwrap();
    archive.check(&away).unwrap();
    archive.check(&maker.tip).unwrap_err();
    archive.append(hole).unwrap();
    drop(archive);
    open(dir.path()).unwrap().check(&maker.tip).unwrap();
}

#[test]
fn an_archive_of_another_cluster_is_refused() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()).unwrap());
    let error = DiskArchive::open(dir.path(), &[8; 32], FatalErrorLatch::new()).unwrap_err();
    assert!(matches!(error, ArchiveOpenError::Foreign(_)));
    assert!(error.to_string().contains("another cluster"), "{error}");
}

#[test]
fn opening_a_garbage_or_empty_file_fails_with_advice_to_rejoin() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()).unwrap());
    for content in [vec![0x5a; 50_000], Vec::new()] {
        fs::write(file(dir.path()), content).unwrap();
        let error = open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("cannot be used") && error.contains("must join under a new id"), "{error}");
    }
}

#[test]
fn a_damaged_record_is_detected_on_open_or_read_and_stops_the_replica() {
    let (dir, archive, mut maker) = archive_with(9);
    drop(archive);
    let mut bytes = fs::read(file(dir.path())).unwrap();
    let text = b"lnbc1lnbc1";
    let places: Vec<usize> =
        (0..bytes.len() - text.len()).filter(|at| bytes[*at..].starts_with(text)).collect();
    assert!(!places.is_empty());
    for at in places {
        bytes[at] ^= 1;
    }
    fs::write(file(dir.path()), bytes).unwrap();
    let latch = FatalErrorLatch::new();
    // The damage may already be detected on opening, which verifies the last record.
    let noticed = match DiskArchive::open(dir.path(), &CLUSTER_ID, latch.clone()) {
        Err(error) => error.to_string(),
        Ok(archive) => {
            assert!(archive.invoice(&maker.tip, &hash(3)).is_err());
            assert!(archive.append(maker.make(1)).is_err(), "nothing goes on");
            latch.reason().unwrap()
        }
    };
    assert!(noticed.contains("is damaged"), "{noticed}");
}

/// Applies `change` to an archive file, reopens the archive, and returns the reason with which the archive stops the
/// replica.
fn noticed(change: impl FnOnce(&redb::WriteTransaction)) -> String {
    let (dir, archive, mut maker) = archive_with(1_000);
    drop(archive);
    let database = redb::Database::open(file(dir.path())).unwrap();
    let transaction = database.begin_write().unwrap();
    change(&transaction);
    transaction.commit().unwrap();
    drop(database);
    let latch = FatalErrorLatch::new();
    let archive = DiskArchive::open(dir.path(), &CLUSTER_ID, latch.clone()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while latch.reason().is_none() {
        assert!(!archive.is_checked(), "the damage was not detected");
        assert!(Instant::now() < deadline, "it is not looked at");
        std::thread::sleep(Duration::from_millis(5));
    }
    while archive.append(maker.make(1)).is_ok() {
        assert!(Instant::now() < deadline, "the archive kept running");
    }
    assert!(!archive.is_checked());
    drop(archive);
    let again = open(dir.path()).unwrap_err().to_string();
    let told = latch.reason().unwrap();
    let what = told.split_once("failed: ").unwrap().1;
    assert!(again.contains("damage was detected earlier") && again.contains(what), "{again}");
    let note = dir.path().join("damaged");
    assert!(again.contains(&format!("recorded in {}", note.display())), "{again}");
    for text in [&told, &again] {
        assert!(text.contains("a restart will not help") && !text.contains("check the disk"), "{text}");
    }
    told
}

/// Removes the table entry whose key ends with the record number `end`.
fn remove<const LEN: usize>(transaction: &redb::WriteTransaction, table: &str, end: u64) {
    use redb::ReadableTable as _;
    let table = redb::TableDefinition::<&[u8; LEN], ()>::new(table);
    let mut table = transaction.open_table(table).unwrap();
    let keys: Vec<[u8; LEN]> = table.iter().unwrap().map(|entry| *entry.unwrap().0.value()).collect();
    let key = keys.into_iter().find(|key| key.ends_with(&end.to_be_bytes())).unwrap();
    table.remove(&key).unwrap();
}

#[test]
fn a_missing_record_or_a_missing_or_wrong_index_entry_stops_the_replica() {
    use redb::TableDefinition;
    let told = noticed(|transaction| remove::<32>(transaction, "hashes", 700));
    assert!(told.contains("record 700 cannot be looked up by its hash"), "{told}");
    let told = noticed(|transaction| remove::<28>(transaction, "htlcs", 800));
    assert!(told.contains("record 800 cannot be looked up by an HTLC"), "{told}");
    let told = noticed(|transaction| {
        let numbers = TableDefinition::<(u8, u64), u64>::new("numbers");
        transaction.open_table(numbers).unwrap().insert((1, 500), 501).unwrap();
    });
    assert!(told.contains("cannot be looked up by an invoice index"), "{told}");
    let told = noticed(|transaction| {
        let events = TableDefinition::<u64, u64>::new("events");
        transaction.open_table(events).unwrap().pop_first().unwrap().unwrap();
    });
    assert!(told.contains("cannot be looked up by its first event"), "{told}");
    let told = noticed(|transaction| {
        let records = TableDefinition::<u64, &[u8]>::new("records");
        transaction.open_table(records).unwrap().remove(600).unwrap().unwrap();
    });
    assert!(told.contains("record 600 is missing"), "{told}");
}

#[test]
fn a_missing_table_or_a_table_of_the_wrong_type_stops_the_replica() {
    use redb::TableDefinition;
    let hashes = TableDefinition::<&[u8; 32], ()>::new("hashes");
    let told = noticed(|transaction| assert!(transaction.delete_table(hashes).unwrap()));
    assert!(told.contains("Table 'hashes' does not exist"), "{told}");
    let told = noticed(|transaction| {
        assert!(transaction.delete_table(hashes).unwrap());
        drop(transaction.open_table(TableDefinition::<u64, u64>::new("hashes")).unwrap());
    });
    assert!(told.contains("hashes has key type u64"), "{told}");
}

#[test]
fn an_intact_archive_passes_the_integrity_check_during_appends_and_pruning() {
    let (dir, archive, mut maker) = archive_with(5_000);
    drop(archive);
    let latch = FatalErrorLatch::new();
    let archive = DiskArchive::open(dir.path(), &CLUSTER_ID, latch.clone()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut first = 0;
    while !archive.is_checked() {
        archive.append(maker.make(50)).unwrap();
        first += 20;
        let mut tip = maker.tip;
        (tip.first, tip.first_hash) = (first, archive.hash_before(first).unwrap());
        archive.forget(&tip).unwrap();
        assert!(Instant::now() < deadline, "the integrity check did not finish");
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(latch.reason(), None);
}

#[test]
fn a_lookup_through_a_dangling_index_entry_returns_an_error_instead_of_none() {
    let dir = TempDir::new().unwrap();
    let archive = open(dir.path()).unwrap();
    let mut maker = RecordGenerator::default();
    let made = maker.make(10);
    let hash = crate::archive::RecordKeys::of(&made[3].record).hash.unwrap();
    archive.append(made).unwrap();
    assert!(archive.invoice(&maker.tip, &hash).unwrap().is_some());
    drop(archive);
    let database = redb::Database::open(file(dir.path())).unwrap();
    let transaction = database.begin_write().unwrap();
    let records = redb::TableDefinition::<u64, &[u8]>::new("records");
    transaction.open_table(records).unwrap().remove(3).unwrap().unwrap();
    transaction.commit().unwrap();
    drop(database);
    let archive = open(dir.path()).unwrap();
    assert!(archive.invoice(&maker.tip, &hash).is_err());
}

#[test]
fn a_partial_temporary_file_left_by_a_crash_does_not_prevent_creating_the_archive() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("records.tmp"), b"half").unwrap();
    assert_eq!(open(dir.path()).unwrap().end().unwrap().0, 0);
}

#[test]
fn records_stay_readable_while_more_are_appended_than_the_write_queue_holds() {
    let dir = TempDir::new().unwrap();
    let archive = Arc::new(open(dir.path()).unwrap());
    let mut maker = RecordGenerator::default();
    let records = maker.make(26_000);
    let tip = maker.tip;
    let reader = std::thread::spawn({
        let archive = Arc::clone(&archive);
        move || {
            let mut seen = 0;
            while seen < 26_000 {
                let (end, _) = archive.end().unwrap();
                if end > 10 {
                    let number = end - end % 10 - 2;
                    let (record, _) = archive.record(number).unwrap();
                    let keys = crate::archive::RecordKeys::of(&record);
                    assert!(archive.invoice(&tip, &keys.hash.unwrap()).unwrap().is_some(), "{number}");
                }
                seen = end;
            }
        }
    });
    for records in records.chunks(64) {
        archive.append(records.to_vec()).unwrap();
    }
    reader.join().unwrap();
    archive.sync(26_000).unwrap();
}

fn resident_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

#[test]
#[ignore = "takes minutes; --nocapture shows the figures"]
fn an_archive_of_a_million_records_reopens_with_bounded_memory() {
    const RECORDS: u64 = 1_000_000;
    let dir = TempDir::new().unwrap();
    let (live, crashed) = (dir.path().join("live"), dir.path().join("crashed"));
    let archive = open(&live).unwrap();
    let (mut maker, started) = (RecordGenerator::default(), Instant::now());
    let mut longest = Duration::ZERO;
    for _ in 0..RECORDS / 50 {
        let records = maker.make(50);
        let append = Instant::now();
        archive.append(records).unwrap();
        longest = longest.max(append.elapsed());
    }
    archive.sync(RECORDS).unwrap();
    println!(
        "written in {:?}, longest append {longest:?}, {} MiB resident",
        started.elapsed(),
        resident_mib()
    );
    let tip = maker.tip;
    let (rounds, looking) = (100_000_u64, Instant::now());
    for number in 0..rounds {
        assert!(archive.invoice(&tip, &hash(RECORDS * 2 + number)).unwrap().is_none());
    }
    println!("a miss takes {:?}", looking.elapsed() / u32::try_from(rounds).unwrap());
    let looking = Instant::now();
    for number in 1..=rounds {
        assert!(archive.invoice(&tip, &hash(number * 7)).unwrap().is_some());
    }
    println!("a hit takes {:?}", looking.elapsed() / u32::try_from(rounds).unwrap());
    archive.append(maker.make(9_000)).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    copied(&live, &crashed);
    fs::File::open(file(&crashed)).unwrap().sync_all().unwrap();
    println!("{} MiB on disk", fs::metadata(file(&live)).unwrap().len() >> 20);
    drop(archive);
    for dir in [&live, &crashed] {
        let opening = Instant::now();
        let again = open(dir).unwrap();
        println!("opened in {:?}, {} MiB resident", opening.elapsed(), resident_mib());
        assert!(again.end().unwrap().0 >= RECORDS);
        assert!(resident_mib() < 200);
        while !again.is_checked() {
            std::thread::sleep(Duration::from_millis(100));
        }
        println!("checked after {:?}, {} MiB resident", opening.elapsed(), resident_mib());
    }
}

/// Returns the first two node keys found whose short digests collide.
fn colliding_nodes() -> [NodePubkey; 2] {
    let mut seen = HashMap::new();
    for number in 0_u64.. {
        let mut node = NodePubkey([2; 33]);
        node.0[1..9].copy_from_slice(&number.to_be_bytes());
        let digest: [u8; 4] = Sha256::digest(node.0)[..4].try_into().unwrap();
        if let Some(other) = seen.insert(digest, node) {
            return [other, node];
        }
    }
    unreachable!("there are more nodes than digests")
}

#[test]
fn htlcs_with_colliding_index_keys_resolve_to_their_own_invoices() {
    let dir = TempDir::new().unwrap();
    let archive = open(dir.path()).unwrap();
    let nodes = colliding_nodes();
    let mut maker = RecordGenerator::default();
    let records = nodes.map(|node| {
        let [mut new] = <[_; 1]>::try_from(maker.make(1)).unwrap();
        let ArchiveRecord::Invoice(archived) = &mut new.record else { panic!("no invoice") };
        archived.htlcs[0].key = CircuitKey { node, chan_id: 1, htlc_id: 1 };
        new.bytes = postcard::to_vec(&new.record).unwrap();
        new
    });
    archive.append(records.to_vec()).unwrap();
    archive.sync(2).unwrap();
    for (node, number) in nodes.into_iter().zip(1..) {
        let key = CircuitKey { node, chan_id: 1, htlc_id: 1 };
        let found = archive.invoice_of(&maker.tip, &key).unwrap().unwrap();
        assert_eq!(found.invoice.hash, hash(number));
    }
}

/// Writes records, deletes the first ones, and then writes until the archive reports no reusable space. Returns the
/// space that the file occupied before the deletion, and the most that it occupied afterwards.
fn occupied_before_and_after_reuse(records: u64, deleted: u64) -> (u64, u64) {
    let (dir, archive, mut maker) = archive_with(0);
    let occupied = || std::os::unix::fs::MetadataExt::blocks(&fs::metadata(file(dir.path())).unwrap()) * 512;
    let mut write = |archive: &DiskArchive| {
        archive.append(maker.make(500)).unwrap();
        archive.sync(maker.tip.next).unwrap();
        maker.tip
    };
    let mut tip = (0..records / 500).map(|_| write(&archive)).max_by_key(|tip| tip.next).unwrap();
    let before = occupied();
    assert_eq!(archive.space().reusable_bytes, 0);
    (tip.first, tip.first_hash) = (deleted, archive.hash_before(deleted).unwrap());
    archive.forget(&tip).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while archive.chunk(deleted - 2, deleted - 1, 1).is_ok() {
        assert!(Instant::now() < deadline, "the records were not deleted");
        std::thread::sleep(Duration::from_millis(5));
    }
    drop(archive);
    let archive = open(dir.path()).unwrap();
    let (reusable, mut after) = (archive.space().reusable_bytes, occupied());
    assert!(before - after.min(before) + reusable > before / 4, "the space must be reported as free");
    while archive.space().reusable_bytes > 0 {
        write(&archive);
        after = after.max(occupied());
    }
    (before, after)
}

#[test]
fn the_space_of_deleted_records_is_reported_after_a_restart_and_is_reused() {
    let (before, after) = occupied_before_and_after_reuse(9_000, 4_500);
    // Without reuse, the file would grow by more than half.
    assert!(after < before + before * 2 / 5, "{before} bytes, then {after}");
}
