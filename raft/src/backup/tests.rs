use super::*;
use crate::archive::{Archive, ArchiveOpenError, DiskArchive, DiskArchives, MemoryArchive};
use crate::consensus::{Consensus as _, StateCell};
use crate::latch::FatalErrorLatch;
use crate::local::LocalConsensus;
use crate::machine::command::CancelScope;
use crate::machine::model::archive::{ArchiveTip, NewRecord};
use crate::machine::{Command, State};
use crate::store::{OpenEngine as _, SledEngine, StoreOwner};
use crate::testing::{add_invoice, hash, restore_alone};
use crate::types::BackupKey;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TIME: u64 = 1_700_000_000_000;
static KEY: BackupKey = BackupKey([5; 32]);

/// Reads a backup with its key, and checks that a verification without the key has the same result.
fn inspect(path: &Path) -> Result<BackupSummary, BackupError> {
    let read = super::inspect(path, Some(&KEY));
    let outline = verify(path, std::fs::File::open(path).unwrap());
    assert_eq!(
        outline.ok(),
        read.as_ref().ok().map(|read| BackupOutline::of(read.header.clone(), &read.state))
    );
    read
}

/// Returns a cluster with this many archived invoices, every second one canceled.
fn log(invoices: u16) -> LocalConsensus {
    log_of(invoices, 100)
}

/// Builds the same cluster as `log`, with payment requests of `text` bytes.
fn log_of(invoices: u16, text: usize) -> LocalConsensus {
    let log = LocalConsensus::new(1, TIME);
    log.commit(Command::raise_feature_level(), None);
    for number in 0..u64::from(invoices) {
        log.commit(add_invoice(number, text, TIME + 3_600_000), None);
        if number % 2 == 0 {
            log.commit(Command::CancelInvoice { hash: hash(number), scope: CancelScope::Invoice }, None);
        }
    }
    log
}

fn bytes_of(log: &LocalConsensus) -> Vec<u8> {
    let label = BackupLabel { cluster_name: "mux".into(), ..BackupLabel::default() };
    let frames = BackupFrames::of(log.state(), [9; 32], label, 1, TIME);
    let frames = if frames.needs_seal() { frames.sealed(&KEY) } else { frames };
    frames.map(|frame| frame.unwrap()).collect::<Vec<_>>().concat()
}

fn write(dir: &Path, bytes: &[u8]) -> std::path::PathBuf {
    let path = dir.join("backup");
    std::fs::write(&path, bytes).unwrap();
    path
}

#[test]
fn a_backup_holds_state_and_archive_of_one_moment() {
    let dir = tempfile::tempdir().unwrap();
    let log = log(4_000);
    let bytes = bytes_of(&log);
    let mut records = Vec::new();
    let summary = reader::read((&write(dir.path(), &bytes), Some(&KEY)), |chunk| {
        records.extend(chunk);
        Ok(())
    })
    .unwrap();
    assert_eq!(summary.state, log.state().read(Clone::clone));
    // One open record per invoice, one final record per canceled invoice, and the event records.
    assert_eq!(summary.records, 4_000 + 2_000 + (6_000 - 4_096) / 256);
    assert_eq!(u64::try_from(records.len()).unwrap(), summary.records);
    for (number, record) in (0..).zip(&records) {
        assert_eq!(record.number, number);
        let (known, hash_after) = log.state().archive().record(number).unwrap();
        assert!(known == record.record && hash_after == record.hash_after);
    }
    assert_eq!(summary.header.label.cluster_name, "mux");
}

#[test]
fn a_sealed_backup_shows_no_record_and_opens_only_unaltered_and_with_its_key() {
    let (dir, log) = (tempfile::tempdir().unwrap(), log(8));
    let (sealed, plain) =
        (bytes_of(&log), BackupFrames::of(log.state(), [9; 32], BackupLabel::default(), 1, TIME));
    let shows = |bytes: &[u8]| bytes.windows(32).any(|window| window == hash(3).0);
    assert!(shows(&plain.flat_map(Result::unwrap).collect::<Vec<_>>()) && !shows(&sealed));
    assert_ne!(sealed, bytes_of(&log), "each backup has its own salt");

    let length = u32::from_le_bytes(sealed[9..13].try_into().unwrap()) as usize;
    let mut header = sealed[13..13 + length].to_vec();
    header[0] ^= 1;
    let altered = [&sealed[..8], &format::frame(format::HEADER, &header), &sealed[17 + length..]].concat();
    for (bytes, key) in [(&sealed, None), (&sealed, Some(&BackupKey([6; 32]))), (&altered, Some(&KEY))] {
        assert!(matches!(super::inspect(&write(dir.path(), bytes), key), Err(BackupError::Sealed { .. })));
    }
}

