//! Journals in real directories.

use super::*;
use crate::fence::Fence;
use muxd_front_node::Generation;
use std::fs;
use std::path::Path;

fn start(dir: &Path) -> TestJournal {
    TestJournal::start(Directory::new(dir.to_owned()), Limits::default())
}

fn read_copy(dir: &Path) -> std::io::Result<(Vec<SealedRecord>, JournalStatus)> {
    let mut all = Vec::new();
    let status = read_journal_directory(dir, 0, &mut |records| {
        all.extend(records);
        Ok(())
    })?;
    Ok((all, status))
}

/// Never change the fixture: every later version must read it.
#[tokio::test(start_paused = true)]
async fn the_first_format_is_read_and_written_byte_for_byte() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/journal-1");
    let (records, status) = read_copy(&fixture).unwrap();
    assert_eq!(records, [record(10), record(11)]);
    assert_eq!(gaps_of(&status), [(Kind::SlotNotHeld, 0), (Kind::Unused, 0)]);
    assert!(status.cursor == "11" && status.backup_time_ms == 5);

    let (proxy, disk) = TestJournal::in_use(Limits::default()).await;
    disk.0.lock().now_ms = 100;
    proxy.settle(Some(record(10))).await;
    disk.0.lock().now_ms = 101;
    proxy.write(11).await;
    proxy.journal.update(UpdateJournalRequest { backup_time_ms: 5, ..Default::default() }).await.unwrap();
    proxy.journal.set_attached_replicas(0);
    proxy.journal.close().await;
    for name in disk.list().unwrap().keys() {
        assert_eq!(disk.read(name).unwrap(), fs::read(fixture.join(name)).unwrap(), "{name}");
    }
}

/// `released_files.rs` in the end-to-end tests restores the same fixture.
#[tokio::test(start_paused = true)]
async fn a_proxy_continues_the_journal_the_log_copy_and_the_fence_of_version_0_9() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/0.9.0/alice");
    let copy_of = |name: &str| {
        let copy = tempfile::tempdir().unwrap();
        let entries = fs::read_dir(fixture.join(name)).unwrap().map(Result::unwrap);
        for file in entries.filter(|entry| entry.path().is_file()) {
            fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
        }
        copy
    };
    for name in [".", log_copy::DIRECTORY] {
        let (records, written) = read_copy(&fixture.join(name)).unwrap();
        let mut times: Vec<_> = records.iter().map(|record| record.time_ms).collect();
        let (copy, next_ms) = (copy_of(name), times.iter().max().unwrap() + 1);
        let proxy = start(copy.path());
        assert_eq!(proxy.status().await.cursor, written.cursor, "{name}");
        proxy.write(next_ms).await;
        times.push(next_ms);
        assert_eq!(proxy.read(0).await, times, "{name}");
        assert!(proxy.gaps().await.iter().all(|(kind, _)| *kind != Kind::Damaged), "{name}");
    }

    let copy = copy_of("fence");
    let stored = fs::read_to_string(copy.path().join("generations")).unwrap();
    let restored = Generation::parse(stored.trim()).unwrap();
    let original = Generation { token: Default::default(), ..restored };
    let fence = Fence::in_directory(copy.path().into(), true);
    assert_eq!([original, restored].map(|caller| fence.admit(Some(caller)).is_ok()), [false, true]);
}

#[test]
fn reading_a_directory_that_is_not_a_journal_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    assert!(read_copy(dir.path()).unwrap_err().to_string().contains("not a receipt journal"));
    assert!(read_copy(&dir.path().join("missing")).unwrap_err().to_string().contains("missing"));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_second_proxy_writes_only_after_the_first_has_closed() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(dir.path());
    first.write(10).await;
    let second = start(dir.path());
    assert!(second.status().await.write_error.contains("another proxy"));
    first.write(11).await;
    assert_eq!(gaps_of(&read_copy(dir.path()).unwrap().1), [(Kind::NotStarted, 0), (Kind::SlotNotHeld, 0)]);
    first.journal.close().await;
    second.recovered().await;
    second.write(12).await;
    assert_eq!(second.read(0).await, [10, 11, 12]);
}

#[tokio::test(start_paused = true)]
async fn an_unusable_or_deleted_directory_is_reported_and_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    fs::write(&state, "not a directory").unwrap();
    let proxy = start(&state.join("journal"));
    proxy.settle(Some(record(10))).await;
    assert!(proxy.status().await.write_error.contains("state/journal"));
    assert_eq!((proxy.read(0).await, proxy.gaps().await[0]), (vec![], (Kind::WriteFailed, 0)));
    fs::remove_file(&state).unwrap();
    proxy.recovered().await;
    proxy.settle(Some(record(11))).await;

    fs::remove_dir_all(&state).unwrap();
    proxy.settle(Some(record(12))).await;
    proxy.recovered().await;
    proxy.settle(Some(record(13))).await;
    assert_eq!((proxy.read(0).await, proxy.gaps().await[0]), (vec![13], (Kind::Damaged, 11)));
}
