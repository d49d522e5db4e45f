//! Measures one application's reads among many invoices of others, and the export of the whole ledger.
//!
//! Half of the application's invoices are older than all others, and half are newer, so every read spans the whole
//! history. The cluster has one replica, which fills it fastest.

use super::{
    BenchOptions, history,
    quantiles::{Quantiles, micros},
    setup::{self, add_application},
    throughput::LoadedCluster,
    usage,
};
use crate::{
    cluster::{Cluster, Process, ReplicaClient},
    progress::ProgressLog,
};
use anyhow::{Context as _, Result, ensure};
use mux_proto::lnrpc::{Invoice, InvoiceSubscription, ListInvoiceRequest};
use mux_proto::mux::v1::EventKind;
use serde::Serialize;
use std::{
    ffi::OsString,
    fs::File,
    io::{BufRead as _, BufReader},
    time::{Duration, Instant},
};

/// Number of invoices of the measured application. They fill one page of the default size.
const OWN: usize = 100;
const SAMPLES: usize = 21;
/// Number of payments in flight while the history is built.
const WINDOW: usize = 512;
const MEMORY_INTERVAL: Duration = Duration::from_millis(10);
const CLOSED: &str = "the replica closed a subscription";

/// Results of `bench applications`. The first calls find the caches of a restarted replica.
#[derive(Clone, Debug, Serialize)]
pub struct ApplicationResults {
    /// Number of settled invoices of other applications.
    pub invoices: usize,
    /// Latency of the first page of LND's `ListInvoices`.
    pub first_page: Quantiles,
    /// Time until `SubscribeInvoices`, resumed with a `settle_index`, has delivered the newer half of the invoices.
    pub resumed_by_settle_index: Quantiles,
    /// The same with only an `add_index`.
    pub resumed_by_add_index: Quantiles,
    /// Time until `SubscribeEvents`, resumed after the first event, has delivered all others.
    pub resumed_events: Quantiles,
    /// The export of all applications' rows.
    pub export: LedgerExportResults,
}

