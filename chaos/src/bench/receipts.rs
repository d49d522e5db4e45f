//! Measures what the proxies' receipt journals cost, and the restore of many payments from them.

use super::{
    BenchOptions, history,
    onions::PaymentShape,
    quantiles::Quantiles,
    setup,
    shop::PAUSE,
    throughput::LoadedCluster,
    usage::{CpuUsage, disk_bytes, peak_resident_bytes},
};
use crate::cluster::{Cluster, Process};
use crate::progress::ProgressLog;
use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const WINDOW: usize = 64;

/// More payments per second than a cluster settles, so that the prepared payments do not run out.
const RATE_MAX: f64 = 3_000.0;

/// Results of `bench receipts`.
#[derive(Clone, Debug, Serialize)]
pub struct ReceiptResults {
    /// Two runs for each round, one without and one with journals.
    pub runs: Vec<JournalRun>,
    /// Number of payments in the backup.
    pub backed_up: u64,
    /// Size of the backup, in bytes.
    pub backup_bytes: u64,
    /// Number of restored payments, including those in the backup.
    pub restored: u64,
    /// Size of the journals, in bytes.
    pub journal_bytes: u64,
    /// Duration of `muxd restore`, in seconds.
    pub restore_s: f64,
    /// Peak resident memory of `muxd restore`, in bytes.
    pub restore_resident_bytes: u64,
}

/// Results of one run on a cluster behind proxies.
#[derive(Clone, Debug, Serialize)]
pub struct JournalRun {
    /// Whether the proxies had journals.
    pub has_journals: bool,
    /// Time from interception to SETTLE with one payment in flight, through a link that the leader owns.
    pub latency: Quantiles,
    /// Settled payments per second at saturation.
    pub payments_per_s: f64,
    /// CPU usage of each process at saturation.
    pub cpu: Vec<CpuUsage>,
}

impl ReceiptResults {
    pub(super) fn print(&self, progress: &ProgressLog) {
        progress.print("\n| journals | payments per second | p50 at low load, ms |\n|---|---|---|");
        for run in &self.runs {
            let journals = if run.has_journals { "on" } else { "off" };
            progress
                .print(&format!("| {journals} | {:.0} | {:.2} |", run.payments_per_s, run.latency.p50_ms));
        }
        let rate = self.median(|off, on| 100.0 * on.payments_per_s / off.payments_per_s);
        let added_ms = self.median(|off, on| on.latency.p50_ms - off.latency.p50_ms);
        progress.print(&format!(
            "\nWith journals, the median round settled {rate:.0} % as many payments, and took {added_ms:.2} ms longer at low load."
        ));
        let (journals, memory) = (self.journal_bytes >> 20, self.restore_resident_bytes >> 20);
        progress.print(&format!(
            "\nRestored {} payments in {:.0} s, with at most {memory} MiB of memory. The backup had {} of them, with {} bytes \
             each. The journals took {journals} MiB.",
            self.restored, self.restore_s, self.backed_up, self.backup_bytes / self.backed_up.max(1)
        ));
    }

