//! Compares payments to real LND nodes' own invoices with payments to a trivial interceptor and to a cluster behind the same nodes.

mod cores;
mod deployment;
mod figures;
mod interceptor;
mod meter;
mod network;

pub use figures::{Figure, FigureSummary};

use super::{BenchOptions, Quantiles, quantiles::micros, report::number, setup};
use crate::progress::ProgressLog;
use anyhow::{Result, ensure};
use cores::SeparateCores;
use deployment::Deployment;
use figures::{Figures, ratios, summarize};
use futures::{StreamExt as _, TryStreamExt as _};
use interceptor::TrivialInterceptor;
use meter::{Usage, increase};
use mux_testbed::real::{LND_0_22, SQLITE};
use network::{AMOUNT_SAT, CHANNELS, Network, PAYMENTS_MAX, Payment};
use serde::Serialize;
use std::{collections::BTreeMap, time::Instant};

const WINDOW: usize = 48;

/// The HTLC slots of one channel, in which all payments in flight can end up.
const WINDOW_MAX: usize = 483;

/// Plain LND, the trivial interceptor and the cluster.
const SET_UPS: usize = 3;

/// Number of payments before the measured ones.
const WARM_UP: usize = 8 * CHANNELS;

/// Results of `bench real-lnd`.
#[derive(Clone, Debug, Serialize)]
pub struct RealLndResults {
    /// The version that LND reports.
    pub lnd_version: String,
    #[serde(flatten)]
    plan: Plan,
    /// `None` if all processes share all cores.
    separate_cores: Option<SeparateCores>,
    /// Figures with the front nodes' own invoices, while no replica or proxy runs.
    pub plain: BTreeMap<Figure, FigureSummary>,
    /// Figures with the cluster's invoices.
    pub cluster: BTreeMap<Figure, FigureSummary>,
    /// The cluster's figures divided by those of plain LND in the same round.
    pub ratios: BTreeMap<Figure, FigureSummary>,
    /// The same ratios for an interceptor that settles at once.
    pub interceptor_ratios: BTreeMap<Figure, FigureSummary>,
}

impl RealLndResults {
    pub(super) fn settings(&self) -> Vec<(&'static str, String)> {
        let Plan { rounds, payments, window, samples, channels, is_sqlite } = self.plan;
        let store = if is_sqlite { "SQLite" } else { "bbolt" };
        let cores = self.separate_cores.as_ref();
        vec![
            (
                "LND",
                format!(
                    "{}, 2 payers and 3 front nodes on {store}, {channels} busy channels",
                    self.lnd_version
                ),
            ),
            ("cluster", "3 replicas, 3 proxies with standbys, stored invoices of an application".into()),
            ("cores", cores.map_or_else(|| "shared by all processes".to_owned(), SeparateCores::to_string)),
            ("rounds", rounds.to_string()),
            ("payments", format!("{payments} with {window} in flight, then {samples} one at a time")),
            ("amount", format!("{AMOUNT_SAT} sat")),
            ("everything else", "defaults".into()),
        ]
    }
}

/// The size of a run. The counts are per round and set-up, and are multiples of the number of channels.
#[derive(Clone, Copy, Debug, Serialize)]
struct Plan {
    rounds: usize,
    payments: usize,
    window: usize,
    samples: usize,
    channels: usize,
    is_sqlite: bool,
}

