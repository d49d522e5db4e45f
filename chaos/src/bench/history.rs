//! Measures the effect of a long history of settled invoices on memory, disk usage, restart time and throughput.
//!
//! The history consists of real payments: stateless invoices, each paid in one part, decided by the cluster and
//! immediately confirmed as final by the simulated LND nodes. Only the payers' work is skipped; see
//! [`super::generator`].

use super::{
    BenchOptions, SaturationResults,
    catch_up::{self, CatchUpResults},
    onions::PaymentShape,
    setup,
    throughput::LoadedCluster,
    usage,
};
use crate::{
    cluster::{Cluster, until},
    progress::ProgressLog,
};
use anyhow::{Result, ensure};
use serde::Serialize;
use std::time::{Duration, Instant};

/// Number of payments that are prepared at a time while the history is built.
const CHUNK: usize = 20_000;

/// Number of payments in flight while the history is built.
pub(super) const WINDOW: usize = 128;

const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);

/// Number of samples taken while the history is built.
const USAGE_SAMPLES: usize = 10;

/// Highest expected payment rate, in payments per second. It determines how many payments are prepared for a
/// measurement.
const RATE_MAX: f64 = 6_000.0;

const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// Results of `bench history`.
#[derive(Clone, Debug, Serialize)]
pub struct HistoryResults {
    /// Number of settled invoices in the history.
    pub invoices: usize,
    /// Time taken to build the history, in seconds.
    pub filled_s: f64,
    /// Throughput of the empty cluster.
    pub empty: SaturationResults,
    /// Throughput with the full history.
    pub full: SaturationResults,
    /// Samples taken while the history was built.
    pub growth: Vec<UsageSample>,
    /// Resource usage of each replica with the full history.
    pub replicas: Vec<ReplicaUsage>,
    /// Catch-up of an empty replica that is added to the cluster with the full history.
    pub catch_up: CatchUpResults,
    /// Restart results for each replica.
    pub restarts: Vec<RestartResult>,
    /// Amount that the LND nodes received according to their channel balances, in msat.
    pub received_msat: u64,
    /// Amount that the LND nodes should have received, in msat.
    pub expected_msat: u64,
}

/// A sample of resource usage at a given number of invoices.
#[derive(Clone, Debug, Serialize)]
pub struct UsageSample {
    /// Number of invoices so far.
    pub invoices: usize,
    /// Resident memory of the largest replica, in bytes.
    pub resident_bytes: u64,
    /// Disk usage of the largest replica, in bytes.
    pub disk_bytes: u64,
    /// Payments per second since the previous sample, measured while further payments were being prepared.
    pub payments_per_s: f64,
}

impl UsageSample {
    pub(super) fn take(cluster: &Cluster, invoices: usize, payments_per_s: f64) -> Self {
        let sizes = sizes(cluster);
        let resident_bytes = sizes.iter().map(|size| size.resident_bytes).max().unwrap_or(0);
        let disk_bytes = sizes.iter().map(|size| size.disk_bytes).max().unwrap_or(0);
        Self { invoices, resident_bytes, disk_bytes, payments_per_s }
    }
}

/// Resource usage of one replica.
#[derive(Clone, Debug, Serialize)]
pub struct ReplicaUsage {
    /// Name of the replica.
    pub replica: String,
    /// Resident memory (`VmRSS`), in bytes.
    pub resident_bytes: u64,
    /// Size of the data directory, in bytes.
    pub disk_bytes: u64,
}

