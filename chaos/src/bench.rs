//! The benchmark. It runs three replica processes with durable writes and two simulated LND processes on one machine,
//! and measures at the LND nodes.
//!
//! * `generator` prepares payments in advance. `drive` submits them in bulk and collects the timestamps that the simulated
//!   LND nodes record.
//! * `idle`, `latency`, `throughput` (with `invoices`), `failover`, `restart`, `clients`, `api`, `history`, `lost_disk`
//!   (with `catch_up`), `open` and `proxy` are the measurements.
//! * `machine` describes the host, `usage` reads resource usage, and `report` prints the results.

mod api;
mod args;
mod catch_up;
mod clients;
mod drive;
mod failover;
mod generator;
mod history;
mod idle;
mod interceptor_gaps;
mod invoices;
mod latency;
mod lost_disk;
mod machine;
mod open;
mod proxy;
mod quantiles;
mod report;
mod restart;
mod setup;
mod throughput;
mod usage;

pub use api::{ApiResults, CallStats};
pub use args::{Arguments, Command, Options};
pub use catch_up::CatchUpResults;
pub use clients::ClientResults;
pub use drive::PaymentCounts;
pub use failover::FailoverResults;
pub use history::{GrowthSample, HistoryResults, ReplicaUsage, RestartResult};
pub use idle::{IdleReplica, IdleResults};
pub use invoices::InvoiceCreationStats;
pub use latency::LatencyResults;
pub use lost_disk::LostDiskResults;
pub use machine::{Machine, commit, commit_time, machine_in_words};
pub use open::{ExpiryResults, OpenInvoiceResults};
pub use proxy::ProxyResults;
pub use quantiles::Quantiles;
pub use report::Report;
pub use restart::RollingRestartResults;
pub use throughput::{SaturationResults, ThroughputResults, WindowTrial};
pub use usage::CpuShare;

use crate::{child, progress::ProgressLog, signals};
use anyhow::Result;
use clap::Parser as _;
use futures::FutureExt as _;
use muxd::cli::Disguise;
use std::{ffi::OsString, process::ExitCode};

/// Runs the benchmark with the given command line. The first argument is the program name.
#[must_use]
pub fn main(mut arguments: Vec<OsString>) -> ExitCode {
    // Replica and LND child processes run this executable too. Dispatch them before parsing the benchmark's arguments.
    match arguments.get(1).and_then(|first| first.to_str()) {
        Some("__muxd") => return child::muxd(arguments.split_off(2), Disguise::default()),
        Some("__lndsim") => return child::lndsim(arguments.split_off(2)),
        _ => {}
    }
    let arguments = Arguments::parse_from(arguments);
    let command = arguments.command.unwrap_or(Command::All);
    let run = || {
        let runtime = tokio::runtime::Runtime::new()?;
        runtime.block_on(interruptible(command, arguments.options).boxed_local())
    };
    run().unwrap_or_else(|error| {
        eprintln!("bench: {error}");
        ExitCode::FAILURE
    })
}

async fn interruptible(command: Command, options: Options) -> Result<ExitCode> {
    let signalled = signals::exit_code()?;
    tokio::select! {
        done = Box::pin(measure(command, &options)) => done.map(|()| ExitCode::SUCCESS),
        // Dropping the measurement's future kills all child processes and removes the directory.
        code = signalled => Ok(code),
    }
}

async fn measure(command: Command, options: &Options) -> Result<()> {
    let progress = ProgressLog::begin(
        "Benchmark: three replicas with durable writes and two simulated LND nodes, as processes.",
    );
    let mut report = Report::new(Machine::look(&setup::data_root(options)?)?, options);
    let all = command == Command::All;
    if all || command == Command::Idle {
        report.idle = Some(Box::pin(idle::measure(options, &progress)).await?);
    }
    if all || command == Command::Latency {
        report.latency = Some(Box::pin(latency::measure(options, &progress)).await?);
    }
    if all || command == Command::Throughput {
        report.throughput = Some(Box::pin(throughput::measure(options, &progress)).await?);
    }
    if all || command == Command::Failover {
        report.failover = Some(Box::pin(failover::measure(options, &progress)).await?);
    }
    if all || command == Command::Restart {
        report.restarts = Some(Box::pin(restart::measure(options, &progress)).await?);
    }
    if all || command == Command::Clients {
        report.clients = Some(Box::pin(clients::measure(options, &progress)).await?);
    }
    if all || command == Command::Api {
        report.api = Some(Box::pin(api::measure(options, &progress)).await?);
    }
    if all || command == Command::History {
        report.history = Some(Box::pin(history::measure(options, &progress)).await?);
    }
    if all || command == Command::LostDisk {
        report.lost_disk = Some(Box::pin(lost_disk::measure(options, &progress)).await?);
    }
    if all || command == Command::Open {
        report.open = Some(Box::pin(open::measure(options, &progress)).await?);
    }
    if all || command == Command::Proxy {
        report.proxy = Some(Box::pin(proxy::measure(options, &progress)).await?);
    }
    report.print(&progress);
    if options.json {
        let json = serde_json::to_string(&report)?;
        progress.print(&json);
    }
    Ok(())
}
