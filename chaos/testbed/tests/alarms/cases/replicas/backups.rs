//! Backups and restores. These clusters have no proxies, whose journals would raise alarms of their own.

use super::steps::wait_doctor;
use crate::case::Case;

/// The replica begins its record of backups while its clock is behind.
pub(super) fn a_day_without_a_backup_raises_backup_old() -> Case {
    Case::new("MuxBackupOld")
        .options(|options| (options.lnd_proxies, options.start_as.wall_offset_ms) = (false, -26 * 3_600_000))
        .standing(&["MuxGuaranteeOff", "MuxTimeWrong"])
        .cause(async |world| world.restart_with_clocks(&[0]).await)
        .check(async |world| {
            wait_doctor(world, 0, "no verified backup has been recorded for 26 hours").await;
        })
        .remedy(async |world| {
            world.cluster.save_backup("backup").await.unwrap();
        })
}

/// This cluster is meant to have one replica.
pub(super) fn a_restore_without_journals_raises_restore_incomplete() -> Case {
    Case::new("MuxRestoreIncomplete")
        .options(|options| options.lnd_proxies = false)
        .standing(&["MuxGuaranteeOff", "MuxSendingNeedsReconciliation"])
        .cause(async |world| {
            let backup = world.cluster.save_backup("backup").await.unwrap();
            world.cluster.lose_replicas().await.unwrap();
            Box::pin(world.restore_and_wait(&backup, &[])).await;
        })
        .also(&["MuxNoFaultTolerance"])
        .remedy(async |world| {
            world.cli(0, &["restore", "accept", "--gaps"]).await;
            world.cli(0, &["member", "want", "1"]).await;
        })
}
