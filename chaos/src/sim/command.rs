//! The `simulate` program, which runs many seeds, each in its own process.
//!
//! * `single`: runs one seed and prints its report as one line of JSON.
//! * `child`: starts a child process for one seed.
//! * `batch`: runs many child processes and summarizes their reports.

mod batch;
mod child;
mod single;

use super::swarm::{Fault, FaultKind, RunConfig};
use super::world::Disaster;
pub use child::{ChildArgs, SeedProcess};
use clap::Parser;
use clap::builder::{EnumValueParser, TypedValueParser as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The default duration of a run's fault phase, in simulated seconds.
const SECONDS: u64 = 60;

/// Run deterministic simulations of a cluster under faults. Exits with 0 if there was no violation and all required
/// coverage conditions were reached, with 5 if a required condition was never reached, and with 1 on a violation.
/// Coverage is not enforced below 200 seeds, so such runs do not count as a full test. Rare conditions are required
/// from 1,000 seeds on.
#[derive(Clone, Debug, Parser)]
#[command(name = "simulate")]
pub struct SimulateArgs {
    /// Number of seeds to run
    #[arg(long, default_value_t = 20)]
    seeds: u64,
    /// First seed; the following seeds are consecutive
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Skip the seeds that send no payments; they do not count towards --seeds
    #[arg(long)]
    sending: bool,
    /// Skip the seeds without internal payments; they do not count towards --seeds
    #[arg(long, conflicts_with = "cln")]
    internal: bool,
    /// Skip the seeds without keyed payouts; they do not count towards --seeds
    #[arg(long, conflicts_with = "cln")]
    keyed: bool,
    /// Skip the seeds without a Core Lightning node; they do not count towards --seeds
    #[arg(long, conflicts_with = "sending")]
    cln: bool,
    /// Lose all replicas in every run, restore a backup, and check the books against the front nodes
    #[arg(long, conflicts_with = "sending")]
    disaster: bool,
    /// Skip the seeds in which no fault, or none of these kinds, hits all replicas, proxies or front nodes at once; they
    /// do not count towards --seeds
    #[arg(long, num_args = 0..=1, value_delimiter = ',', value_name = "KIND,…", conflicts_with = "disaster")]
    #[arg(value_parser = EnumValueParser::<FaultKind>::new().try_map(can_hit_all), hide_possible_values = true)]
    all_at_once: Option<Vec<FaultKind>>,
    /// Total simulated hours, divided among the seeds
    #[arg(long, conflicts_with = "seconds")]
    hours: Option<f64>,
    /// Simulated seconds of fault injection per seed [default: 60]
    #[arg(long)]
    seconds: Option<u64>,
    /// Number of seeds to run in parallel [default: the number of cores]
    #[arg(long)]
    jobs: Option<usize>,
    /// Print one JSON object with the result as the last line
    #[arg(long)]
    json: bool,
    /// Run each seed twice and compare the results, to check determinism
    #[arg(long)]
    twice: bool,
    /// Print the event trace, with one column per host
    #[arg(long)]
    trace: bool,
    /// Directory for the traces of failed seeds [default: the system's temporary directory]
    #[arg(long)]
    traces: Option<PathBuf>,
    /// Report every seed as failed, to test failure reporting
    #[arg(long, hide = true)]
    doctor: bool,
    #[command(flatten)]
    here: ChildArgs,
}

impl SimulateArgs {
    /// Returns the seeds to run.
    fn seeds(&self) -> impl Iterator<Item = u64> {
        let is_wanted = |run: RunConfig| {
            let hits_all = run.all_at_once.iter().any(|(fault, _)| self.selects(*fault));
            let is_internal =
                if self.disaster { Disaster::pays_internally(run.seed) } else { run.pays_internally() };
            let is_keyed = if self.disaster { Disaster::pays_by_key(run.seed) } else { run.pays_by_key() };
            (!self.sending || run.sends())
                && (!self.internal || is_internal)
                && (!self.keyed || is_keyed)
                && (!self.cln || run.lnds.cln)
                && (self.all_at_once.is_none() || hits_all)
        };
        let chosen = (self.seed..=u64::MAX).filter(move |seed| is_wanted(RunConfig::draw(*seed)));
        chosen.take(usize::try_from(self.seeds).unwrap_or(usize::MAX))
    }

    /// Returns whether `--all-at-once` selects this fault.
    fn selects(&self, fault: Fault) -> bool {
        self.all_at_once.as_ref().is_some_and(|kinds| kinds.is_empty() || kinds.contains(&fault.kind))
    }

    fn child(&self, seed: u64) -> SeedProcess {
        SeedProcess {
            seed,
            time: self.each(),
            disaster: self.disaster,
            trace: self.trace,
            mutant: None,
            doctored: self.doctor,
        }
    }

    fn each(&self) -> Duration {
        match (self.seconds, self.hours) {
            (Some(seconds), _) => Duration::from_secs(seconds),
            (None, Some(hours)) => {
                let seconds = hours * 3600.0 / to_f64(self.seeds.max(1));
                Duration::from_secs(Duration::from_secs_f64(seconds.max(1.0)).as_secs())
            }
            (None, None) => Duration::from_secs(SECONDS),
        }
    }
}

fn can_hit_all(kind: FaultKind) -> Result<FaultKind, &'static str> {
    let can = Fault::all_at_once().any(|fault| fault.kind == kind);
    can.then_some(kind)
        .ok_or("this kind has no variant for all processes at once; see chaos/src/sim/swarm/target.rs")
}

/// Converts a count for use in ratios that are only displayed.
fn to_f64(number: u64) -> f64 {
    // Exact up to 2^32, which is enough here.
    f64::from(u32::try_from(number).unwrap_or(u32::MAX))
}

/// Runs the program.
pub fn simulate(args: &SimulateArgs) -> ExitCode {
    args.here.run().unwrap_or_else(|| batch::run(args))
}
