use super::SeedProcess;
use crate::sim::swarm::RunConfig;
use crate::sim::world::{Disaster, RunOutcome, World};
use crate::sim::{entropy, panics, random, watchdog};
use mux_raft::mutant::{Mutant, planted};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use tempfile::TempDir;

/// The number of trace lines kept when a trace is requested. A run of several minutes has far fewer.
const LINES: usize = 200_000;
/// The simulation thread's stack size. Futures are large in unoptimized builds.
const STACK_BYTES: usize = 64 << 20;
/// Linux scheduler statistics: nanoseconds on a CPU, nanoseconds waiting for a CPU, and the number of time slices.
const SCHEDULED: &str = "/proc/thread-self/schedstat";
/// A RAM-backed directory for snapshot files, used if it exists.
const MEMORY: &str = "/dev/shm";
/// The exit code of a child process whose run hangs. Its last line is the simulated time.
pub(super) const HUNG: u8 = 70;

/// The report that a child process prints for its seed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SeedReport {
    pub(crate) outcome: RunOutcome,
    /// The CPU time in milliseconds, which does not depend on other load on the machine.
    pub(crate) cpu_ms: u64,
}

/// Runs a seed in this process and prints the report as the last line. The process must not have run anything before.
pub(super) fn run(process: SeedProcess) -> ExitCode {
    if std::env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_writer(std::io::stderr).init();
    }
    panics::keep();
    // A mutant must show that the checks of the guarantees can fail, so no assertion may end its run first.
    if !Mutant::ALL.iter().copied().any(planted) {
        mux_raft::invariants::enable();
    }
    let (faults, (sender, result)) = (process.time, mpsc::sync_channel(1));
    // Use a new thread, which has not requested any randomness yet.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
        entropy::seed_thread(random::seed_of(process.seed, "operating system"));
        sender.send(simulate(&process))
    });
    if let Err(error) = thread {
        eprintln!("simulate: cannot start the simulation thread: {error}");
        return ExitCode::FAILURE;
    }
    match watchdog::wait(&result, faults) {
        Ok(Ok(report)) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Ok(Err(error)) => {
            eprintln!("simulate: {error}");
            ExitCode::FAILURE
        }
        Err(RecvTimeoutError::Timeout) => {
            println!("{}", watchdog::reached());
            ExitCode::from(HUNG)
        }
        // The thread has panicked, and printed the cause.
        Err(RecvTimeoutError::Disconnected) => ExitCode::FAILURE,
    }
}

/// Returns the CPU time of this thread, which runs the whole simulation, or 0 if the system does not report it.
fn cpu_ms() -> u64 {
    let text = std::fs::read_to_string(SCHEDULED).unwrap_or_default();
    let nanoseconds: u64 = text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(0);
    nanoseconds / 1_000_000
}

fn simulate(process: &SeedProcess) -> Result<String, String> {
    let SeedProcess { seed, time, disaster, trace: with_trace, doctored, .. } = *process;
    let dir = if Path::new(MEMORY).is_dir() { TempDir::new_in(MEMORY) } else { TempDir::new() };
    let dir = dir.map_err(|error| format!("cannot create a directory for snapshots: {error}"))?;
    let started = cpu_ms();
    let keep = if with_trace { LINES } else { 0 };
    let (mut outcome, trace) = if disaster {
        Disaster::new(seed, dir.path(), keep).run(time)
    } else {
        World::new(RunConfig::draw(seed), dir.path(), keep).run(time)
    };
    let cpu_ms = cpu_ms().saturating_sub(started);
    if doctored {
        outcome.violations.push("failure forced by --doctor".into());
    }
    if with_trace {
        println!("{}", trace.table());
    }
    serde_json::to_string(&SeedReport { outcome, cpu_ms }).map_err(|error| error.to_string())
}
