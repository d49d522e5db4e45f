//! Measures the effect of many unpaid invoices on memory, disk usage, invoice creation, call latency and restart time.
//!
//! After the invoices are created, calls start at a fixed rate regardless of earlier calls (open loop), so a stall
//! affects every call that is due during it. One client concurrently reads pages at random positions in the invoice
//! list.

use super::{
    BenchOptions,
    history::{ReplicaUsage, RestartResult, UsageSample, restart_each, sizes},
    interceptor_gaps::InterceptorGapMeter,
    invoices::{self, InvoiceCreationStats},
    quantiles::{Quantiles, micros},
    setup,
};
use crate::{cluster::Cluster, progress::ProgressLog};
use anyhow::{Result, ensure};
use mux_proto::mux::v1::{AddInvoiceRequest, ListInvoicesRequest};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;

/// Number of invoices used to measure a creation rate.
const SAMPLE: usize = 20_000;

/// Number of samples taken while the invoices are created.
const USAGE_SAMPLES: usize = 10;

/// Interval between calls: 100 calls per second.
const CALL_EVERY: Duration = Duration::from_millis(10);

/// The mass expiry test creates one expiring invoice per this many open invoices.
const OPEN_PER_EXPIRING: usize = 10;

/// Timeout for the mass expiry to complete.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(600);

const PAGE_SIZE: u32 = 20;

/// Results of `bench open`.
#[derive(Clone, Debug, Serialize)]
pub struct OpenInvoiceResults {
    /// Number of open invoices created.
    pub invoices: usize,
    /// Time taken to create the open invoices, in seconds.
    pub filled_s: f64,
    /// Invoice creation in the empty cluster.
    pub empty: InvoiceCreationStats,
    /// Invoice creation with all open invoices present.
    pub full: InvoiceCreationStats,
    /// Samples taken while the invoices were created.
    pub growth: Vec<UsageSample>,
    /// Latency of invoice creation at 100 calls per second, measured from each call's scheduled time.
    pub calls: Quantiles,
    /// Latency of the `ListInvoices` calls that one client made during the invoice creation.
    pub pages: Quantiles,
    /// Results of the test in which many invoices expire at once.
    pub expiry: ExpiryResults,
    /// Number of interceptor streams that moved to another replica since invoice creation began.
    pub streams_moved: usize,
    /// Number of elections since invoice creation began.
    pub elections: u64,
    /// Resource usage of each replica at the end.
    pub replicas: Vec<ReplicaUsage>,
    /// Restart results for each replica.
    pub restarts: Vec<RestartResult>,
}

/// Results for a batch of invoices that expire simultaneously.
#[derive(Clone, Debug, Serialize)]
pub struct ExpiryResults {
    /// Number of invoices in the batch.
    pub invoices: usize,
    /// Time from the expiry until no invoice of the batch was open, in seconds.
    pub ended_after_s: f64,
    /// Latency measured like [`OpenInvoiceResults::calls`], during the first seconds after the expiry.
    pub calls: Quantiles,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<OpenInvoiceResults> {
    let mut cluster = setup::start(options, "open").await?;
    setup::owners(&mut cluster).await?;
    let (invoices, sample, seconds) =
        if options.quick { (500, 60, 1) } else { (options.invoices, SAMPLE, options.seconds) };
    progress.say(format!("open: creating {sample} invoices in the empty cluster."));
    // Warm-up run; its result is discarded.
    invoices::make(&cluster, sample / 10, false).await?;
    let empty = invoices::make(&cluster, sample, false).await?;
    let (streams, term) = (InterceptorGapMeter::look(&cluster).await?, term(&cluster).await?);
    progress.say(format!("open: creating {invoices} invoices that stay unpaid."));
    let began = Instant::now();
    let growth = fill(&cluster, invoices, progress).await?;
    let filled_s = began.elapsed().as_secs_f64();
    let full = invoices::make(&cluster, sample, false).await?;
    progress.say(format!("open: 100 calls per second and random page reads for {seconds} s."));
    let (calls, pages) = call(&cluster, Duration::from_secs(seconds)).await?;
    let expiry =
        expire(&cluster, invoices.div_ceil(OPEN_PER_EXPIRING), seconds, full.per_s, progress).await?;
    let streams_moved = streams.unheld_us(&cluster).await?.len();
    let elections = self::term(&cluster).await?.saturating_sub(term);
    let replicas = sizes(&cluster);
    let restarts = restart_each(&mut cluster, progress).await?;
    Ok(OpenInvoiceResults {
        invoices,
        filled_s,
        empty,
        full,
        growth,
        calls,
        pages,
        expiry,
        streams_moved,
        elections,
        replicas,
        restarts,
    })
}

async fn term(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.replicas[0].client.status().await?.term)
}

