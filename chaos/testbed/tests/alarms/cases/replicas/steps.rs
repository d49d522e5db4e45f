//! Steps and lists of alarms that these rows share.

use crate::support::{SOON, TestCluster, wait_until};
use mux_testbed::cluster::CommandOutput;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

/// What a cluster without proxies can show after a restore, until its operator has completed that.
pub(super) const AFTER_RESTORE: &[&str] =
    &["MuxGuaranteeOff", "MuxNoFaultTolerance", "MuxRestoreIncomplete", "MuxSendingNeedsReconciliation"];

/// Waits until `muxcli doctor` prints this text for a replica.
pub(super) async fn wait_doctor(world: &TestCluster, at: usize, text: &str) -> CommandOutput {
    wait_until(&format!("doctor says {text:?}"), || async {
        Some(world.try_cli(at, &["doctor"]).await).filter(|report| report.out.contains(text))
    })
    .await
}

/// Shuts a replica down gracefully, and starts it from a shell that has run these commands. Does not wait for it.
pub(super) async fn restart_after(world: &mut TestCluster, at: usize, commands: &str) {
    let script = world.cluster.dir().join("start-replica");
    let demo = world.cluster.options().executable.path().display().to_string();
    fs::write(&script, format!("#!/bin/bash\nset -e\n{commands}\nexec '{demo}' __muxd \"$@\"\n")).unwrap();
    fs::set_permissions(&script, Permissions::from_mode(0o700)).unwrap();
    world.cluster.replicas[at].process.terminate(SOON).await.unwrap();
    world.cluster.replicas[at].start_as.binary = Some(script);
    world.start_replicas(&[at]);
}

/// Starts a new replica with the first one's configuration, and makes it a voter.
pub(super) async fn add_replica(world: &mut TestCluster, id: u64) {
    let config = world.cluster.replicas[0].dir.join("muxd.toml");
    let like = [OsStr::new("--like"), config.as_os_str()];
    let (_, address) = Box::pin(world.cluster.start_another(id, &like)).await.unwrap();
    Box::pin(repeat_until_done(world, &["member", "add", &id.to_string(), &address])).await;
}

/// Replaces replica 3 with replica 4.
pub(super) async fn replace_third_replica(world: &mut TestCluster) {
    if world.cluster.replicas[2].process.is_running() {
        world.kill_replicas(&[2]).await;
    }
    Box::pin(add_replica(world, 4)).await;
    Box::pin(repeat_until_done(world, &["member", "remove", "3"])).await;
    world.cluster.forget(2);
}

/// A change of the members is refused while a replica seems unreachable.
async fn repeat_until_done(world: &TestCluster, command: &[&str]) {
    wait_until(&command.join(" "), || async { world.try_cli(0, command).await.done().then_some(()) }).await;
}
