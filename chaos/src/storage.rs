//! The storage suite checks that everything a replica acknowledged survives power cuts and disk faults.
//!
//! A replica runs as a child process on its own file system (ext4 on a loop device) and prints what it acknowledges.
//! The suite then simulates a power cut: it shuts the file system down without flushing the journal, which loses dirty
//! pages and uncommitted metadata. After a remount, another child opens the data directory and must find everything
//! that was acknowledged.
//!
//! Killing a process would not test this, because the kernel keeps what the process wrote. The disk's own cache
//! survives, so the suite finds missing syncs but not disks that ignore flushes.
//!
//! * `namespace` creates a mount namespace, and `disk` creates the file system.
//! * `writer` and `reader` are the child processes.
//! * `rounds` runs the faults, `point_schedule` chooses the fault points, and `damage` corrupts files.
//! * `report` prints the results.

mod damage;
mod disk;
mod ledger;
mod namespace;
mod point_schedule;
mod reader;
mod report;
mod rounds;
mod writer;

#[cfg(feature = "mutants")]
pub(crate) use rounds::ROUNDS_THAT_COUNT;

use clap::{Parser, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

/// Exit code: this machine cannot run the suite.
pub(crate) const NOT_RUN: u8 = 3;

/// Run a replica on a file system with power cuts, full disks, failed and short writes, and corrupted files. After each
/// fault, check that everything the replica acknowledged is still there.
#[derive(Debug, Parser)]
#[command(name = "storage", version)]
struct Arguments {
    #[command(subcommand)]
    child: Option<ChildCommand>,
    /// Number of rounds, with one fault per round.
    #[arg(long, default_value_t = 60)]
    rounds: usize,
    /// Seed for the random choices. Timing is not simulated, so runs with the same seed are similar but not identical.
    #[arg(long)]
    seed: Option<u64>,
    /// Print the result as a JSON object on the last line.
    #[arg(long)]
    json: bool,
    /// Internal: marks a process that already runs in its own mount namespace. The value is the id of the process that
    /// created the namespace.
    #[arg(long, hide = true)]
    inside: Option<u32>,
}

#[derive(Debug, Subcommand)]
enum ChildCommand {
    /// Run as the writer process, which starts the replica and prints what it acknowledges.
    #[command(hide = true)]
    Write {
        dir: PathBuf,
        /// The number of the first invoice.
        first: u64,
        /// Block at this fault point (a named location in the storage code).
        #[arg(long, requires = "nth")]
        point: Option<String>,
        /// Block when the fault point is reached for the nth time.
        #[arg(long)]
        nth: Option<u64>,
        /// After the replica becomes leader, let its log file grow by only this many bytes. Disables snapshots.
        #[arg(long)]
        short: Option<u64>,
    },
    /// Run as the reader process, which verifies the acknowledgements listed on standard input.
    #[command(hide = true)]
    Read { dir: PathBuf },
}

/// Runs the storage suite with the given command line. The first argument is the program name.
pub fn main(given: Vec<OsString>) -> ExitCode {
    let arguments = Arguments::parse_from(&given);
    match arguments.child {
        Some(ChildCommand::Write { dir, first, point, nth, short }) => {
            writer::main(&dir, first, point.zip(nth.or(Some(1))), short)
        }
        Some(ChildCommand::Read { dir }) => reader::main(&dir),
        None if arguments.inside.is_some() => {
            disk::why_unsupported().map_or_else(|| run_suite(&arguments), not_run)
        }
        None => namespace::why_unsupported().map_or_else(|| run_in_namespace(&given), not_run),
    }
}

fn not_run(obstacle: String) -> ExitCode {
    println!("NOT RUN: {obstacle}. Power cuts cannot be tested on this machine.");
    ExitCode::from(NOT_RUN)
}

fn run_in_namespace(given: &[OsString]) -> ExitCode {
    let error = namespace::enter(given.get(1..).unwrap_or_default());
    eprintln!("storage: cannot start the run in a mount namespace: {error}");
    ExitCode::FAILURE
}

fn run_suite(arguments: &Arguments) -> ExitCode {
    let seed = arguments.seed.unwrap_or_else(rand::random);
    println!("storage: {} rounds, seed {seed}. {}", arguments.rounds, repeat_command(arguments.rounds, seed));
    match rounds::run(arguments.rounds, seed) {
        Ok(report) => {
            report.print(arguments.json);
            if report.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("storage: {error:#}. {}", repeat_command(arguments.rounds, seed));
            ExitCode::FAILURE
        }
    }
}

/// Returns the command that repeats the run as closely as possible.
fn repeat_command(rounds: usize, seed: u64) -> String {
    format!(
        "To reproduce: cargo run --release --bin storage -- --rounds {rounds} --seed {seed} (same random choices, but the \
         timing will differ)"
    )
}
