//! The log output, the checks themselves, and the health of the API.

use super::steps::restart_after;
use crate::case::Case;
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::ports;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub(super) fn a_log_file_on_a_full_disk_raises_log_lines_dropped() -> Case {
    Case::new("MuxLogLinesDropped")
        .cause(async |world| restart_after(world, 0, "exec 2>/dev/full").await)
        .remedy(async |world| restart_after(world, 0, "").await)
}

pub(super) fn a_prometheus_that_drops_the_alarm_metrics_raises_checks_stopped() -> Case {
    Case::new("MuxChecksStopped")
        .cause(async |world| world.drop_metrics("mux_alarm_.*"))
        .remedy(async |world| world.drop_metrics("none"))
}

pub(super) fn lookups_without_a_quorum_raise_api_fails() -> Case {
    Case::new("MuxApiFails")
        .options(|options| options.replicas = 3)
        .cause(async |world| {
            world.kill_replicas(&[1, 2]).await;
            let client = world.cluster.replicas[0].client.clone();
            let lookups: JoinHandle<()> = tokio::spawn(async move {
                loop {
                    drop(client.invoice(PaymentHash([1; 32])).await);
                    sleep(Duration::from_millis(200)).await;
                }
            });
            world.keep(lookups);
        })
        .also(&["MuxNoQuorum", "MuxReplicaMissing", "MuxNoStream"])
        .remedy(async |world| {
            world.start_replicas(&[1, 2]);
            world.take::<JoinHandle<()>>().abort();
        })
}

pub(super) fn an_election_every_second_raises_slow() -> Case {
    Case::new("MuxSlow")
        .options(|options| options.replicas = 3)
        .cause(async |world| {
            let client = world.cluster.replicas[0].client.clone();
            let transfers: JoinHandle<()> = tokio::spawn(async move {
                loop {
                    drop(client.transfer_leader(0).await);
                    sleep(Duration::from_secs(1)).await;
                }
            });
            world.keep(transfers);
        })
        .also(&["MuxApiFails"])
        .remedy(async |world| world.take::<JoinHandle<()>>().abort())
}

pub(super) fn a_wrong_address_raises_api_unreachable() -> Case {
    Case::new("MuxApiUnreachable")
        .cause(async |world| {
            let (right, wrong) = (world.cluster.replicas[0].grpc, ports::free(1).unwrap()[0]);
            world.muxcli_flags = vec![format!("--rpc={right},{wrong}")];
        })
        .remedy(async |world| world.muxcli_flags.clear())
}
