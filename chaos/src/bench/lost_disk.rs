//! Measures how long a replica that lost its disk takes to rejoin automatically as a voter, given a long history.
//!
//! A single replica builds the history, which is several times faster than with three. Two more replicas then join.

use super::{
    BenchOptions,
    catch_up::{self, CatchUpResults},
    history, setup,
    throughput::LoadedCluster,
};
use crate::{
    cluster::{Cluster, Replica, until},
    progress::ProgressLog,
};
use anyhow::Result;
use serde::Serialize;
use std::time::Duration;

/// Timeout for adding each of the two other replicas.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// Results of `bench lost-disk`.
#[derive(Clone, Debug, Serialize)]
pub struct LostDiskResults {
    /// Number of settled invoices in the history.
    pub invoices: usize,
    /// Catch-up from process start with an empty disk until the replica is a voter.
    pub came_back: CatchUpResults,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<LostDiskResults> {
    let mut cluster = setup::start_with(options, "lost-disk", (1, setup::LNDS)).await?;
    let invoices = if options.quick { 500 } else { options.invoices };
    let window = options.window.unwrap_or(history::WINDOW);
    let mut bench = LoadedCluster::open(&cluster).await?;
    progress.say(format!("lost-disk: settling {invoices} invoices."));
    history::fill(&mut bench, invoices, window, progress).await?;
    let LoadedCluster { generator, mut driver, settled, .. } = bench;
    progress.say("lost-disk: adding two replicas.");
    join(&mut cluster).await?;
    let leader = cluster.leader().await;
    let at = if leader == Some(1) { 2 } else { 1 };
    let name = cluster.replicas[at].name.clone();
    progress.say(format!("lost-disk: restarting {name} with an empty disk, under load."));
    let (came_back, more, _) =
        catch_up::restart(&mut cluster, at, (&generator, &mut driver), (window, options.quick)).await?;
    setup::settled_everywhere(&cluster, settled + more).await?;
    Ok(LostDiskResults { invoices, came_back })
}

/// Adds two replicas, each with a name in its configuration so that it can rejoin after losing its disk.
async fn join(cluster: &mut Cluster) -> Result<()> {
    let mut joining = Vec::new();
    for id in [2, 3] {
        let (at, address) = Box::pin(cluster.start_another(id, &[])).await?;
        let replica = &mut cluster.replicas[at];
        replica.process.terminate(SHUTDOWN_TIMEOUT).await?;
        give_name(replica)?;
        cluster.restart_replica(at)?;
        let client = &cluster.replicas[at].client;
        until("the new replica responds", setup::READY, || async { client.status().await.ok() }).await?;
        joining.push((id, address));
    }
    // Add the replicas sequentially, because only one membership change can run at a time.
    for (id, address) in joining {
        cluster.replicas[0].client.add_member(id, &address, JOIN_TIMEOUT).await?;
    }
    cluster.wait_ready(setup::READY).await?;
    Ok(())
}

/// Configures a replica by name, like a StatefulSet pod: `mux-0` starts as replica 1.
fn give_name(replica: &Replica) -> std::io::Result<()> {
    let config = replica.dir.join("muxd.toml");
    let name = format!("mux-{}", replica.id - 1);
    let text = std::fs::read_to_string(&config)?;
    let named = |line: &str| match line {
        "join = true" => "join = false".to_owned(),
        "[cluster.initial_members]" => format!("{line}\n{name} = \"{}\"", replica.raft),
        line if line.starts_with("replica_id = ") => format!("replica_name = \"{name}\""),
        line => line.to_owned(),
    };
    std::fs::write(&config, text.lines().map(named).collect::<Vec<_>>().join("\n"))
}
