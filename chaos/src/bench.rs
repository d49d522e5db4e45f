//! The benchmark. It runs three replica processes with durable writes and two simulated LND processes on one machine,
//! and measures at the LND nodes.
//!
//! * `onions` builds payments in advance, for the stateless invoices of `generator` or the API's invoices of `shop`.
//!   `drive` submits them in bulk and collects the timestamps that the simulated LND nodes record.
//! * `compare`, `zones`, `idle`, `latency`, `throughput` (with `invoices`), `failover`, `stability`, `restart`, `clients`,
//!   `api`, `history`, `lost_disk` (with `catch_up`), `open`, `applications`, `offers`, `proxy` and `receipts` are the measurements.
//! * `firewall` and `hints` are measurements that run inside this process, without a cluster.
//! * `features` times every feature at two sizes.
//! * `real_lnd` compares the cluster with plain LND, on real nodes.
//! * `console` prepares a cluster for a measurement in a browser.
//! * `machine` describes the host, `usage` reads resource usage, and `report` prints the results.

mod api;
mod applications;
mod args;
mod catch_up;
mod clients;
mod compare;
mod console;
mod drive;
mod failover;
mod features;
mod firewall;
mod generator;
mod hints;
mod history;
mod idle;
mod interceptor_gaps;
mod invoices;
mod latency;
mod lost_disk;
mod machine;
mod offers;
mod onions;
mod open;
mod proxy;
mod quantiles;
mod real_lnd;
mod receipts;
mod report;
mod restart;
mod setup;
mod shop;
mod stability;
mod throughput;
mod usage;
mod zones;

pub use api::{ApiResults, CallStats};
pub use applications::{ApplicationResults, LedgerExportResults};
pub use args::{BenchArgs, BenchOptions, Measurement};
pub use catch_up::CatchUpResults;
pub use clients::ClientResults;
pub use compare::{ServerResults, ServerRound};
pub use drive::PaymentCounts;
pub use failover::FailoverResults;
pub use features::{FeatureFigure, FeatureResults, FeatureRun};
pub use firewall::{CallTimes, FirewallCalls, FirewallMemory, FirewallResults};
pub use hints::{HintComparison, HintResults, HintRuleStats};
pub use history::{HistoryResults, ReplicaUsage, RestartResult, UsageSample};
pub use idle::{IdleReplica, IdleResults};
pub use invoices::InvoiceCreationStats;
pub use latency::LatencyResults;
pub use lost_disk::LostDiskResults;
pub use machine::{HostInfo, commit, commit_time, machine_in_words};
pub use offers::{FloodResults, OfferResults};
pub use open::{ExpiryResults, OpenInvoiceResults};
pub use proxy::ProxyResults;
pub use quantiles::Quantiles;
pub use real_lnd::{Figure, FigureSummary, RealLndResults};
pub use receipts::{JournalRun, ReceiptResults};
pub use report::BenchReport;
pub use restart::RollingRestartResults;
pub use shop::LoadPoint;
pub use stability::StabilityResults;
pub use throughput::{ConcurrencyTrial, SaturationResults, ThroughputResults};
pub use usage::CpuUsage;
pub use zones::ZoneResults;

use crate::{child, progress::ProgressLog, signals};
use anyhow::Result;
use clap::Parser as _;
use futures::FutureExt as _;
use mux_testbed::real::NodeError;
use muxd_cli::cli::TestOverrides;
use std::{ffi::OsString, process::ExitCode};

/// Exit code: this machine lacks a program that the measurement needs.
const NOT_RUN: u8 = 3;

/// Runs the benchmark with the given command line. The first argument is the program name.
pub fn main(mut arguments: Vec<OsString>) -> ExitCode {
    // Replica and LND child processes run this executable too. Dispatch them before parsing the benchmark's arguments.
    match arguments.get(1).and_then(|first| first.to_str()) {
        Some("__muxd") => return child::muxd(arguments.split_off(2), TestOverrides::default()),
        Some("__muxcli") => return child::muxcli(arguments.split_off(2)),
        Some("__lndsim") => return child::lndsim(arguments.split_off(2)),
        _ => {}
    }
    let arguments = BenchArgs::parse_from(arguments);
    let command = arguments.command.unwrap_or(Measurement::All);
    let run = || {
        let runtime = tokio::runtime::Runtime::new()?;
        runtime.block_on(interruptible(command, arguments.options).boxed_local())
    };
    run().unwrap_or_else(|error| {
        eprintln!("bench: {error:#}");
        match error.downcast_ref::<NodeError>() {
            Some(NodeError::MissingProgram(_)) => ExitCode::from(NOT_RUN),
            _ => ExitCode::FAILURE,
        }
    })
}

async fn interruptible(command: Measurement, options: BenchOptions) -> Result<ExitCode> {
    let signalled = signals::exit_code()?;
    tokio::select! {
        done = Box::pin(measure(command, &options)) => done.map(|()| ExitCode::SUCCESS),
        // Dropping the measurement's future kills all child processes and removes the directory.
        code = signalled => Ok(code),
    }
}

async fn measure(command: Measurement, options: &BenchOptions) -> Result<()> {
    let nodes = if command == Measurement::RealLnd { "five real" } else { "two simulated" };
    let progress = ProgressLog::begin(&format!(
        "Benchmark: three replicas with durable writes and {nodes} LND nodes, as processes."
    ));
    if command == Measurement::Console {
        return Box::pin(console::prepare(options, &progress)).await;
    }
    let mut report = BenchReport::new(HostInfo::look(&setup::data_root(options)?)?, options);
    if command == Measurement::RealLnd {
        let results = Box::pin(real_lnd::measure(options, &progress)).await?;
        report.settings = results.settings();
        report.real_lnd = Some(results);
    }
    macro_rules! run_if_selected {
        ($command:ident, $field:ident, $module:ident) => {
            if command == Measurement::All || command == Measurement::$command {
                report.$field = Some(Box::pin($module::measure(options, &progress)).await?);
            }
        };
    }
    // The firewall runs first, because it reports the memory of this process.
    run_if_selected!(Firewall, firewall, firewall);
    run_if_selected!(Hints, hints, hints);
    run_if_selected!(Compare, compare, compare);
    run_if_selected!(Zones, zones, zones);
    run_if_selected!(Idle, idle, idle);
    run_if_selected!(Latency, latency, latency);
    run_if_selected!(Throughput, throughput, throughput);
    run_if_selected!(Failover, failover, failover);
    run_if_selected!(Stability, stability, stability);
    run_if_selected!(Restart, restarts, restart);
    run_if_selected!(Clients, clients, clients);
    run_if_selected!(Api, api, api);
    run_if_selected!(History, history, history);
    run_if_selected!(LostDisk, lost_disk, lost_disk);
    run_if_selected!(Open, open, open);
    run_if_selected!(Applications, applications, applications);
    run_if_selected!(Offers, offers, offers);
    run_if_selected!(Proxy, proxy, proxy);
    run_if_selected!(Receipts, receipts, receipts);
    run_if_selected!(Features, features, features);
    report.print(&progress);
    if options.json {
        let json = serde_json::to_string(&report)?;
        progress.print(&json);
    }
    report.features.as_ref().map_or(Ok(()), FeatureResults::check)
}