    /// Returns the median over the rounds of a figure that compares the run without journals to the run with them.
    fn median(&self, compare: impl Fn(&JournalRun, &JournalRun) -> f64) -> f64 {
        let (on, off): (Vec<_>, Vec<_>) = self.runs.iter().partition(|run| run.has_journals);
        let mut figures: Vec<_> = off.into_iter().zip(on).map(|(off, on)| compare(off, on)).collect();
        figures.sort_by(f64::total_cmp);
        figures.get(figures.len() / 2).copied().unwrap_or(f64::NAN)
    }
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<ReceiptResults> {
    let runs = Box::pin(compare(options, progress)).await?;
    let mut cluster = start(options, "receipts-restore", true).await?;
    let mut bench = LoadedCluster::open(&cluster).await?;
    let invoices = if options.quick { 200 } else { options.invoices };
    history::fill(&mut bench, invoices, 4 * WINDOW, progress).await?;
    let (backed_up, backup) = (bench.settled, cluster.save_backup("backup").await?);
    let backup_bytes = backup.metadata()?.len();
    history::fill(&mut bench, invoices.div_ceil(10), 4 * WINDOW, progress).await?;
    let restored = bench.settled;
    setup::settled_everywhere(&cluster, restored).await?;
    cluster.lose_replicas().await?;
    let journal_bytes = disk_bytes(&cluster.dir().join("journals"));

    progress.say(format!("receipts: restoring {restored} payments."));
    let (program, mut arguments) = (cluster.options().proxy_executable(), vec![OsString::from("__muxd")]);
    let backup =
        options.identity.as_ref().map_or(Ok(backup.clone()), |identity| encrypt(&backup, identity))?;
    arguments.extend(cluster.restore_arguments(&backup, &[]).into_iter().map(Into::into));
    arguments.extend(options.identity.iter().flat_map(|identity| ["--identity".into(), identity.into()]));
    let (began, mut restore_resident_bytes, logs) = (Instant::now(), 0, cluster.dir().join("logs"));
    let mut restore = Process::start_in(&[], "restore", &program, &arguments, &logs)?;
    while restore.is_running() {
        restore_resident_bytes = peak_resident_bytes(restore.pid()).max(restore_resident_bytes);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let restore_s = began.elapsed().as_secs_f64();
    ensure!(restore.ended(setup::READY).await?.success(), "{}", std::fs::read_to_string(restore.log())?);
    cluster.restart_replica(0)?;
    setup::settled_everywhere(&cluster, restored).await?;
    Ok(ReceiptResults {
        runs,
        backed_up,
        backup_bytes,
        restored,
        journal_bytes,
        restore_s,
        restore_resident_bytes,
    })
}

fn encrypt(backup: &Path, identity: &Path) -> Result<PathBuf> {
    let (encrypted, mut age) = (backup.with_extension("age"), std::process::Command::new("age"));
    age.args(["--encrypt", "--identity"]).arg(identity).arg("--output").args([&encrypted, backup]);
    ensure!(age.status().context("cannot run age")?.success(), "age could not encrypt the backup");
    Ok(encrypted)
}

/// Measures two clusters in turn, in short rounds, so that changes in the machine's speed affect both alike.
async fn compare(options: &BenchOptions, progress: &ProgressLog) -> Result<Vec<JournalRun>> {
    let mut clusters =
        [start(options, "receipts-off", false).await?, start(options, "receipts-on", true).await?];
    let mut runs = Vec::new();
    for round in 0..if options.quick { 1 } else { options.rounds.get() } {
        progress.say(format!("receipts: round {}.", round + 1));
        for has_journals in [round % 2 == 1, round % 2 == 0] {
            runs.push(Box::pin(run(options, &mut clusters[usize::from(has_journals)], has_journals)).await?);
        }
    }
    Ok(runs)
}

async fn run(options: &BenchOptions, cluster: &mut Cluster, has_journals: bool) -> Result<JournalRun> {
    let (samples, seconds) = if options.quick { (20, 1) } else { (options.samples, options.seconds) };
    let (window, limit) = (options.window.unwrap_or(WINDOW), Duration::from_secs(seconds));
    setup::give_first_link_to_leader(cluster).await?;
    let mut bench = LoadedCluster::open(cluster).await?;
    let mut delivered_us = Vec::new();
    for payment in bench.generator.make(samples, PaymentShape::SingleAt(0)).await? {
        delivered_us.extend(bench.driver.run([payment], 1, setup::READY).await?.delivered_us);
        tokio::time::sleep(PAUSE).await;
    }
    let saturated = bench.run(PaymentShape::Single, window, limit, RATE_MAX).await?;
    let latency = Quantiles::of(delivered_us);
    Ok(JournalRun { has_journals, latency, payments_per_s: saturated.payments_per_s, cpu: saturated.cpu })
}

async fn start(options: &BenchOptions, name: &str, has_journals: bool) -> Result<Cluster> {
    let mut cluster = setup::start(&BenchOptions { proxies: true, ..options.clone() }, name).await?;
    for proxy in cluster.lnds.iter_mut().filter_map(|lnd| lnd.proxy.as_mut()) {
        let section = format!("[journal]\nenabled = {has_journals}\ndir = \"journals/{}\"\n", proxy.name);
        std::fs::write(&proxy.config, std::fs::read_to_string(&proxy.config)? + &section)?;
        proxy.restart().await?;
        proxy.wait_for_standby(setup::READY).await?;
    }
    setup::healthy(&mut cluster).await?;
    Ok(cluster)
}
