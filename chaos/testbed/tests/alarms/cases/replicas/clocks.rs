//! Wrong clocks.

use super::steps::{restart_after, wait_doctor};
use crate::case::Case;
use crate::support::TestCluster;
use std::env;

pub(super) fn a_clock_that_is_a_minute_ahead_raises_clock_wrong() -> Case {
    Case::new("MuxClockWrong")
        .options(|options| options.replicas = 3)
        .cause(async |world| set_third_clock(world, 60_000).await)
        .check(async |world| {
            wait_doctor(world, 0, "WARNING MuxClockWrong: Replica 3 ").await;
        })
        .remedy(async |world| set_third_clock(world, 0).await)
}

async fn set_third_clock(world: &mut TestCluster, offset_ms: i64) {
    world.kill_replicas(&[2]).await;
    world.cluster.replicas[2].start_as.wall_offset_ms = offset_ms;
    world.start_replicas(&[2]);
}

/// The replica shuts down gracefully, so the others expect its absence at first.
pub(super) fn a_clock_that_is_three_days_behind_raises_clock_wrong_on_both_sides() -> Case {
    Case::new("MuxClockWrong")
        .options(|options| options.replicas = 3)
        .cause(async |world| restart_after(world, 2, &system_clock("-3d")).await)
        .also(&["MuxReplicaMissing", "MuxNoQuorum"])
        .check(async |world| {
            for (at, finding) in [
                (0, "WARNING MuxReplicaMissing: This replica cannot connect to replica 3, because the clock of replica 3"),
                (2, "it has no quorum: the clock of replica 3 is wrong"),
            ] {
                let report = wait_doctor(world, at, finding).await;
                assert!(report.out.contains("WARNING MuxClockWrong: Replica 3 cannot connect"), "{report:?}");
                assert!(!report.out.contains("repair the network"), "{report:?}");
            }
        })
        .remedy(async |world| restart_after(world, 2, "").await)
}

/// Returns the shell command that shifts the system's clock for one process. TLS ignores a replica's own offset.
fn system_clock(offset: &str) -> String {
    let (path, file) = (env::var_os("PATH").unwrap_or_default(), "faketime/libfaketimeMT.so.1");
    let next_to_programs = format!("lib/{}-linux-gnu/{file}", env::consts::ARCH);
    let library =
        env::split_paths(&path).map(|dir| dir.with_file_name(&next_to_programs)).find(|one| one.is_file());
    let library = library.expect("libfaketime must be installed; `.ci/run alarms` does that");
    format!(
        "export LD_PRELOAD='{}' FAKETIME={offset} FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1",
        library.display()
    )
}

pub(super) fn a_clock_that_no_front_node_confirms_raises_time_wrong() -> Case {
    Case::new("MuxTimeWrong")
        .cause(async |world| world.restart_with_clocks(&[8 * 3_600_000]).await)
        .check(async |world| {
            wait_doctor(world, 0, "the front nodes do not confirm them").await;
        })
        .remedy(async |world| world.restart_with_clocks(&[0]).await)
}
