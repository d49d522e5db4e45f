//! Measures the CPU and memory usage of replicas without payments.

use super::{BenchOptions, setup, usage};
use crate::progress::ProgressLog;
use anyhow::{Result, bail};
use serde::Serialize;
use std::time::Duration;

/// Number of simulated LND nodes: one per replica, so that every replica owns a link.
const LNDS: u32 = 3;

/// Delay before the measurement, so that it does not include the replicas' startup.
const WARM_UP: Duration = Duration::from_secs(15);

/// Results of `bench idle`.
#[derive(Clone, Debug, Serialize)]
pub struct IdleResults {
    /// Duration of the measurement, in seconds.
    pub seconds: u64,
    /// Number of simulated LND nodes.
    pub front_nodes: u32,
    /// Resource usage of each replica.
    pub replicas: Vec<IdleReplica>,
}

/// Resource usage of one idle replica.
#[derive(Clone, Debug, Serialize)]
pub struct IdleReplica {
    /// Name of the replica.
    pub name: String,
    /// Whether the replica is the leader, which does more work than a follower.
    pub leads: bool,
    /// Average number of cores used, user and system time combined.
    pub cores: f64,
    /// Resident memory at the end, in bytes.
    pub resident_bytes: u64,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<IdleResults> {
    let mut cluster = setup::start_with(options, "idle", (setup::REPLICAS, LNDS)).await?;
    setup::owners(&mut cluster).await?;
    let (settle, watched) = if options.quick {
        (Duration::ZERO, Duration::from_secs(1))
    } else {
        (WARM_UP, Duration::from_secs(options.seconds))
    };
    tokio::time::sleep(settle).await;
    let leader = cluster.leader().await;
    progress.say(format!("idle: measuring for {} s without payments.", watched.as_secs()));
    let meter = setup::meter(&cluster);
    tokio::time::sleep(watched).await;
    let shares = meter.read();
    if cluster.leader().await != leader {
        bail!("the idle measurement is invalid: the leader changed during it");
    }
    let replicas = cluster.replicas.iter().enumerate().map(|(at, replica)| IdleReplica {
        name: replica.name.clone(),
        leads: leader == Some(at),
        cores: shares.iter().filter(|share| share.process == replica.name).map(|share| share.cores).sum(),
        resident_bytes: usage::resident_bytes(replica.process.pid()),
    });
    Ok(IdleResults { seconds: watched.as_secs(), front_nodes: LNDS, replicas: replicas.collect() })
}
