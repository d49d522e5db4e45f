//! Disk space, file descriptors and lost files.

use super::steps::{replace_third_replica, restart_after, wait_doctor};
use crate::case::Case;
use std::fs;

const MB: u64 = 1 << 20;

/// The size of a volume that does not fill up within six hours. Only its used part takes memory.
const AMPLE_MEGABYTES: u64 = 65_536;

pub(super) fn a_replaced_archive_raises_data_lost() -> Case {
    Case::new("MuxDataLost")
        .options(|options| options.replicas = 3)
        .cause(async |world| {
            let data = world.cluster.replicas[2].dir.join("data");
            let (archive, copy) = (data.join("archive/records.redb"), data.join("copy"));
            fs::copy(&archive, &copy).unwrap();
            fs::rename(copy, archive).unwrap();
        })
        .also(&["MuxReplicaMissing", "MuxNoQuorum", "MuxLinkDown"])
        .check(async |world| {
            wait_doctor(world, 0, "Replica 3 has left the cluster, because its files were deleted").await;
        })
        .remedy(async |world| Box::pin(replace_third_replica(world)).await)
}

pub(super) fn a_full_small_volume_raises_disk_reserve() -> Case {
    Case::new("MuxDiskReserve")
        .small_volumes(64)
        .cause(async |world| world.volumes.as_ref().unwrap().fill(1, 10 * MB).unwrap())
        .check(async |world| {
            wait_doctor(world, 0, "CRITICAL MuxDiskReserve: The cluster refuses").await;
        })
        .remedy(async |world| world.volumes.as_ref().unwrap().resize(1, 256).unwrap())
}

pub(super) fn a_small_volume_with_a_seventh_left_raises_room_ends() -> Case {
    Case::new("MuxRoomEnds")
        .small_volumes(AMPLE_MEGABYTES)
        .cause(async |world| {
            let volumes = world.volumes.as_ref().unwrap();
            volumes.resize(1, 128).unwrap();
            volumes.fill(1, 18 * MB).unwrap();
        })
        .also(&["MuxDiskReserve"])
        .check(async |world| {
            wait_doctor(world, 0, "Replica 1 may have to stop, because it has").await;
        })
        .remedy(async |world| world.volumes.as_ref().unwrap().resize(1, AMPLE_MEGABYTES).unwrap())
}

/// The volume keeps the machine's own disk from raising the same alarm.
pub(super) fn few_file_descriptors_on_a_small_volume_raise_room_ends() -> Case {
    Case::new("MuxRoomEnds")
        .small_volumes(AMPLE_MEGABYTES)
        .cause(async |world| restart_after(world, 0, &with_900_open_files(1_100)).await)
        .check(async |world| {
            let report = wait_doctor(world, 0, "less than 20% of its file descriptors left").await;
            assert!(report.out.contains("LimitNOFILE"), "{report:?}");
        })
        .remedy(async |world| restart_after(world, 0, &with_900_open_files(4_096)).await)
}

fn with_900_open_files(limit: u32) -> String {
    format!("ulimit -n {limit}\nfor _ in $(seq 900); do exec {{file}}</dev/null; done")
}