/// Results of one replica restart.
#[derive(Clone, Debug, Serialize)]
pub struct RestartResult {
    /// Name of the replica.
    pub replica: String,
    /// Signal that stopped the replica.
    pub signal: &'static str,
    /// Time from process start until the replica serves requests, reaches a quorum and has regained its previous
    /// applied index, in seconds.
    pub ready_s: f64,
    /// Resident memory after the restart, in bytes.
    pub resident_bytes: u64,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<HistoryResults> {
    let mut cluster = setup::start(options, "history").await?;
    setup::owners(&mut cluster).await?;
    let (invoices, seconds) = if options.quick { (500, 1) } else { (options.invoices, options.seconds) };
    let window = options.window.unwrap_or(WINDOW);
    let limit = Duration::from_secs(seconds);
    let mut bench = LoadedCluster::open(&cluster).await?;
    progress.say(format!("history: measuring the throughput of the empty cluster for {seconds} s."));
    // Warm-up run; its result is discarded.
    bench.run(PaymentShape::Single, window, limit / 20, RATE_MAX).await?;
    let empty = bench.run(PaymentShape::Single, window, limit, RATE_MAX).await?;
    progress.say(format!("history: settling {invoices} invoices."));
    let began = Instant::now();
    let growth = fill(&mut bench, invoices, window, progress).await?;
    let filled_s = began.elapsed().as_secs_f64();
    progress.say(format!("history: measuring the throughput after {invoices} invoices for {seconds} s."));
    let full = bench.run(PaymentShape::Single, window, limit, RATE_MAX).await?;
    let LoadedCluster { generator, mut driver, mut settled, mut parts, .. } = bench;
    setup::settled_everywhere(&cluster, settled).await?;
    let replicas = sizes(&cluster);
    let lane = (&generator, &mut driver);
    let (catch_up, more, more_parts) =
        catch_up::add(&mut cluster, lane, (window, options.quick), progress).await?;
    settled += more;
    parts += more_parts;
    setup::settled_everywhere(&cluster, settled).await?;
    let (received_msat, expected_msat) =
        (setup::received_msat(&cluster).await?, generator.onions.received_msat(parts));
    let restarts = restart_each(&mut cluster, progress).await?;
    Ok(HistoryResults {
        invoices,
        filled_s,
        empty,
        full,
        growth,
        replicas,
        catch_up,
        restarts,
        received_msat,
        expected_msat,
    })
}

/// Settles `invoices` invoices, preparing the next chunk while the current one is paid.
#[allow(clippy::cast_precision_loss, reason = "rates are approximate")]
pub(super) async fn fill(
    bench: &mut LoadedCluster<'_>,
    invoices: usize,
    window: usize,
    progress: &ProgressLog,
) -> Result<Vec<UsageSample>> {
    let mut growth = Vec::new();
    let (mut done, mut sampled, mut since) = (0, 0, Instant::now());
    let generator = bench.generator.clone();
    let mut ready = generator.make(CHUNK.min(invoices), PaymentShape::Single).await?;
    while done < invoices {
        let paid = ready.len();
        let next = CHUNK.min(invoices - done - paid);
        let (run, made) = tokio::join!(
            bench.driver.run(ready, window, CHUNK_TIMEOUT),
            generator.make(next, PaymentShape::Single)
        );
        let run = run?;
        ensure!(run.counts.failed == 0, "payments failed: {:?}", run.counts.reasons);
        bench.settled += run.counts.settled;
        bench.parts += run.counts.htlcs_settled;
        done += paid;
        ready = made?;
        if done == invoices || (done - sampled) * USAGE_SAMPLES >= invoices {
            let point = UsageSample::take(
                bench.cluster,
                done,
                (done - sampled) as f64 / since.elapsed().as_secs_f64(),
            );
            progress.say(format!(
                "history: {done} settled; the largest replica has {} MiB in memory, {} MiB on disk.",
                point.resident_bytes >> 20,
                point.disk_bytes >> 20
            ));
            growth.push(point);
            (sampled, since) = (done, Instant::now());
        }
    }
    Ok(growth)
}

pub(super) fn sizes(cluster: &Cluster) -> Vec<ReplicaUsage> {
    let size = |replica: &crate::cluster::Replica| ReplicaUsage {
        replica: replica.name.clone(),
        resident_bytes: usage::resident_bytes(replica.process.pid()),
        disk_bytes: usage::disk_bytes(&replica.dir.join("data")),
    };
    cluster.replicas.iter().map(size).collect()
}

/// Restarts each replica with SIGTERM, and then each with SIGKILL.
pub(super) async fn restart_each(
    cluster: &mut Cluster,
    progress: &ProgressLog,
) -> Result<Vec<RestartResult>> {
    let mut restarts = Vec::new();
    for signal in ["SIGTERM", "SIGKILL"] {
        for at in 0..cluster.replicas.len() {
            restarts.push(restart(cluster, at, signal, progress).await?);
        }
    }
    Ok(restarts)
}

async fn restart(
    cluster: &mut Cluster,
    at: usize,
    signal: &'static str,
    progress: &ProgressLog,
) -> Result<RestartResult> {
    let client = cluster.replicas[at].client.clone();
    let applied = client.status().await?.applied_index;
    let process = &mut cluster.replicas[at].process;
    if signal == "SIGTERM" {
        process.terminate(RESTART_TIMEOUT).await?;
    } else {
        process.kill().await?;
    }
    let began = Instant::now();
    cluster.restart_replica(at)?;
    let name = cluster.replicas[at].name.clone();
    let (restarted, what) = (&client, format!("{name} is ready after its restart"));
    until(&what, RESTART_TIMEOUT, || async move {
        let status = restarted.status().await.ok()?;
        (status.quorum && status.applied_index >= applied).then_some(())
    })
    .await?;
    let ready_s = began.elapsed().as_secs_f64();
    let resident_bytes = usage::resident_bytes(cluster.replicas[at].process.pid());
    progress.say(format!(
        "{name} after {signal}: ready in {ready_s:.2} s, using {} MiB of memory.",
        resident_bytes >> 20
    ));
    cluster.wait_ready(setup::READY).await?;
    Ok(RestartResult { replica: name, signal, ready_s, resident_bytes })
}