#[test]
fn the_newest_complete_base_is_put_together_from_interleaved_pieces() {
    let log = log_of(40, 20_000);
    let base = || {
        log.advance(1_000);
        log.commit(Command::Tick, None);
        let frames = BackupFrames::of(log.state(), [9; 32], BackupLabel::default(), 1, TIME).sealed(&KEY);
        let time_ms = frames.header().log_time_ms;
        (time_ms, BasePiece::split(frames).map(|piece| piece.unwrap().encode()).collect::<Vec<_>>())
    };
    let [(first_ms, first), (second_ms, second), (_, mut torn)] = [(); 3].map(|()| base());
    torn.remove(2);
    let interleaved = second.iter().zip(&torn).flat_map(<[_; 2]>::from).chain(second.last());
    let copy: Vec<_> = first.iter().chain(interleaved).collect();
    for (until_ms, expected) in
        [(u64::MAX, Some(second_ms)), (second_ms - 1, Some(first_ms)), (first_ms - 1, None)]
    {
        let dir = tempfile::tempdir().unwrap();
        let mut newest = NewestBase::new(dir.path(), until_ms);
        copy.iter().for_each(|piece| newest.add(BasePiece::decode(piece).unwrap()).unwrap());
        assert_eq!(newest.finish().map(|(file, _)| inspect(&file).unwrap().header.log_time_ms), expected);
    }
}

#[test]
fn a_backup_of_an_empty_cluster_is_valid_and_has_no_records() {
    let dir = tempfile::tempdir().unwrap();
    let summary = inspect(&write(dir.path(), &bytes_of(&LocalConsensus::new(1, TIME)))).unwrap();
    assert_eq!(summary.records, 0);
}

#[test]
fn a_restored_raft_log_has_the_write_ahead_format() {
    for level in [2, 12, 13] {
        let (dir, log) = (tempfile::tempdir().unwrap(), LocalConsensus::new(1, TIME));
        log.commit(Command::raise_feature_level_to(level), None);
        let plan = RestorePlan {
            data_dir: dir.path().join("data"),
            cluster_id: [8; 32],
            replica: 1,
            address: "replica-1:1".into(),
        };
        restore_alone(
            &write(dir.path(), &bytes_of(&log)),
            &plan,
            (&SledEngine::opener(), &DiskArchives),
            false,
        );
        let (store, owner) = (plan.data_dir.join("log"), StoreOwner { cluster_id: [8; 32], replica: 1 });
        assert_eq!(SledEngine::opener().open(&store, owner).unwrap().1.marks.len(), 3);
        // Only a store in the write-ahead format needs this file.
        std::fs::remove_file(store.join("ahead")).unwrap();
        let is_refused = SledEngine::opener().open(&store, owner).is_err();
        assert!(is_refused, "level {level}");
    }
}

#[test]
fn inspect_rejects_a_backup_with_a_flipped_bit_at_any_position() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = bytes_of(&log(8));
    for at in (0..bytes.len()).step_by(5) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x10;
        assert!(inspect(&write(dir.path(), &damaged)).is_err(), "byte {at} of {}", bytes.len());
    }
}

#[test]
fn a_truncated_or_extended_backup_is_reported_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = bytes_of(&log(8));
    for length in (0..bytes.len()).step_by(5) {
        let error = inspect(&write(dir.path(), &bytes[..length])).unwrap_err();
        assert!(matches!(error, BackupError::Damaged { .. }), "{length}: {error}");
    }
    let longer = [bytes.as_slice(), &[0]].concat();
    assert!(matches!(inspect(&write(dir.path(), &longer)), Err(BackupError::Damaged { .. })));
}

#[test]
fn inspect_rejects_a_backup_that_lacks_any_frame() {
    let dir = tempfile::tempdir().unwrap();
    let log = log(4_000);
    let frames: Vec<_> = BackupFrames::of(log.state(), [9; 32], BackupLabel::default(), 1, TIME)
        .sealed(&KEY)
        .map(Result::unwrap)
        .collect();
    assert!(frames.len() >= 4, "{} pieces", frames.len());
    for missing in 0..frames.len() {
        let rest: Vec<u8> = (0..)
            .zip(&frames)
            .filter(|(at, _)| *at != missing)
            .flat_map(|(_, frame)| frame.clone())
            .collect();
        assert!(inspect(&write(dir.path(), &rest)).is_err(), "without piece {missing}");
    }
}

