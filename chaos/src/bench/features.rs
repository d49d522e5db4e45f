//! Times every feature through each of its interfaces, in a small cluster and again after it has grown.
//!
//! * `history` creates the data, `calls` lists the calls, and `client` makes them over gRPC and REST.
//! * `jobs` has what is not one call: `muxcli`, backups, restarts, and the loads. `outside` is a shop's web server.
//! * `lnd` times the same calls on real LND.

mod calls;
mod client;
mod history;
mod jobs;
mod lnd;
mod outside;

use super::{BenchOptions, Quantiles, quantiles::micros, setup};
use crate::{cluster::Cluster, progress::ProgressLog};
use anyhow::{Context as _, Result, ensure};
use client::Server;
use history::History;
use outside::Outside;
use serde::Serialize;
use std::time::{Duration, Instant};

const SMALL_INVOICES: usize = 10_000;

/// Results of `bench features`.
#[derive(Clone, Debug, Serialize)]
pub struct FeatureResults {
    /// The cluster with a short history.
    pub small: FeatureRun,
    /// The same cluster with a long one.
    pub large: FeatureRun,
    /// Real LND on each store, with as many invoices as `large`. None of them is paid.
    pub lnd: Vec<(&'static str, FeatureRun)>,
}

/// The figures of one server at one size.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FeatureRun {
    /// The number of invoices. A cluster also has a tenth as many payouts.
    pub invoices: usize,
    /// The figures, in the order of their measurement.
    pub figures: Vec<FeatureFigure>,
    /// The errors of the measurements that failed. The others continue, because the history takes long to create.
    pub failures: Vec<String>,
    #[serde(skip)]
    samples: usize,
}

/// One measured value.
#[derive(Clone, Debug, Serialize)]
pub struct FeatureFigure {
    /// What was measured, with the unit unless that is milliseconds.
    pub name: String,
    /// gRPC, REST, muxcli or another interface.
    pub interface: &'static str,
    /// The value, which for a time is the median.
    pub value: f64,
}

impl FeatureRun {
    fn new(options: &BenchOptions, invoices: usize) -> Self {
        Self { invoices, samples: if options.quick { 2 } else { 21 }, ..Self::default() }
    }

    fn note_failure(&mut self, result: Result<()>) {
        self.failures.extend(result.err().map(|error| format!("with {} invoices: {error:#}", self.invoices)));
    }

    fn note(&mut self, name: &str, interface: &'static str, value: f64) {
        self.figures.push(FeatureFigure { name: name.to_owned(), interface, value });
    }

    /// Notes the median of some runs of an operation, which returns its own duration.
    async fn time(
        &mut self,
        name: &str,
        interface: &'static str,
        samples: usize,
        mut operation: impl AsyncFnMut() -> Result<Duration>,
    ) {
        let mut samples_us = Vec::new();
        for _ in 0..samples {
            match operation().await {
                Ok(took) => samples_us.push(micros(took)),
                Err(error) => {
                    return self.note_failure(Err(error.context(format!("{name}, over {interface}"))));
                }
            }
        }
        self.note(name, interface, Quantiles::of(samples_us).p50_ms);
    }
}

impl FeatureResults {
    /// Fails if any measurement did.
    pub(super) fn check(&self) -> Result<()> {
        let runs = [&self.small, &self.large].into_iter().chain(self.lnd.iter().map(|(_, run)| run));
        let failures = Vec::from_iter(runs.flat_map(|run| run.failures.clone()));
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }
}

/// Returns how long an operation takes.
async fn took<T>(operation: impl Future<Output = Result<T>>) -> Result<Duration> {
    let began = Instant::now();
    Box::pin(operation).await.map(|_| began.elapsed())
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<FeatureResults> {
    let large = if options.quick { 600 } else { options.invoices };
    let mut layout = setup::layout(options, "features", (setup::REPLICAS, setup::LNDS))?;
    (layout.lnd_proxies, layout.paying_nodes) = (true, true);
    let settings = [
        ("webhooks.allow", "['127.0.0.1']"),
        ("lnurl.domain", "'pay.example'"),
        ("lnurl.listen", "'127.0.0.1:0'"),
    ];
    layout.settings.extend(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut cluster = Cluster::start(layout).await?;
    cluster.wait_newest_level(setup::READY).await?;
    let (outside, mut history) = (Outside::start().await?, Box::pin(History::begin(&cluster)).await?);
    let mut run_at = async |invoices: usize| {
        Box::pin(history.grow(&cluster, invoices, progress)).await?;
        progress.say(format!("features: timing the calls with {invoices} invoices."));
        let mut run = FeatureRun::new(options, invoices);
        let (at, known) = (
            cluster.leader().await.context("the cluster has no leader")?,
            history.known(&cluster, &outside).await?,
        );
        // Two of three calls go to a follower.
        let at = (at + 1) % cluster.replicas.len();
        let server = Server::new(
            cluster.replicas[at].grpc,
            cluster.replicas[at].grpc,
            &cluster.tls_cert,
            &history.macaroon,
        )?;
        Box::pin(
            server.time_all(&mut run, calls::of_lnd(&known).into_iter().chain(calls::of_cluster(&known))),
        )
        .await?;
        progress.say(format!("features: timing the jobs with {invoices} invoices."));
        let mut jobs = jobs::Jobs {
            cluster: &mut cluster,
            history: &mut history,
            run: &mut run,
            at,
            is_quick: options.quick,
        };
        Box::pin(jobs.time_all(&server, &known, &outside)).await;
        if invoices == large {
            let crowded = Box::pin(jobs.crowded_payouts()).await;
            run.note_failure(crowded);
        }
        anyhow::Ok(run)
    };
    let small = Box::pin(run_at(SMALL_INVOICES.min(large / 2))).await?;
    let large = Box::pin(run_at(large)).await?;
    drop(cluster);
    let lnd = if options.with_lnd {
        Box::pin(lnd::measure(options, large.invoices, progress)).await?
    } else {
        Vec::new()
    };
    Ok(FeatureResults { small, large, lnd })
}
