//! The benchmark report, printed as Markdown tables and as one line of JSON.

mod applications;
mod features;
mod firewall;
mod hints;
mod offers;
mod payments;
mod real_lnd;

use super::{
    ApiResults, ApplicationResults, BenchOptions, CatchUpResults, ClientResults, CpuUsage, ExpiryResults,
    FailoverResults, FeatureResults, FirewallResults, HintResults, HistoryResults, HostInfo, IdleResults,
    LatencyResults, LostDiskResults, OfferResults, OpenInvoiceResults, ProxyResults, Quantiles,
    RealLndResults, ReceiptResults, RestartResult, RollingRestartResults, SaturationResults, ServerResults,
    StabilityResults, ThroughputResults, UsageSample, ZoneResults, setup,
};
use crate::progress::ProgressLog;
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use serde::Serialize;

/// Results of all measurements that ran.
#[derive(Clone, Debug, Default, Serialize)]
pub struct BenchReport {
    /// The host and the build.
    pub machine: HostInfo,
    /// Names and descriptions of the relevant settings.
    pub settings: Vec<(&'static str, String)>,
    /// Whether `--quick` was set, in which case the figures are not meaningful.
    pub quick: bool,
    /// Results of `bench idle`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<IdleResults>,
    /// Results of `bench latency`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<LatencyResults>,
    /// Results of `bench throughput`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throughput: Option<ThroughputResults>,
    /// Results of `bench failover`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover: Option<Vec<FailoverResults>>,
    /// Results of `bench restart`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restarts: Option<RollingRestartResults>,
    /// Results of `bench api`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<ApiResults>,
    /// Results of `bench clients`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients: Option<ClientResults>,
    /// Results of `bench history`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryResults>,
    /// Results of `bench lost-disk`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_disk: Option<LostDiskResults>,
    /// Results of `bench open`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open: Option<OpenInvoiceResults>,
    /// Results of `bench proxy`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxyResults>,
    /// Results of `bench receipts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipts: Option<ReceiptResults>,
    /// Results of `bench firewall`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firewall: Option<FirewallResults>,
    /// Results of `bench hints`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hints: Option<HintResults>,
    /// Results of `bench compare`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compare: Option<Vec<ServerResults>>,
    /// Results of `bench zones`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<Vec<ZoneResults>>,
    /// Results of `bench stability`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stability: Option<StabilityResults>,
    /// Results of `bench applications`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applications: Option<ApplicationResults>,
    /// Results of `bench offers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offers: Option<OfferResults>,
    /// Results of `bench features`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub features: Option<FeatureResults>,
    /// Results of `bench real-lnd`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub real_lnd: Option<RealLndResults>,
}

impl BenchReport {
    pub(super) fn new(machine: HostInfo, options: &BenchOptions) -> Self {
        Self { machine, settings: setup::settings(options), quick: options.quick, ..Self::default() }
    }

    pub(super) fn print(&self, progress: &ProgressLog) {
        progress.print("");
        self.print_machine(progress);
        self.real_lnd.iter().for_each(|results| real_lnd::print(progress, results));
        self.compare.iter().for_each(|servers| payments::print_comparison(progress, servers));
        self.zones.iter().for_each(|layouts| payments::print_zones(progress, layouts));
        self.stability.iter().for_each(|results| payments::print_stability(progress, results));
        if let Some(idle) = &self.idle {
            print_idle(progress, idle);
        }
        if let Some(latency) = &self.latency {
            print_latency(progress, latency);
        }
        if let Some(throughput) = &self.throughput {
            print_throughput(progress, throughput);
        }
        if let Some(failover) = &self.failover {
            print_failover(progress, failover);
        }
        if let Some(restarts) = &self.restarts {
            print_restarts(progress, restarts);
        }
        if let Some(api) = &self.api {
            print_api(progress, api);
        }
        if let Some(clients) = &self.clients {
            print_clients(progress, clients);
        }
        if let Some(history) = &self.history {
            print_history(progress, history);
        }
        if let Some(LostDiskResults { invoices, came_back }) = &self.lost_disk {
            let who = format!("\nAutomatic rejoin after a disk loss, with {invoices} invoices");
            print_catch_up(progress, &who, came_back);
        }
        if let Some(open) = &self.open {
            print_open(progress, open);
        }
        self.features.iter().for_each(|results| features::print(progress, results));
        self.offers.iter().for_each(|results| offers::print(progress, results));
        self.applications.iter().for_each(|results| applications::print(progress, results));
        if let Some(proxy) = &self.proxy {
            print_proxy(progress, proxy);
        }
        if let Some(receipts) = &self.receipts {
            receipts.print(progress);
        }
        if let Some(results) = &self.firewall {
            firewall::print(progress, results);
        }
        if let Some(results) = &self.hints {
            hints::print(progress, results);
        }
        if self.quick || !self.machine.release_build {
            progress.print("\nThese figures are not meaningful: this run used --quick or a debug build.");
        }
    }