/// Results of one `muxcli ledger export`.
#[derive(Clone, Debug, Serialize)]
pub struct LedgerExportResults {
    /// Number of rows in the file.
    pub rows: usize,
    /// Duration of the command, in seconds.
    pub seconds: f64,
    /// Number of lines in which the command showed its progress.
    pub progress_lines: usize,
    /// Largest growth of the replica's resident memory, in bytes.
    pub replica_extra_bytes: u64,
    /// Peak resident memory of `muxcli`, in bytes.
    pub muxcli_bytes: u64,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<ApplicationResults> {
    let invoices = if options.quick { 1_000 } else { options.invoices };
    progress.say(format!("applications: settling {invoices} invoices of two other applications."));
    let mut cluster = setup::start_with(options, "applications", (1, setup::LNDS)).await?;
    cluster.wait_newest_level(setup::READY).await?;
    Box::pin(fill(&cluster, invoices, options.window.unwrap_or(WINDOW), progress)).await?;
    // The memory that the load has left behind would hide what the export needs.
    cluster.replicas[0].process.terminate(setup::READY).await?;
    cluster.restart_replica(0)?;
    setup::healthy(&mut cluster).await?;

    progress.say("applications: listing, subscribing and exporting.");
    let shop = &cluster.replicas[0].client.with_macaroon(&cluster.dir().join("shop.macaroon"))?;
    let first_page = time(|| list(shop)).await?;
    let older = list(shop).await?.into_iter().take(OWN / 2);
    let (add_index, settle_index) =
        older.fold((0, 0), |(_, settled), one| (one.add_index, one.settle_index.max(settled)));
    let last = (invoices + OWN) as u64;
    let by_settle_index = InvoiceSubscription { add_index: 0, settle_index };
    let by_add_index = InvoiceSubscription { add_index, settle_index: 0 };
    let results = ApplicationResults {
        invoices,
        first_page,
        resumed_by_settle_index: time(|| resume_invoices(shop, by_settle_index, last)).await?,
        resumed_by_add_index: time(|| resume_invoices(shop, by_add_index, last)).await?,
        resumed_events: time(|| resume_events(shop)).await?,
        export: export(&cluster).await?,
    };
    ensure!(results.export.rows == invoices + OWN, "the ledger has {} rows", results.export.rows);
    Ok(results)
}

async fn fill(cluster: &Cluster, invoices: usize, window: usize, progress: &ProgressLog) -> Result<()> {
    let shop = add_application(cluster, "shop").await?;
    let (desk, swap) = (add_application(cluster, "desk").await?, add_application(cluster, "swap").await?);
    let mut loaded = LoadedCluster::open(cluster).await?;
    for (owner, count) in
        [(shop, OWN / 2), (desk, invoices / 2), (swap, invoices.div_ceil(2)), (shop, OWN / 2)]
    {
        loaded.generator.owner = Some(owner);
        history::fill(&mut loaded, count, window, progress).await?;
        setup::settled_everywhere(cluster, loaded.settled).await?;
    }
    Ok(())
}

async fn time<T, F: Future<Output = Result<T>>>(call: impl Fn() -> F) -> Result<Quantiles> {
    let mut samples_us = Vec::new();
    for _ in 0..SAMPLES {
        let began = Instant::now();
        tokio::time::timeout(setup::READY, call()).await.context("an application's read timed out")??;
        samples_us.push(micros(began.elapsed()));
    }
    Ok(Quantiles::of(samples_us))
}

async fn list(shop: &ReplicaClient) -> Result<Vec<Invoice>> {
    let page = shop.lightning.clone().list_invoices(ListInvoiceRequest::default()).await?.into_inner();
    ensure!(page.invoices.len() == OWN, "the first page has {} invoices", page.invoices.len());
    Ok(page.invoices)
}

/// Reads a subscription until the invoice with the settle index `last`.
async fn resume_invoices(shop: &ReplicaClient, after: InvoiceSubscription, last: u64) -> Result<()> {
    let mut stream = shop.lightning.clone().subscribe_invoices(after).await?.into_inner();
    while stream.message().await?.context(CLOSED)?.settle_index != last {}
    Ok(())
}

async fn resume_events(shop: &ReplicaClient) -> Result<()> {
    let (mut stream, mut settled) = (shop.events(1).await?, 0);
    while settled < OWN {
        let event = stream.message().await?.context(CLOSED)?;
        ensure!(event.application == "shop", "an event of another application: {event:?}");
        settled += usize::from(event.kind() == EventKind::Settled);
    }
    Ok(())
}

async fn export(cluster: &Cluster) -> Result<LedgerExportResults> {
    let (replica, file) = (&cluster.replicas[0], cluster.dir().join("ledger.csv"));
    let mut arguments =
        vec![OsString::from("__muxcli"), "--config".into(), replica.dir.join("muxd.toml").into()];
    arguments.extend(["ledger", "export", "--output"].map(OsString::from));
    arguments.push(file.clone().into());
    let (before, began) = (usage::resident_bytes(replica.process.pid()), Instant::now());
    let mut muxcli = Process::start("export", &cluster.options().executable, &arguments, cluster.dir())?;
    let (mut peak, mut muxcli_bytes) = (before, 0_u64);
    while muxcli.is_running() {
        peak = peak.max(usage::resident_bytes(replica.process.pid()));
        muxcli_bytes = muxcli_bytes.max(usage::peak_resident_bytes(muxcli.pid()));
        tokio::time::sleep(MEMORY_INTERVAL).await;
    }
    let (seconds, output) = (began.elapsed().as_secs_f64(), std::fs::read_to_string(muxcli.log())?);
    ensure!(muxcli.ended(setup::READY).await?.success(), "the export failed: {output}");
    let mut lines = BufReader::new(File::open(file)?).lines().skip(1);
    Ok(LedgerExportResults {
        rows: lines.try_fold(0, |rows, line| line.map(|_| rows + 1))?,
        seconds,
        progress_lines: output.matches("exported ").count(),
        replica_extra_bytes: peak - before,
        muxcli_bytes,
    })
}