async fn fill(cluster: &Cluster, invoices: usize, progress: &ProgressLog) -> Result<Vec<UsageSample>> {
    let (mut growth, mut done) = (Vec::new(), 0);
    while done < invoices {
        let made =
            invoices::make(cluster, invoices.div_ceil(USAGE_SAMPLES).min(invoices - done), false).await?;
        done += made.made;
        let point = UsageSample::take(cluster, done, made.per_s);
        progress.say(format!(
            "open: {done} created, {:.0}/s; the largest replica has {} MiB in memory, {} MiB on disk.",
            made.per_s,
            point.resident_bytes >> 20,
            point.disk_bytes >> 20
        ));
        growth.push(point);
    }
    Ok(growth)
}

/// Creates invoices that expire at the same time, and waits until all have expired.
async fn expire(
    cluster: &Cluster,
    invoices: usize,
    seconds: u64,
    per_s: f64,
    progress: &ProgressLog,
) -> Result<ExpiryResults> {
    let open = || async {
        let status = cluster.replicas[0].client.status().await?;
        anyhow::Ok(status.invoices_by_state.get("open").copied().unwrap_or(0))
    };
    let before = open().await?;
    #[allow(clippy::cast_precision_loss, reason = "the duration is an estimate")]
    let making = Duration::from_secs_f64(invoices as f64 / per_s * 1.5 + 3.0);
    let moment = Instant::now() + making;
    progress.say(format!("open: creating {invoices} more invoices that expire in {} s.", making.as_secs()));
    let request = || AddInvoiceRequest {
        expiry_secs: moment.saturating_duration_since(Instant::now()).as_secs().max(1),
        ..invoices::request(false)
    };
    invoices::make_with(cluster, invoices, request).await?;
    tokio::time::sleep_until(moment.into()).await;
    let (calls, _) = call(cluster, Duration::from_secs(seconds.min(20))).await?;
    let made = u64::try_from(calls.count).unwrap_or(u64::MAX);
    while open().await? > before.saturating_add(made) {
        ensure!(moment.elapsed() <= EXPIRY_TIMEOUT, "invoices are still open 10 minutes after their expiry");
        tokio::time::sleep(CALL_EVERY).await;
    }
    let ended_after_s = moment.elapsed().as_secs_f64();
    progress.say(format!("open: all invoices of the batch had expired after {ended_after_s:.1} s."));
    Ok(ExpiryResults { invoices, ended_after_s, calls })
}

/// Creates invoices at a fixed rate while one client reads pages sequentially. Returns the latency of both.
async fn call(cluster: &Cluster, time: Duration) -> Result<(Quantiles, Quantiles)> {
    let clients: Vec<_> = cluster.replicas.iter().map(|replica| replica.client.clone()).collect();
    let reader = clients[0].clone();
    let newest = reader.status().await?.event_sequence;
    let until = Instant::now() + time;
    let reading = async move {
        let (mut samples, mut at) = (Vec::new(), newest);
        while Instant::now() < until {
            // Pick a pseudo-random position in the list.
            at = at.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let after_add_index = (at >> 20) % newest.max(1) + 1;
            let request = ListInvoicesRequest {
                after_add_index,
                limit: PAGE_SIZE,
                newest_first: true,
                ..ListInvoicesRequest::default()
            };
            let began = Instant::now();
            reader.page(request).await?;
            samples.push(micros(began.elapsed()));
            tokio::time::sleep(CALL_EVERY).await;
        }
        anyhow::Ok(samples)
    };
    let calling = async move {
        let mut due = tokio::time::interval(CALL_EVERY);
        due.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut calls = Vec::new();
        for client in clients.iter().cycle() {
            let due = due.tick().await;
            if due.into_std() >= until {
                break;
            }
            let client = client.clone();
            calls.push(tokio::spawn(async move {
                client.add_invoice(invoices::request(false)).await.map(|_| micros(due.elapsed()))
            }));
        }
        let mut samples = Vec::with_capacity(calls.len());
        for call in calls {
            samples.push(call.await??);
        }
        anyhow::Ok(samples)
    };
    let (pages, calls) = tokio::try_join!(reading, calling)?;
    Ok((Quantiles::of(calls), Quantiles::of(pages)))
}