impl Plan {
    fn new(options: &BenchOptions) -> Result<Self> {
        let (rounds, payments, samples) = if options.quick {
            (1, 2 * WINDOW, CHANNELS)
        } else {
            (options.rounds.get(), options.payments as usize / 2, options.samples / 40)
        };
        let [payments, samples] = [payments, samples].map(|count| count.max(1).next_multiple_of(CHANNELS));
        let window = options.window.unwrap_or(WINDOW);
        ensure!((1..=WINDOW_MAX).contains(&window), "--window must be between 1 and {WINDOW_MAX}");
        let channels = if options.one_channel { 1 } else { CHANNELS };
        ensure!(
            rounds.saturating_mul(SET_UPS * (WARM_UP + payments + samples)) <= channels * PAYMENTS_MAX,
            "a channel can carry {PAYMENTS_MAX} payments in all: lower --rounds, --payments or --samples"
        );
        Ok(Self { rounds, payments, window, samples, channels, is_sqlite: options.sqlite })
    }
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<RealLndResults> {
    let plan = Plan::new(options)?;
    let separate_cores = options.separate_cores.then(SeparateCores::reserve).transpose()?;
    let lnd = LND_0_22.program()?;
    let temporary = tempfile::Builder::new().prefix("mux-real-").tempdir()?;
    let dir =
        std::path::absolute(options.dir.as_deref().unwrap_or_else(|| temporary.path()))?.join("real-lnd");
    ensure!(!dir.exists(), "{} already exists: choose another --dir", dir.display());
    progress.say(format!("real-lnd: starting five nodes of {}, and opening channels.", lnd.display()));
    let network = Box::pin(Network::start(&dir, if plan.is_sqlite { SQLITE } else { &[] })).await?;
    let (mut plain, mut intercepted, mut cluster) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=plan.rounds {
        // LND's databases grow, so the set-ups take turns at going first.
        for set_up in (round - 1..).take(SET_UPS) {
            let run = Run { plan, round, network: &network, payee: Payee::FrontNodes, progress };
            match set_up % SET_UPS {
                0 => plain.push(Box::pin(run.measure()).await?),
                1 => {
                    let interceptor = TrivialInterceptor::new(&network)?;
                    let run = Run { payee: Payee::Interceptor(&interceptor), ..run };
                    intercepted.push(interceptor.serve(Box::pin(run.measure())).await?);
                }
                _ => {
                    let deployment =
                        Box::pin(Deployment::start(options, &network, separate_cores.as_ref(), round))
                            .await?;
                    cluster
                        .push(Box::pin(Run { payee: Payee::Cluster(&deployment), ..run }.measure()).await?);
                    deployment.stop().await?;
                }
            }
        }
    }
    let lnd_version = network.fronts[0].info().await?.version;
    Ok(RealLndResults {
        lnd_version,
        plan,
        separate_cores,
        plain: summarize(&plain),
        cluster: summarize(&cluster),
        ratios: summarize(&ratios(&plain, &cluster)),
        interceptor_ratios: summarize(&ratios(&plain, &intercepted)),
    })
}

/// The issuer of a set-up's invoices.
#[derive(Clone, Copy, derive_more::Display)]
enum Payee<'a> {
    #[display("plain LND")]
    FrontNodes,
    #[display("trivial interceptor")]
    Interceptor(&'a TrivialInterceptor),
    #[display("cluster")]
    Cluster(&'a Deployment),
}

/// One set-up in one round.
struct Run<'a> {
    plan: Plan,
    round: usize,
    network: &'a Network,
    payee: Payee<'a>,
    progress: &'a ProgressLog,
}

impl Run<'_> {
    async fn measure(self) -> Result<Figures> {
        let total = WARM_UP + self.plan.payments + self.plan.samples;
        let mut payments = self.network.prepare(self.payee, total, self.plan.channels).await?;
        let (single, loaded) = (payments.split_off(total - self.plan.samples), payments.split_off(WARM_UP));
        send(payments, self.plan.window).await?;
        self.wait_settled(WARM_UP).await?;
        let mut figures = self.under_load(loaded).await?;
        figures.insert(Figure::P50Ms, self.one_at_a_time(single).await?);
        self.wait_settled(total).await?;
        Ok(figures)
    }

    async fn under_load(&self, payments: Vec<Payment>) -> Result<Figures> {
        let (count, window) = (payments.len(), self.plan.window);
        // Serving metrics costs CPU time, so they are read outside the metered period.
        let counters = self.counters().await?;
        self.say(&format!("measuring {count} payments with {window} in flight"));
        let (before, began) = (Usage::read(self.network, self.deployment())?, Instant::now());
        send(payments, window).await?;
        let seconds = began.elapsed().as_secs_f64();
        self.wait_settled(WARM_UP + count).await?;
        let mut figures = Usage::read(self.network, self.deployment())?.since(&before);
        figures.extend(increase(&counters, &self.counters().await?));
        figures.values_mut().for_each(|total| *total /= count as f64);
        figures.insert(Figure::PaymentsPerS, count as f64 / seconds);
        let parts = figures.iter().map(|(figure, value)| format!("{} {figure}", number(*value)));
        self.say(&Vec::from_iter(parts).join("; "));
        Ok(figures)
    }

    /// Returns the median duration in milliseconds. Also checks for receipts, which cannot share a sync in this phase.
    async fn one_at_a_time(&self, payments: Vec<Payment>) -> Result<f64> {
        let (count, counters) = (payments.len(), self.counters().await?);
        self.say(&format!("measuring {count} payments one at a time"));
        let p50_ms = Quantiles::of(send(payments, 1).await?).p50_ms;
        self.say(&format!("p50 {p50_ms:.1} ms"));
        if let Some(&syncs) = increase(&counters, &self.counters().await?).get(&Figure::JournalSyncs) {
            if syncs == 0.0 && self.deployment().is_some_and(Deployment::runs_other_muxd) {
                self.say("this muxd writes no receipts");
            } else {
                ensure!(syncs >= count as f64, "receipts are missing: {syncs} syncs for {count} payments");
            }
        }
        Ok(p50_ms)
    }

    fn deployment(&self) -> Option<&Deployment> {
        if let Payee::Cluster(deployment) = self.payee { Some(deployment) } else { None }
    }

    async fn counters(&self) -> Result<Figures> {
        let Some(deployment) = self.deployment() else { return Ok(Figures::new()) };
        deployment.counters().await
    }

    async fn wait_settled(&self, total: usize) -> Result<()> {
        self.network.wait_resolved().await?;
        let Some(deployment) = self.deployment() else { return Ok(()) };
        setup::settled_everywhere(&deployment.cluster, total as u64).await
    }

    fn say(&self, text: &str) {
        self.progress.say(format!("real-lnd: round {}, {}: {text}.", self.round, self.payee));
    }
}

/// Makes the payments with `window` in flight, and returns their durations in microseconds.
async fn send(payments: Vec<Payment>, window: usize) -> Result<Vec<u64>> {
    futures::stream::iter(payments)
        .map(Payment::send)
        .buffer_unordered(window)
        .map_ok(micros)
        .try_collect()
        .await
}
