//! Disk space, file descriptors and lost files.

use super::steps::{replace_third_replica, restart_after, wait_doctor};
use crate::case::Case;
use crate::support::{SOON, TestCluster};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use tokio_util::task::AbortOnDropHandle;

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

/// Restarts a replica so that each of its syncs waits with this C statement while the returned file exists.
async fn restart_with_hook(world: &mut TestCluster, at: usize, wait: &str) -> PathBuf {
    let [source, library, switch] = ["hook.c", "hook.so", "slow"].map(|name| world.cluster.dir().join(name));
    let hook = |call| format!("int {call}(int file) {{ {wait} return syscall(SYS_{call}, file); }}\n");
    let head =
        format!("#include <unistd.h>\n#include <sys/syscall.h>\n#define SLOW !access({switch:?}, F_OK)\n");
    fs::write(&source, head + &hook("fsync") + &hook("fdatasync")).unwrap();
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status()
            .unwrap()
            .success()
    );
    restart_after(world, at, &format!("export LD_PRELOAD={library:?}")).await;
    Box::pin(world.cluster.wait_ready(SOON)).await.unwrap();
    switch
}

pub(super) fn a_leader_whose_syncs_hang_raises_disk_stalled() -> Case {
    Case::new("MuxDiskStalled")
        .options(|options| options.replicas = 3)
        .cause(async |world| {
            let switch = restart_with_hook(world, 2, "while (SLOW) usleep(10000);").await;
            let has_moved =
                || async { world.try_cli(0, &["transfer-leader", "3"]).await.done().then_some(()) };
            crate::support::wait_until("replica 3 leads", has_moved).await;
            fs::write(switch, "").unwrap();
        })
        .also(&["MuxReplicaMissing"])
        .check(async |world| {
            wait_doctor(world, 0, "CRITICAL MuxDiskStalled: The cluster cannot rely on replica 3").await;
            wait_doctor(world, 0, "cannot rely on replica 3, because it is").await;
            wait_doctor(world, 0, "Payments can arrive").await;
            assert!(!world.try_cli(1, &["drain"]).await.done());
        })
        .remedy(async |world| fs::remove_file(world.cluster.dir().join("slow")).unwrap())
}

pub(super) fn slow_syncs_raise_timeouts_short() -> Case {
    Case::new("MuxTimeoutsShort")
        .options(|options| options.settings.retain(|(key, _)| !key.starts_with("raft.election")))
        .cause(async |world| {
            let switch = restart_with_hook(world, 0, "if (SLOW) usleep(400000);").await;
            fs::write(switch, "").unwrap();
            for number in 0..40 {
                world.cli(0, &["settings", "--zone", &format!("1=zone{number}")]).await;
            }
        })
        .also(&["MuxSlow"])
        .check(async |world| drop(wait_doctor(world, 0, "On every replica, set heartbeat_ms = ").await))
        .remedy(async |world| restart_after(world, 0, "").await)
}

pub(super) fn leaked_connections_raise_room_ends() -> Case {
    Case::new("MuxRoomEnds")
        .cause(async |world| {
            let address = world.cluster.replicas[0].metrics;
            let leak = move || async move {
                // A connection without a request is closed after a while.
                let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
                let _ = tokio::io::AsyncReadExt::read_u8(&mut socket).await;
            };
            let leaks = (0..220).map(move |_| async move {
                loop {
                    leak().await;
                }
            });
            world.keep(AbortOnDropHandle::new(tokio::spawn(async move {
                drop(futures::future::join_all(leaks).await)
            })));
        })
        .check(async |world| {
            drop(wait_doctor(world, 0, "less than 20% of its http connections are left").await)
        })
        .remedy(async |world| drop(world.take::<AbortOnDropHandle<()>>()))
}
