//! The receipt journals, the copies of the Raft log, and the fence.

use crate::case::Case;
use crate::support::{ALICE, TestCluster};
use std::fs;
use std::path::{Path, PathBuf};

/// A journal that was moved or could not be written may lack what happened meanwhile.
const INCOMPLETE: &[&str] = &["MuxJournalGap", "MuxJournalNeedsBackup"];

rows![
    a_file_in_the_place_of_the_journal_raises_journal_failing,
    a_journal_in_memory_raises_journal_volatile,
    a_lost_segment_of_the_receipts_raises_journal_gap,
    a_lost_segment_of_the_raft_log_raises_journal_needs_backup,
    a_restore_during_an_outage_raises_cluster_fenced,
    a_volume_from_a_snapshot_raises_cluster_outdated,
];

fn journal(world: &TestCluster) -> PathBuf {
    world.cluster.dir().join("proxy-alice-firewall/journal")
}

async fn back_up_and_receive(world: &mut TestCluster) {
    world.covering_backup().await;
    world.settle_new("after the backup", 400_000, 1).await;
}

fn remove_newest_segment(dir: &Path) {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let segments = files.filter(|path| path.extension().is_some_and(|extension| extension == "segment"));
    fs::remove_file(segments.max().unwrap()).unwrap();
}

/// The fence and the copy of the Raft log are in the same directory.
fn a_file_in_the_place_of_the_journal_raises_journal_failing() -> Case {
    Case::new("MuxJournalFailing")
        .cause(async |world| {
            let dir = journal(world);
            fs::rename(&dir, dir.with_extension("aside")).unwrap();
            fs::write(&dir, "").unwrap();
            world.settle_new("without a receipt", 400_000, 1).await;
        })
        .also(&["MuxJournalGap", "MuxJournalNeedsBackup", "MuxGuaranteeOff"])
        .check(async |world| {
            world.assert_status_has(&["because the receipt journal at alice is failing."]).await
        })
        .remedy(async |world| {
            let dir = journal(world);
            fs::remove_file(&dir).unwrap();
            fs::rename(dir.with_extension("aside"), &dir).unwrap();
            world.covering_backup().await;
        })
}

/// Reloads Alice's proxy with its journal in this directory.
async fn move_journal(world: &mut TestCluster, dir: &Path) {
    let change =
        |text: String| format!("{}[journal]\ndir = {dir:?}\n", text.split("[journal]").next().unwrap());
    world.reconfigure_proxy(ALICE, &change).await;
}

/// The temporary directory may be volatile itself, so the build directory stands for a persistent disk.
fn a_journal_in_memory_raises_journal_volatile() -> Case {
    Case::new("MuxJournalVolatile")
        .standing(INCOMPLETE)
        .prepare(async |world| {
            let on_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
            move_journal(world, on_disk.path()).await;
            world.keep(on_disk);
        })
        .cause(async |world| {
            let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
            move_journal(world, in_memory.path()).await;
            world.keep(in_memory);
        })
        .check(async |world| {
            world.assert_status_has(&["is not on persistent storage.", "in memory (tmpfs)"]).await
        })
        .remedy(async |world| {
            let on_disk: tempfile::TempDir = world.take();
            move_journal(world, on_disk.path()).await;
            world.keep(on_disk);
        })
}

fn a_lost_segment_of_the_receipts_raises_journal_gap() -> Case {
    Case::new("MuxJournalGap")
        .prepare(async |world| back_up_and_receive(world).await)
        .cause(async |world| remove_newest_segment(&journal(world)))
        .check(async |world| world.assert_status_has(&["has a gap", "is damaged or missing"]).await)
        .remedy(async |world| {
            world.covering_backup().await;
        })
}

fn a_lost_segment_of_the_raft_log_raises_journal_needs_backup() -> Case {
    Case::new("MuxJournalNeedsBackup")
        .prepare(async |world| back_up_and_receive(world).await)
        .cause(async |world| remove_newest_segment(&journal(world).join("raft-log")))
        .check(async |world| world.assert_status_has(&["because the copy of the Raft log at alice"]).await)
        .remedy(async |world| {
            world.covering_backup().await;
        })
}

/// The restored cluster is never started.
fn a_restore_during_an_outage_raises_cluster_fenced() -> Case {
    Case::new("MuxClusterFenced")
        .standing(INCOMPLETE)
        .cause(async |world| {
            let backup = world.covering_backup().await;
            world.cluster.replicas[0].process.pause().unwrap();
            let restored = world.cluster.restore_from_file(&backup, &[]).await.unwrap();
            assert!(restored.done(), "{restored:?}");
            world.cluster.replicas[0].process.resume().unwrap();
        })
        .also(&["MuxNoStream", "MuxFrontNodeUnused", "MuxJournalFailing", "MuxNoQuorum", "MuxReplicaMissing"])
        .check(async |world| {
            world.assert_status_has(&["No new payment can arrive, because this cluster is fenced"]).await
        })
        .remedy(async |world| {
            let config = world.proxy(ALICE).config.display().to_string();
            let reset =
                world.cluster.muxd(&["proxy", "--config", config.as_str(), "--reset-fence"]).await.unwrap();
            assert!(reset.done(), "{reset:?}");
            world.cli(0, &["cluster", "resume", "--yes"]).await;
        })
}

fn a_volume_from_a_snapshot_raises_cluster_outdated() -> Case {
    Case::new("MuxClusterOutdated")
        .standing(&[
            "MuxNoFaultTolerance",
            "MuxJournalGap",
            "MuxJournalNeedsBackup",
            "MuxSendingNeedsReconciliation",
        ])
        .cause(async |world| {
            world.cluster.copy_volumes().unwrap();
            back_up_and_receive(world).await;
            world.cluster.put_back_volumes(&[0]).await.unwrap();
            world.cluster.start_replicas().unwrap();
        })
        .also(&["MuxNoStream", "MuxFrontNodeUnused", "MuxNoQuorum", "MuxReplicaMissing"])
        .check(async |world| {
            world.assert_status_has(&["this cluster's data is outdated", "muxd restore"]).await
        })
        .remedy(async |world| {
            let backup = world.cluster.save_backup_without_quorum(0).await.unwrap();
            world.cluster.kill_replicas().await.unwrap();
            let restored = Box::pin(world.cluster.restore_from_file(&backup, &[])).await.unwrap();
            assert!(restored.done(), "{restored:?}");
            world.cluster.start_restored().unwrap();
        })
}