/// Copies the state and its archive records into a new `StateCell` that uses `archive`.
fn beside(log: &LocalConsensus, archive: Arc<dyn Archive>) -> StateCell {
    let state = log.state().read(State::clone);
    let record = |number| {
        let (record, hash_after) = log.state().archive().record(number).unwrap();
        NewRecord { number, bytes: postcard::to_vec(&record).unwrap(), hash_after, record }
    };
    archive.append((0..state.books.archive_tip().next).map(record).collect()).unwrap();
    archive.sync(state.books.archive_tip().next).unwrap();
    StateCell::new(state, archive)
}

/// Prunes the records before `first`, as happens after a snapshot, and waits until they are deleted.
fn forget_before(archive: &dyn Archive, tip: &ArchiveTip, first: u64) {
    let tip = ArchiveTip { first, first_hash: archive.hash_before(first).unwrap(), ..*tip };
    archive.forget(&tip).unwrap();
    let began = Instant::now();
    while archive.record(first - 2).is_ok() {
        assert!(began.elapsed() < Duration::from_secs(20), "the records were not deleted");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Prunes half of the archive after `pieces` frames of a backup were produced. Returns whether the backup completed.
fn half_of_it_is_deleted_after(pieces: usize, cell: &StateCell, dir: &Path) -> bool {
    let before = cell.read(State::clone);
    let tip = *before.books.archive_tip();
    let mut frames = BackupFrames::of(cell, [9; 32], BackupLabel::default(), 1, TIME);
    let mut bytes: Vec<u8> = frames.by_ref().take(pieces).flat_map(Result::unwrap).collect();
    forget_before(cell.archive().as_ref(), &tip, tip.next / 2);
    let mut failed = None;
    for frame in frames.by_ref() {
        assert!(failed.is_none(), "an error is the last piece");
        match frame {
            Ok(frame) => bytes.extend(frame),
            Err(error) => failed = Some(error.to_string()),
        }
    }
    assert!(frames.next().is_none());
    match (failed, inspect(&write(dir, &bytes))) {
        (Some(failed), inspected) => {
            assert!(failed.starts_with("archive: record ") && failed.ends_with(" is missing"), "{failed}");
            let error = inspected.unwrap_err();
            assert!(
                matches!(error, BackupError::Damaged { .. }),
                "a partial backup must be invalid: {error}"
            );
            false
        }
        (None, inspected) => {
            let summary = inspected.unwrap();
            assert_eq!((summary.records, summary.state), (tip.next, before));
            true
        }
    }
}

/// Runs several backups, pruning after a different frame each time. Returns whether each backup completed.
fn deleted_at_every_piece(
    log: &LocalConsensus,
    open: impl Fn(&Path) -> Result<Arc<dyn Archive>, ArchiveOpenError>,
) -> Vec<bool> {
    let pieces = BackupFrames::of(log.state(), [9; 32], BackupLabel::default(), 1, TIME).count();
    let ended = (0..=pieces).map(|made| {
        let dir = tempfile::tempdir().unwrap();
        half_of_it_is_deleted_after(
            made,
            &beside(log, open(&dir.path().join("archive")).unwrap()),
            dir.path(),
        )
    });
    ended.collect()
}

#[test]
fn a_backup_taken_during_pruning_either_fails_or_is_complete() {
    let log = log_of(110, 20_000);
    let in_memory = deleted_at_every_piece(&log, |_| Ok(Arc::new(MemoryArchive::default())));
    let on_disk = deleted_at_every_piece(&log, |dir| {
        Ok(Arc::new(DiskArchive::open(dir, &[9; 32], FatalErrorLatch::new())?) as Arc<dyn Archive>)
    });
    println!("whole: {in_memory:?}");
    // The frames are the header, a small state, 3.3 MB of records (the first half is pruned) and the end
    // frame.
    assert!(in_memory.len() > 2 + 4);
    assert!(in_memory.iter().filter(|whole| **whole).count() >= 2);
    assert!(in_memory.iter().filter(|whole| !**whole).count() >= 4);
    assert!(
        in_memory.is_sorted(),
        "pruning records that were already read must not fail the backup: {in_memory:?}"
    );
    assert_eq!(in_memory, on_disk);
}