    fn print_machine(&self, progress: &ProgressLog) {
        let machine = &self.machine;
        progress.print(&format!(
            "{} cores of {}, {} MiB, Linux {}, {}; 4 KiB write with fdatasync: p50 {} ms, p99 {} ms. {}, version {}, commit {}.",
            machine.cores,
            machine.cpu,
            machine.memory_mib,
            machine.kernel,
            machine.file_system,
            number(machine.fsync.p50_ms),
            number(machine.fsync.p99_ms),
            machine.rustc,
            machine.version,
            machine.commit,
        ));
        for (what, value) in &self.settings {
            progress.print(&format!("- {what}: {value}"));
        }
    }
}

/// Creates a table with all columns except the first aligned right.
pub(super) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn latency_table(title: &str, counted: &str) -> Table {
    table(&[title, counted, "p50", "p90", "p95", "p99", "max"])
}

/// Formats p50, p90, p95, p99 and the maximum.
pub(super) fn format_quantiles(quantiles: &Quantiles) -> [String; 5] {
    [quantiles.p50_ms, quantiles.p90_ms, quantiles.p95_ms, quantiles.p99_ms, quantiles.max_ms].map(number)
}

/// Formats a number with about three significant digits.
pub(super) fn number(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

fn row(name: &str, quantiles: &Quantiles) -> Vec<String> {
    [name.to_owned(), quantiles.count.to_string()].into_iter().chain(format_quantiles(quantiles)).collect()
}

fn print_idle(progress: &ProgressLog, idle: &IdleResults) {
    let mut all = table(&["Idle cluster", "CPU, % of a core", "memory MiB"]);
    for replica in &idle.replicas {
        let role = if replica.leads { "leader" } else { "follower" };
        all.add_row([
            format!("{} ({role})", replica.name),
            number(replica.cores * 100.0),
            mib(replica.resident_bytes),
        ]);
    }
    progress.print(&format!("\n{all}"));
    progress.print(&format!("{} front nodes, {} s.", idle.front_nodes, idle.seconds));
}

fn print_latency(progress: &ProgressLog, latency: &LatencyResults) {
    let mut table = latency_table("Intercepted → SETTLE, low load (ms)", "payments");
    let (leader, follower) = (&latency.owner_is_leader, &latency.owner_is_follower);
    table.add_row(row("link owner is leader", leader));
    table.add_row(row("link owner is follower", follower));
    progress.print(&format!("\n{table}"));
    let cpu = latency.cpu.iter().map(|share| format!("{} {:.1}", share.process, share.cores * 100.0));
    progress.print(&format!("CPU, percent of a core: {}.", cpu.collect::<Vec<_>>().join(", ")));
    if latency.failed > 0 {
        progress.print(&format!("{} payments failed.", latency.failed));
    }
}

fn print_throughput(progress: &ProgressLog, throughput: &ThroughputResults) {
    let mut rates = table(&["Saturation", "payments/s", "in flight", "p50 ms", "p90", "p95", "p99", "max"]);
    for (name, saturation) in
        [("single-part", &throughput.single), ("4 parts over 2 nodes", &throughput.four_parts)]
    {
        let mut row = vec![name.to_owned(), number(saturation.payments_per_s), saturation.window.to_string()];
        row.extend(format_quantiles(&saturation.offered_to_settled));
        rates.add_row(row);
    }
    progress.print(&format!("\n{rates}"));
    print_saturation(progress, "single-part", &throughput.single);
    print_saturation(progress, "4 parts", &throughput.four_parts);
    let mut made =
        table(&["Invoice creation", "per second", "concurrent calls", "p50 ms", "p90", "p95", "p99", "max"]);
    for creation in &throughput.invoices {
        let mut row = vec![creation.kind.to_owned(), number(creation.per_s), creation.calls.to_string()];
        row.extend(format_quantiles(&creation.answered));
        made.add_row(row);
    }
    progress.print(&format!("\n{made}"));
    progress.print(&format!(
        "The LND nodes received {} msat; expected {} msat.",
        throughput.received_msat, throughput.expected_msat
    ));
}

pub(super) fn print_saturation(progress: &ProgressLog, name: &str, saturation: &SaturationResults) {
    let counts = &saturation.counts;
    // Unlike the payment rate, CPU time per payment does not depend on other load on the machine.
    let us_per_payment = |share: &CpuUsage| share.cores / saturation.payments_per_s.max(1e-6) * 1e6;
    let cpu: Vec<String> = saturation
        .cpu
        .iter()
        .map(|share| format!("{} {:.0}", share.process, us_per_payment(share)))
        .collect();
    let tried: Vec<String> = saturation
        .tried
        .iter()
        .map(|trial| {
            format!("{}: {}/s, p99 {} ms", trial.window, number(trial.payments_per_s), number(trial.p99_ms))
        })
        .collect();
    progress.print(&format!(
        "{name}: {} of {} payments settled in {:.1} s, locked in → settled p50 {} ms, p99 {} ms. CPU time per payment, µs: {}.{}",
        counts.settled,
        counts.payments,
        saturation.seconds,
        number(saturation.locked_to_settled.p50_ms),
        number(saturation.locked_to_settled.p99_ms),
        cpu.join(", "),
        if tried.is_empty() { String::new() } else { format!(" Trials by payments in flight: {}.", tried.join("; ")) },
    ));
    for (reason, count) in &counts.reasons {
        progress.print(&format!("  {count} parts not settled: {reason}"));
    }
}

fn print_failover(progress: &ProgressLog, failover: &[FailoverResults]) {
    let mut all = latency_table("Until the next HTLC is settled (ms)", "times");
    for kind in failover {
        all.add_row(row(kind.what, &Quantiles { count: kind.times, ..kind.answered }));
    }
    progress.print(&format!("\n{all}"));
    let mut unheld = latency_table("Interceptor slot empty (ms)", "times");
    for kind in failover.iter().filter(|kind| kind.unheld.count > 0) {
        unheld.add_row(row(kind.what, &kind.unheld));
    }
    progress.print(&format!("\n{unheld}"));
}

fn print_api(progress: &ProgressLog, api: &ApiResults) {
    let mut all = latency_table("Client API latency (ms)", "n");
    for (what, calls) in [
        ("stored invoices", &api.stored),
        ("stateless invoices", &api.stateless),
        ("lookups, linearizable", &api.lookups),
        ("lookups, one shared connection per replica", &api.shared_lookups),
    ] {
        all.add_row(row(&format!("{what}: {}/s", number(calls.per_s)), &calls.answered));
    }
    let (single, everything) = (&api.single_event, &api.everything_event);
    all.add_row(row(&format!("event for one of {} subscribers", api.single), single));
    all.add_row(row(&format!("event for all of {} subscribers", api.everything), everything));
    progress.print(&format!("\n{all}"));
}

fn print_clients(progress: &ProgressLog, clients: &ClientResults) {
    let mut others = latency_table("AddInvoice by an active client (ms)", "calls");
    let (before, with) = (&clients.others_before, &clients.others_with);
    others.add_row(row("without idle clients", before));
    others.add_row(row(&format!("with {} idle clients", clients.idle), with));
    progress.print(&format!("\n{others}"));
    progress.print(&format!(
        "Replica memory: {} MiB without the idle clients, {} MiB with them.",
        mib(clients.resident_before),
        mib(clients.resident_with)
    ));
    progress.print(&format!(
        "{} of {} clients in a burst were served within {} ms; {} of {} silent clients were disconnected within {} ms.",
        clients.burst_served,
        clients.burst,
        clients.burst_ms,
        clients.silent_closed,
        clients.silent,
        clients.silent_ms
    ));
    if let Some(error) = &clients.burst_error {
        progress.print(&format!("Example error from the burst: {error}"));
    }
    let next = clients.next_call.as_deref().unwrap_or("answered");
    progress.print(&format!(
        "Result of a call on a connection with {} unread event streams: {next}.",
        clients.unread
    ));
}

fn print_proxy(progress: &ProgressLog, proxy: &ProxyResults) {
    let mut all = latency_table("Restarts of a proxy (ms)", "times");
    all.add_row(row("interceptor slot empty: reload", &proxy.handed_over));
    all.add_row(row("interceptor slot empty: SIGKILL", &proxy.killed));
    all.add_row(row("interceptor slot empty: SIGKILL, peers", &proxy.killed_peer));
    progress.print(&format!("\n{all}"));
    progress.print(&format!(
        "{} proxy restarts of each kind. Proxy memory: {} MiB when idle. With {} pending HTLCs it used {} MiB.",
        proxy.restarts,
        mib(proxy.idle_bytes),
        proxy.htlcs,
        mib(proxy.resident_bytes)
    ));
}

fn print_restarts(progress: &ProgressLog, restarts: &RollingRestartResults) {
    let how = if restarts.abruptly { "Replica failures" } else { "Graceful restarts" };
    let mut all = latency_table(&format!("{how}, under load (ms)"), "times");
    all.add_row(row("interceptor slot empty", &restarts.unheld));
    all.add_row(row("latency of settled payments", &restarts.answered));
    progress.print(&format!("\n{all}"));
    progress.print(&format!(
        "{} restarts, {} payments at {}/s: {} settled, {} of them at a second front node; {} failed.",
        restarts.times,
        restarts.payments,
        number(restarts.payments_per_s),
        restarts.settled,
        restarts.settled_elsewhere,
        restarts.failed
    ));
    for (reason, count) in &restarts.reasons {
        progress.print(&format!("  {count} failed: {reason}"));
    }
}

#[allow(clippy::cast_precision_loss, reason = "sizes are approximate")]
fn mib(bytes: u64) -> String {
    number(bytes as f64 / f64::from(1 << 20))
}

fn print_catch_up(progress: &ProgressLog, who: &str, catch_up: &CatchUpResults) {
    progress.print(&format!(
        "{who}: became a voter after {} s, with {} MiB in memory and {} MiB on disk; {} payments/s and p99 {} ms during {} s of load.",
        number(catch_up.voter_s),
        mib(catch_up.resident_bytes),
        mib(catch_up.disk_bytes),
        number(catch_up.payments_per_s),
        number(catch_up.p99_ms),
        number(catch_up.paying_s)
    ));
}

fn print_each_restart(progress: &ProgressLog, all: &[RestartResult]) {
    let mut restarts = table(&["Restart", "seconds until ready", "memory MiB"]);
    for restart in all {
        restarts.add_row([
            format!("{} {}", restart.replica, restart.signal),
            number(restart.ready_s),
            mib(restart.resident_bytes),
        ]);
    }
    progress.print(&format!("\n{restarts}"));
}

fn print_growth(progress: &ProgressLog, invoices: &str, rate: &str, points: &[UsageSample]) {
    let mut growth = table(&[invoices, "memory MiB", "disk MiB", rate]);
    for point in points {
        growth.add_row([
            point.invoices.to_string(),
            mib(point.resident_bytes),
            mib(point.disk_bytes),
            number(point.payments_per_s),
        ]);
    }
    progress.print(&format!("\n{growth}"));
}

fn print_open(progress: &ProgressLog, open: &OpenInvoiceResults) {
    print_growth(progress, "Open invoices", "created/s", &open.growth);
    let mut calls =
        table(&["With all invoices open (ms)", "calls", "p50", "p90", "p95", "p99", "max", "p99.9"]);
    for (name, times) in [
        ("new invoice, 100 per second", &open.calls),
        ("random page", &open.pages),
        ("new invoice while others expire", &open.expiry.calls),
    ] {
        let mut row = row(name, times);
        row.push(number(times.p999_ms));
        calls.add_row(row);
    }
    progress.print(&format!("\n{calls}"));
    print_each_restart(progress, &open.restarts);
    let change = (open.full.per_s / open.empty.per_s - 1.0) * 100.0;
    progress.print(&format!(
        "New invoices: {}/s in the empty cluster, {}/s with {} open invoices ({change:+.1} %). {} streams moved, {} elections.",
        number(open.empty.per_s),
        number(open.full.per_s),
        open.invoices,
        open.streams_moved,
        open.elections
    ));
    let ExpiryResults { invoices, ended_after_s, .. } = &open.expiry;
    progress.print(&format!("Expiring {invoices} invoices at once took {} s.", number(*ended_after_s)));
}

fn print_history(progress: &ProgressLog, history: &HistoryResults) {
    print_growth(progress, "Settled invoices", "payments/s", &history.growth);
    print_each_restart(progress, &history.restarts);
    for size in &history.replicas {
        progress.print(&format!(
            "{}: {} MiB in memory, {} MiB on disk after {} invoices.",
            size.replica,
            mib(size.resident_bytes),
            mib(size.disk_bytes),
            history.invoices
        ));
    }
    print_catch_up(progress, "Catch-up of a new replica", &history.catch_up);
    let change = (history.full.payments_per_s / history.empty.payments_per_s - 1.0) * 100.0;
    progress.print(&format!(
        "Throughput: {} payments/s in the empty cluster, {} after {} invoices ({change:+.1} %).",
        number(history.empty.payments_per_s),
        number(history.full.payments_per_s),
        history.invoices
    ));
    print_saturation(progress, "empty", &history.empty);
    print_saturation(progress, "full", &history.full);
}
