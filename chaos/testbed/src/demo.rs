//! The demo: sends payments to a cluster of real processes, kills the leader and then a link owner while payments are
//! in flight, and finally checks that the money adds up.
//!
//! `scenario` runs the steps, `load` generates the payments, `failover` measures failover times, and `report` prints
//! the result. With `--keep`, `sending` then grants a budget, and `console` serves the web console.
//! `sandbox` starts a cluster for an application's tests instead.

mod args;
mod busy_machine;
mod console;
mod examples;
mod failover;
mod load;
mod report;
mod sandbox;
mod scenario;
mod sending;
mod shop;
mod train;

pub use args::{
    Arguments, Command, DemoOptions, InvoiceOptions, PayOptions, RunOptions, ShopOptions, TrainOptions,
};
pub use failover::{ReplicaKill, failover_ms, percentile};
pub use load::{LoadGenerator, LoadMix, LoadPaymentKind};

use crate::{
    child,
    cluster::{Cluster, ClusterError, ClusterOptions, Executable},
    ledger::{PaymentTotals, check::Violation},
    progress::ProgressLog,
};
use busy_machine::BusyMachine;
use console::ConsoleServer;
use futures::{FutureExt as _, future::LocalBoxFuture};
use muxd_cli::cli::TestOverrides;
use sending::SendingExample;
use std::{process::ExitCode, time::Duration};
use tokio::signal::unix::{SignalKind, signal};

/// Exit codes after SIGINT and SIGTERM, following the shell convention.
const INTERRUPTED: u8 = 130;
const TERMINATED: u8 = 143;

const NEWEST_DEADLINE: Duration = Duration::from_secs(30);

/// An error that aborts the demo.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// A cluster operation failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A call to a replica failed.
    #[error(transparent)]
    Call(#[from] crate::call_error::CallError),
    /// An operating system call failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A payment could not be planned.
    #[error(transparent)]
    Plan(#[from] crate::payer::plan::PlanError),
    /// A step of the demo failed; the text describes which.
    #[error("{0}")]
    StepFailed(String),
}

/// The result of a demo run.
#[derive(Debug)]
pub struct DemoResult {
    /// Payment counts by outcome.
    pub totals: PaymentTotals,
    /// The replicas that were killed with SIGKILL.
    pub kills: Vec<ReplicaKill>,
    /// Milliseconds from each kill to the next settle or fail at each affected front node, sorted.
    pub failover_ms: Vec<u64>,
    /// Number of HTLCs that an LND node failed because no interceptor was connected.
    pub refused: usize,
    /// The guarantees that were violated.
    pub violations: Vec<Violation>,
}

/// Runs the demo or the given subcommand.
pub fn main(arguments: Arguments) -> ExitCode {
    match arguments.command {
        Some(Command::Muxd { feature_level_max, wall_offset_ms, arguments }) => {
            let default = TestOverrides::default();
            let feature_level_max = feature_level_max.unwrap_or(default.feature_level_max);
            child::muxd(arguments, TestOverrides { feature_level_max, wall_offset_ms })
        }
        Some(Command::Muxcli { arguments }) => child::muxcli(arguments),
        Some(Command::Lndsim { arguments }) => child::lndsim(arguments),
        Some(Command::Run(options)) => with_runtime(sandbox::run(options).boxed_local()),
        Some(Command::Pay(options)) => with_runtime(examples::pay(options).boxed_local()),
        Some(Command::Invoice(options)) => examples::invoice(&options),
        Some(Command::Shop(options)) => with_runtime(shop::run(options).boxed_local()),
        Some(Command::Train(options)) => with_runtime(train::run(options).boxed_local()),
        None => with_runtime(demo(arguments.demo).boxed_local()),
    }
}

fn with_runtime(work: LocalBoxFuture<'_, Result<ExitCode, DemoError>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(DemoError::from).and_then(|runtime| runtime.block_on(work)).unwrap_or_else(|error| {
        muxd_common::output::note(format_args!("demo: {error}"));
        ExitCode::FAILURE
    })
}

async fn demo(options: DemoOptions) -> Result<ExitCode, DemoError> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let console = if options.keep { Some(ConsoleServer::bind().await?) } else { None };
    let (cluster, code) = tokio::select! {
        result = Box::pin(run_and_report(&options, console.as_ref().map(ConsoleServer::link))) => {
            result.map_err(|error| match BusyMachine::detect() {
                Some(busy) => busy.explain(&error),
                None => error,
            })?
        }
        // Dropping the demo's future kills every process and removes the directory.
        _ = interrupt.recv() => return Ok(ExitCode::from(INTERRUPTED)),
        _ = terminate.recv() => return Ok(ExitCode::from(TERMINATED)),
    };
    if let Some(console) = console {
        tokio::select! {
            served = Box::pin(console.serve(cluster, options.traffic)) => served?,
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
    Ok(code)
}

async fn run_and_report(
    options: &DemoOptions,
    link: Option<String>,
) -> Result<(Cluster, ExitCode), DemoError> {
    let (cln, simulated_cln) = if options.cln {
        (", one Core Lightning node", ", 1 simulated Core Lightning node")
    } else {
        ("", "")
    };
    let progress = ProgressLog::begin(&format!(
        "Replicated Lightning multiplexer: one virtual node, two LND nodes{cln}, three replicas.",
    ));
    let mut setup = ClusterOptions::new(Executable::this()?);
    setup.dir.clone_from(&options.dir);
    setup.seed = options.seed;
    setup.lnd_proxies = true;
    setup.cln = options.cln;
    setup.lnds += u32::from(options.cln);
    setup.paying_nodes = options.keep;
    if options.keep {
        console::prepare(&mut setup);
    }
    if let Some(busy) = BusyMachine::detect().filter(|busy| busy.needs_long_timeouts()) {
        progress.say(busy.adapt(&mut setup));
    }
    progress.say(format!(
        "Starting 2 simulated LND nodes{simulated_cln}, a proxy for each, and 3 replicas as separate processes on localhost.",
    ));
    let mut cluster = Cluster::start(setup).await?;
    let outcome = scenario::run(&mut cluster, options, &progress).await;
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(error) => {
            cluster.keep_files();
            muxd_common::output::note(format_args!(
                "demo: data and logs are kept in {}",
                cluster.dir().display()
            ));
            return Err(error);
        }
    };
    let balanced = outcome.violations.is_empty() && outcome.refused == 0;
    if !balanced {
        cluster.keep_files();
    }
    report::summary(&progress, &outcome, &cluster, options.keep || options.dir.is_some() || !balanced);
    let endpoints = if let Some(link) = link {
        cluster.wait_newest_level(NEWEST_DEADLINE).await.map_err(ClusterError::from)?;
        let sending = SendingExample::prepare(&cluster).await?;
        examples::commands(&progress, &cluster, &sending);
        progress.print(&format!("\nOpen the console: {link}\n"));
        progress.say("The cluster keeps running until you press Ctrl-C or send SIGTERM.");
        Some(report::endpoints(&cluster, &link, &sending))
    } else {
        None
    };
    if options.json {
        progress.print(&report::json(&outcome, endpoints).to_string());
    }
    Ok((cluster, if balanced { ExitCode::SUCCESS } else { ExitCode::FAILURE }))
}
