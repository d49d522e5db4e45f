//! Mutation tests: checks that the test tools detect deliberate bugs ([`mux_raft::mutant`]).
//!
//! For each mutant, the simulation runs successive seeds until it detects a violation. The same seeds must pass without
//! the mutant, which proves that the mutant caused the failure. Five mutants that affect a single replica's disk also
//! run in the storage suite, which likewise must pass without them.
//!
//! `hunt` runs a mutant in the simulation, `disk` runs it in the storage suite, and `report` formats the results.

mod disk;
mod hunt;
mod report;

pub use disk::STORAGE;

use crate::provenance::Provenance;
use crate::sim::command::ChildArgs;
use clap::Parser;
use hunt::MutantRunner;
use mux_raft::mutant::Mutant;
use report::MutantsReport;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Enable one deliberate bug (mutant) at a time and check that the simulation detects it. The storage suite must also
/// detect the disk mutants; if it cannot run on this machine, that is reported and only the simulation counts. Exits
/// with 0 if all mutants are detected.
#[derive(Clone, Debug, Parser)]
#[command(name = "mutants")]
pub struct MutantsArgs {
    /// Test only this mutant (repeatable)
    #[arg(long, value_parser = named)]
    only: Vec<Mutant>,
    /// First seed; later seeds are consecutive
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Simulated seconds of fault injection per seed
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Wall-clock seconds to spend on each mutant before reporting that it survived
    #[arg(long, default_value_t = 300)]
    budget_seconds: u64,
    /// Number of seeds to run in parallel [default: number of cores]
    #[arg(long)]
    jobs: Option<usize>,
    /// Write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the results to this file as Markdown
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,
    /// List the mutants and exit
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    here: ChildArgs,
}

fn named(name: &str) -> Result<Mutant, String> {
    Mutant::named(name).ok_or_else(|| "unknown mutant; use --list to see the names".to_owned())
}

/// Runs the program.
pub fn mutants(args: &MutantsArgs) -> ExitCode {
    if let Some(code) = args.here.run() {
        return code;
    }
    if args.list {
        Mutant::ALL.iter().for_each(|mutant| println!("{:28} {}", mutant.name(), mutant.what()));
        return ExitCode::SUCCESS;
    }
    // Record the commit first, because the checkout may change during the run.
    drop(Provenance::here());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runner = MutantRunner::new(
        args.seed,
        Duration::from_secs(args.seconds),
        Duration::from_secs(args.budget_seconds),
        args.jobs.unwrap_or(cores).max(1),
    );
    let chosen = if args.only.is_empty() { Mutant::ALL } else { &args.only };
    let on_disk = chosen.iter().any(|mutant| disk::affects_storage(*mutant));
    let mut report = MutantsReport::new(args.seconds, args.budget_seconds, on_disk.then(|| disk::run(None)));
    for mutant in chosen {
        let mut found = runner.hunt(*mutant);
        if disk::affects_storage(*mutant) {
            found.on_disk = Some(disk::run(Some(*mutant)));
        }
        println!("{found}");
        report.mutants.push(found);
    }
    println!("\n{}", report.table());
    let files = [(&args.json, report.json()), (&args.markdown, report.markdown())];
    for (path, text) in files {
        let Some(path) = path else { continue };
        if let Err(error) = std::fs::write(path, text) {
            eprintln!("mutants: cannot write {}: {error}", path.display());
            return ExitCode::FAILURE;
        }
    }
    if report.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
