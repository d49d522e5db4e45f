mod summary;

use super::single::SeedReport;
use super::{SimulateArgs, to_f64};
use crate::check::availability;
use crate::provenance::Provenance;
use crate::sim::coverage::{Coverage, CoverageLevel};
use crate::sim::swarm::{Fault, FaultKind};
use crate::sim::world::{PaymentCounts, needed_points};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use summary::{JsonSummary, SeedViolation};

/// The minimum number of seeds in a batch that must reach all required coverage conditions. Smaller batches do not
/// count as a full test.
const SEEDS_THAT_COUNT: u64 = 200;
/// The minimum number of seeds in a batch that must also reach the rare coverage conditions.
const SEEDS_FOR_RARE: u64 = 1_000;

#[derive(Debug, Default)]
struct BatchTotals {
    is_disaster: bool,
    /// The faults that `--all-at-once` selects.
    selected: Vec<Fault>,
    all_at_once: BTreeMap<String, u64>,
    coverage: Coverage,
    faults: BTreeMap<FaultKind, u64>,
    points: BTreeMap<String, u64>,
    seeds: u64,
    failed: u64,
    simulated_ms: u64,
    cpu_ms: u64,
    acknowledged: u64,
    entries: u64,
    terms: u64,
    /// Each seed whose cluster recovered, with its recovery time in milliseconds.
    healed_ms: Vec<(u64, u64)>,
    failures: Vec<SeedViolation>,
    payments: PaymentCounts,
    ways: availability::AvailabilityCounts,
}

impl BatchTotals {
    /// Returns the conditions, fault points and fault kinds at this requirement level that were never reached.
    fn missing(&self, need: CoverageLevel) -> Vec<String> {
        if self.is_disaster {
            let missing = self.coverage.missing(CoverageLevel::Disaster);
            let required = missing.into_iter().filter(|_| need == CoverageLevel::Required);
            return required.map(|condition| condition.text().to_owned()).collect();
        }
        if !self.selected.is_empty() {
            let is_whole = self.selected.len() == Fault::all_at_once().count();
            let conditions = self.coverage.missing(CoverageLevel::AllAtOnce).into_iter().filter(|_| is_whole);
            let faults = self.selected.iter().map(Fault::to_string);
            let faults = faults.filter(|fault| !self.all_at_once.contains_key(fault));
            let missing = conditions.map(|condition| condition.text().to_owned()).chain(faults);
            return missing.filter(|_| need == CoverageLevel::Required).collect();
        }
        let conditions = self.coverage.missing(need).into_iter().map(|condition| condition.text().to_owned());
        let points = needed_points(need).filter(|point| !self.points.contains_key(*point));
        let points = points.map(|point| format!("a replica died at {point}"));
        // Each seed enables only some fault kinds, so only a large batch must cover all of them.
        let kinds = FaultKind::all().filter(|_| need == CoverageLevel::InMany);
        let faults = kinds.filter(|kind| !self.faults.contains_key(kind));
        conditions.chain(points).chain(faults.map(|kind| format!("the fault {kind:?}"))).collect()
    }
}

pub(super) fn run(args: &SimulateArgs) -> ExitCode {
    // Record the commit first, because a different one may be checked out by the end of the run.
    drop(Provenance::here());
    let selected = Fault::all_at_once().filter(|fault| args.selects(*fault)).collect();
    let sum = BatchTotals { is_disaster: args.disaster, selected, ..BatchTotals::default() };
    let (sum, seeds, started) = (Mutex::new(sum), Mutex::new(args.seeds()), Instant::now());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..args.jobs.unwrap_or(cores).max(1) {
            scope.spawn(|| {
                loop {
                    let Some(seed) = seeds.lock().next() else { return };
                    let result = run_seed(args, seed);
                    // Rerun the seed before taking the lock, so that other workers are not blocked.
                    let kept = keep_trace(args, seed, &result);
                    add(args, seed, result, kept, &mut sum.lock());
                }
            });
        }
    });
    print_summary(args, &sum.into_inner(), started.elapsed())
}

/// Runs a seed, twice if `--twice` is set.
fn run_seed(args: &SimulateArgs, seed: u64) -> Result<SeedReport, String> {
    let child = args.child(seed);
    let first = child.run()?;
    if args.twice {
        let second = child.run()?;
        if first.outcome != second.outcome {
            return Err(format!(
                "the run is not deterministic: {} events with hash {}, then {} events with hash {}",
                first.outcome.events,
                first.outcome.trace_hash,
                second.outcome.events,
                second.outcome.trace_hash
            ));
        }
    }
    Ok(first)
}

fn add(
    args: &SimulateArgs,
    seed: u64,
    result: Result<SeedReport, String>,
    kept: Option<String>,
    sum: &mut BatchTotals,
) {
    sum.seeds += 1;
    let problems = match result {
        Ok(report) => {
            let outcome = report.outcome;
            sum.coverage.add(&outcome.coverage);
            for (kind, times) in &outcome.faults {
                *sum.faults.entry(*kind).or_default() += times;
            }
            for (fault, times) in &outcome.all_at_once {
                *sum.all_at_once.entry(fault.clone()).or_default() += times;
            }
            for (point, times) in &outcome.points {
                *sum.points.entry(point.clone()).or_default() += times;
            }
            sum.simulated_ms += outcome.simulated_ms;
            sum.cpu_ms += report.cpu_ms;
            sum.acknowledged += outcome.proposals.acknowledged;
            sum.entries += outcome.entries;
            sum.terms += outcome.terms;
            sum.payments.add(&outcome.payments);
            sum.ways.add(&outcome.ways);
            sum.healed_ms.extend(outcome.healed_in_ms.map(|ms| (seed, ms)));
            if args.seeds == 1 {
                println!("trace {} of {} events", outcome.trace_hash, outcome.events);
            }
            outcome.violations
        }
        Err(problem) => vec![problem],
    };
    if !problems.is_empty() {
        sum.failed += 1;
        println!("seed {seed} FAILED");
        problems.iter().chain(&kept).for_each(|line| println!("  {line}"));
        sum.failures.extend(problems.into_iter().map(|evidence| SeedViolation { seed, evidence }));
        let (seconds, mode) = (args.each().as_secs(), if args.disaster { " --disaster" } else { "" });
        println!(
            "  to reproduce: cargo run --release --bin simulate --{mode} --seeds 1 --seed {seed} --seconds {seconds} --trace"
        );
    }
}

/// Reruns a failed seed to save its trace, and returns a line that names the file. Returns `None` if the seed passed or
/// the trace was already printed.
fn keep_trace(args: &SimulateArgs, seed: u64, result: &Result<SeedReport, String>) -> Option<String> {
    let failed = result.as_ref().map_or(true, |report| !report.outcome.violations.is_empty());
    if args.trace || !failed {
        return None;
    }
    let dir = args.traces.clone().unwrap_or_else(std::env::temp_dir);
    if result.is_err() {
        let path = dir.join(format!("simulate-{seed}.stderr"));
        let opened = std::fs::create_dir_all(&dir).and_then(|()| std::fs::File::create(&path));
        return Some(match opened.map(|file| args.child(seed).capture_stderr(file)) {
            Ok(()) => format!("standard error saved to {}", path.display()),
            Err(error) => format!("could not save standard error: {error}"),
        });
    }
    let trace = args.child(seed).trace();
    Some(match trace.and_then(|trace| write_trace(&dir, seed, &trace).map_err(|error| error.to_string())) {
        Ok(path) => format!("trace saved to {}", path.display()),
        Err(error) => format!("could not save the trace: {error}"),
    })
}

fn write_trace(dir: &Path, seed: u64, trace: &str) -> std::io::Result<PathBuf> {
    let path = dir.join(format!("simulate-{seed}.trace"));
    std::fs::create_dir_all(dir)?;
    std::fs::write(&path, trace)?;
    Ok(path)
}

/// The exit code for a run that found no violations but missed required coverage. The `nemesis` program uses the same
/// code.
const DOES_NOT_COUNT: u8 = 5;

fn print_payments(paid: &PaymentCounts) {
    let PaymentCounts { begun, settled, failed, failed_unintended, partial, undecided, .. } = *paid;
    println!(
        "{begun} payments in {} HTLCs: {settled} settled, {} failed as expected, {failed_unintended} failed although \
         valid, {partial} partially settled, {undecided} unresolved",
        paid.htlcs,
        failed.saturating_sub(failed_unintended)
    );
    println!(
        "{} of {} forwards succeeded; {} calls and {} events checked",
        paid.forwards, paid.forwards_begun, paid.calls, paid.events
    );
}

fn print_summary(args: &SimulateArgs, sum: &BatchTotals, took: Duration) -> ExitCode {
    println!("\n{} seeds of {} s with faults, {} failed", sum.seeds, args.each().as_secs(), sum.failed);
    println!(
        "simulated {:.2} h in {:.1} s: {:.0} times real time per core (by CPU time)",
        to_f64(sum.simulated_ms / 1000) / 3600.0,
        took.as_secs_f64(),
        to_f64(sum.simulated_ms) / to_f64(sum.cpu_ms.max(1))
    );
    if args.disaster {
        println!("{} payments, of which {} settled", sum.payments.begun, sum.payments.settled);
    } else {
        println!(
            "{} terms with a leader, {} log entries, {} acknowledged proposals; longest recovery time {} ms",
            sum.terms,
            sum.entries,
            sum.acknowledged,
            sum.healed_ms.iter().map(|(_, ms)| *ms).max().unwrap_or(0)
        );
        print_payments(&sum.payments);
        println!("{}", sum.ways);
        println!("faults: {:?}", sum.faults);
        println!("faults on all processes at once: {:?}", sum.all_at_once);
        println!("crashes by fault point: {:?}", sum.points);
    }
    println!("conditions reached:");
    for (condition, times) in sum.coverage.counts() {
        println!("  {times:>8}  {}", condition.text());
    }
    let (missing, rare) = (sum.missing(CoverageLevel::Required), sum.missing(CoverageLevel::InMany));
    missing.iter().for_each(|text| println!("     NEVER  {text}"));
    rare.iter().for_each(|text| println!("     NEVER  {text} (rare)"));
    let few = sum.seeds < SEEDS_THAT_COUNT;
    let lacks = !few && !missing.is_empty() || sum.seeds >= SEEDS_FOR_RARE && !rare.is_empty();
    if few {
        println!(
            "fewer than {SEEDS_THAT_COUNT} seeds: coverage is not enforced, so this does not count as a full test"
        );
    }
    if lacks {
        println!(
            "insufficient coverage: the conditions marked NEVER were not reached; run more seeds or longer"
        );
    }
    if args.json {
        println!(
            "{}",
            serde_json::to_string(&JsonSummary::new(args, sum, !few && !lacks)).unwrap_or_default()
        );
    }
    match (sum.failed, lacks) {
        (0, false) => ExitCode::SUCCESS,
        (0, true) => ExitCode::from(DOES_NOT_COUNT),
        _ => ExitCode::FAILURE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: SimulateArgs,
    }

    #[test]
    fn the_summary_lists_recovery_times_and_missing_fault_points() {
        let line: CommandLine = clap::Parser::parse_from(["simulate", "--seeds", "300"]);
        let healed_ms = vec![(1, 70), (5, 900), (4, 900), (2, 30)];
        let sum = BatchTotals { seeds: 300, healed_ms, ..BatchTotals::default() };
        let json = serde_json::to_value(JsonSummary::new(&line.args, &sum, true)).unwrap();
        assert_eq!(json["healed_ms"], serde_json::json!([30, 70, 900, 900]));
        assert_eq!(json["slowest_heal"], serde_json::json!({"seed": 4, "seconds": 0.9}));
        let missing = json["missing"].as_array().unwrap();
        assert!(missing.contains(&"a replica died at log.synced".into()), "{missing:?}");
    }

    #[test]
    fn a_large_batch_reports_fault_kinds_that_never_occurred() {
        let kinds = FaultKind::all().filter(|kind| *kind != FaultKind::LndFails);
        let sum = BatchTotals { faults: kinds.map(|kind| (kind, 1)).collect(), ..BatchTotals::default() };
        let faults = |need| {
            sum.missing(need).into_iter().filter(|text| text.starts_with("the fault ")).collect::<Vec<_>>()
        };
        assert_eq!(faults(CoverageLevel::InMany), ["the fault LndFails"]);
        assert_eq!(faults(CoverageLevel::Required), [""; 0]);
    }

    #[test]
    fn the_trace_file_is_named_after_the_seed() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = write_trace(&dir.path().join("new"), 17, "what happened").unwrap();
        assert!(path.ends_with("simulate-17.trace"), "{}", path.display());
        assert_eq!(std::fs::read_to_string(path).unwrap(), "what happened");
    }
}
