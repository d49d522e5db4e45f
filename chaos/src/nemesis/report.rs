//! The nemesis report, as text and as JSON.

use super::faults::{Fault, FaultKind, FaultScope};
use super::{Arguments, args::USUAL_PERCENT, previous, verdict::RunResults, waits};
use crate::{demo::percentile, progress::ProgressLog, provenance::Provenance};
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// Maximum number of violations in the text output. The JSON contains all of them.
const SHOWN_MAX: usize = 20;

#[derive(Clone, Debug, Serialize)]
pub(super) struct UnsupportedFault {
    pub(super) kind: FaultKind,
    pub(super) why: String,
}

/// Percentiles of a set of durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct DurationStats {
    count: usize,
    p50_ms: u64,
    p95_ms: u64,
    max_ms: u64,
}

impl DurationStats {
    fn of(sorted: &[u64]) -> Option<Self> {
        let max_ms = *sorted.last()?;
        Some(Self {
            count: sorted.len(),
            p50_ms: percentile(sorted, 50),
            p95_ms: percentile(sorted, 95),
            max_ms,
        })
    }
}

#[derive(Debug, Serialize)]
pub(super) struct NemesisReport {
    run: Provenance,
    seed: u64,
    /// Requested duration of fault injection, in minutes.
    minutes: f64,
    /// Actual duration of fault injection, in minutes. It is shorter if a violation ended the run early.
    minutes_run: f64,
    repeat: String,
    /// Whether the run used network namespaces. If not, `no_zones_because` gives the reason.
    zones: bool,
    no_zones_because: Option<String>,
    versions: String,
    /// Seconds of fault injection during which two versions ran side by side.
    mixed_versions_seconds: u64,
    /// Description of the older `muxd`, if one was used.
    previous: Option<String>,
    clocks: &'static str,
    /// Number of occurrences of each selected fault kind, in any scope.
    faults_by_kind: BTreeMap<FaultKind, usize>,
    /// Number of occurrences of each selected fault. `faults` has them for the JSON report.
    #[serde(skip)]
    times: BTreeMap<Fault, usize>,
    /// The kinds that never occurred in a scope in which the run requires them.
    #[serde(skip)]
    never: BTreeSet<FaultKind>,
    left_out: Vec<UnsupportedFault>,
    /// Whether the run is conclusive: every fault kind occurred and there was activity to check.
    pub(super) counts: bool,
    /// Percentiles and sample counts of [`RunResults::waits_ms`].
    failover: BTreeMap<String, DurationStats>,
    heal: Option<DurationStats>,
    dir: PathBuf,
    #[serde(flatten)]
    pub(super) verdict: RunResults,
}

/// Returns the command that repeats the run with the same random choices.
pub(super) fn repeat(arguments: &Arguments, zones: bool) -> String {
    let mut text = format!(
        "To reproduce: cargo run --release --bin nemesis -- --minutes {} --round {} --seed {}",
        arguments.minutes,
        arguments.round,
        arguments.seed.unwrap_or_default()
    );
    if !arguments.kinds.is_empty() {
        text.push_str(&format!(" --kinds {}", arguments.kinds.join(",")));
    }
    if arguments.all_at_once != USUAL_PERCENT {
        text.push_str(&format!(" --all-at-once {}", arguments.all_at_once));
    }
    if arguments.cln {
        text.push_str(" --cln");
    }
    if arguments.proxies {
        text.push_str(" --proxies");
    }
    // The network mode determines the possible fault kinds, and therefore the schedule.
    text.push_str(if zones { " --network zones" } else { " --network loopback" });
    if let Some(previous) = &arguments.previous {
        text.push_str(&format!(" --previous {}", previous.display()));
        if let Some(commit) = &arguments.previous_commit {
            text.push_str(&format!(" --previous-commit {commit}"));
        }
    }
    text
}

impl NemesisReport {
    pub(super) fn new(
        arguments: &Arguments,
        loopback: Option<String>,
        faults: &[Fault],
        left_out: Vec<UnsupportedFault>,
        verdict: RunResults,
        dir: &Path,
    ) -> Self {
        let mut faults_by_kind: BTreeMap<_, _> = faults.iter().map(|fault| (fault.kind, 0)).collect();
        let mut times: BTreeMap<_, _> = faults.iter().map(|fault| (*fault, 0)).collect();
        for happened in &verdict.faults {
            *times.entry(happened.fault()).or_default() += 1;
            *faults_by_kind.entry(happened.kind).or_default() += 1;
        }
        let is_required = |fault: &Fault| fault.scope == FaultScope::One || arguments.all_at_once == 100;
        times.retain(|fault, times| *times > 0 || is_required(fault));
        let never: BTreeSet<_> =
            times.iter().filter(|(_, times)| **times == 0).map(|(fault, _)| fault.kind).collect();
        let mut healed = verdict.healed_ms.clone();
        healed.sort_unstable();
        let commit = arguments.previous_commit.as_deref();
        let previous = arguments.previous.as_ref().map(|path| previous::name(path, commit));
        let versions = match &previous {
            Some(name) => format!("this build and {name}"),
            None => "this build, with and without a limit to the previous feature level".into(),
        };
        Self {
            run: Provenance::here(),
            seed: arguments.seed.unwrap_or_default(),
            minutes: arguments.minutes,
            minutes_run: verdict.fault_time.as_secs_f64() / 60.0,
            repeat: repeat(arguments, loopback.is_none()),
            zones: loopback.is_none(),
            no_zones_because: loopback,
            versions,
            mixed_versions_seconds: verdict.mixed_versions.as_secs(),
            previous,
            clocks: "an offset where muxd reads its wall clock (hidden option of the test executable), not libfaketime",
            counts: never.is_empty() && verdict.has_activity(),
            faults_by_kind,
            times,
            never,
            left_out,
            failover: verdict
                .waits_ms
                .iter()
                .filter_map(|(cause, waits)| Some((cause.clone(), DurationStats::of(waits)?)))
                .collect(),
            heal: DurationStats::of(&healed),
            dir: dir.to_owned(),
            verdict,
        }
    }

    pub(super) fn print(&self, progress: &ProgressLog) {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header(["fault", "times", "skipped", "longest wait: n", "p50", "p95", "max"]);
        let dash = || "–".to_owned();
        let row = |cause: &str, times: String, left_out: String| {
            let waits = self.failover.get(cause);
            let ms =
                |of: fn(&DurationStats) -> u64| waits.map_or_else(dash, |waits| format!("{} ms", of(waits)));
            let count = waits.map_or(0, |waits| waits.count).to_string();
            let (p50, p95, max) = (ms(|one| one.p50_ms), ms(|one| one.p95_ms), ms(|one| one.max_ms));
            [cause.to_owned(), times, left_out, count, p50, p95, max]
        };
        for (fault, times) in &self.times {
            let left_out = self.verdict.left_out_turns.get(&fault.name()).copied().unwrap_or(0);
            table.add_row(row(&fault.name(), times.to_string(), left_out.to_string()));
        }
        table.add_row(row(waits::SEVERAL, dash(), dash()));
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        progress.print(&format!("\n{table}"));
        progress.print(waits::TABLE_NOTE);
        if let Some(heal) = self.heal {
            progress.print(&format!(
                "Recovery time after each round: p50 {} ms, p95 {} ms, max {} ms.",
                heal.p50_ms, heal.p95_ms, heal.max_ms
            ));
        }
        progress.print(&format!(
            "Two versions ({}) ran side by side for {} of {:.0} seconds of faults.",
            self.versions,
            self.mixed_versions_seconds,
            self.minutes_run * 60.0
        ));
        self.print_payments(progress);
        self.print_verdict(progress);
    }

    fn print_payments(&self, progress: &ProgressLog) {
        let totals = &self.verdict.payments;
        progress.print(&format!(
            "{} payments ({} HTLCs): {} settled, {} failed as expected or allowed, {} failed unexpectedly, {} settled partially, \
             {} unresolved. {} of {} forwards succeeded.",
            totals.payments,
            totals.htlcs,
            totals.settled,
            totals.failed - totals.failed_unintended,
            totals.failed_unintended,
            totals.partial,
            totals.undecided,
            totals.forwards_passed,
            totals.forwards
        ));
        progress.print(&format!("{}.", self.verdict.ways));
        progress.print(&format!(
            "{} calls on {} invoices, {} with unknown outcome; {} events per subscriber.",
            self.verdict.calls, self.verdict.invoices, self.verdict.calls_unknown, self.verdict.events
        ));
        progress.print(&self.verdict.webhooks.to_string());
    }

    fn print_verdict(&self, progress: &ProgressLog) {
        for left_out in &self.left_out {
            progress.print(&format!("SKIPPED: {}: {}", left_out.kind.name(), left_out.why));
        }
        if let Some(why) = &self.no_zones_because {
            progress.print(&format!("ON LOOPBACK, WITHOUT NETWORK NAMESPACES: {why}"));
        }
        for violation in self.verdict.violations.iter().take(SHOWN_MAX) {
            progress.print(&format!("VIOLATION {}: {}", violation.rule, violation.evidence));
        }
        for history in &self.verdict.histories {
            progress.print(history);
        }
        if !self.verdict.violations.is_empty() {
            progress.print(&format!("Seed {}. {}", self.seed, self.repeat));
            progress.print(&format!("Data, logs, payments.json and verdict.json: {}", self.dir.display()));
            return;
        }
        if self.counts {
            progress.print("All guarantees held.");
            return;
        }
        if !self.verdict.has_activity() {
            progress.print("No violations, but the run DOES NOT COUNT: it needs at least one call, event and settled payment");
            return;
        }
        let never: Vec<_> = self.never.iter().map(|kind| kind.name()).collect();
        progress.print(&format!(
            "No violations, but the run DOES NOT COUNT: these never happened: {}",
            never.join(", ")
        ));
    }

    /// Writes the verdict and the non-linearizable histories next to the kept data and logs.
    pub(super) fn write_evidence(&self, dir: &Path) -> std::io::Result<()> {
        std::fs::write(dir.join("verdict.json"), serde_json::to_vec_pretty(self)?)?;
        std::fs::write(dir.join("histories.txt"), self.verdict.histories.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;
    use std::time::Duration;

    fn arguments(words: &[&str]) -> Arguments {
        Arguments::parse_from(["nemesis"].iter().chain(words))
    }

    #[test]
    fn the_repeat_command_names_the_network_backend() {
        let parsed = arguments(&["--minutes", "2", "--seed", "7", "--kinds", "kill,pause"]);
        let again = "To reproduce: cargo run --release --bin nemesis -- --minutes 2 --round 60 --seed 7 --kinds kill,pause";
        assert_eq!(repeat(&parsed, true), format!("{again} --network zones"));
        assert_eq!(repeat(&parsed, false), format!("{again} --network loopback"));
    }

    #[test]
    fn the_report_gives_the_actual_duration() {
        let (fault_time, mixed_versions) = (Duration::from_secs(90), Duration::from_millis(41_900));
        let verdict = RunResults { fault_time, mixed_versions, ..RunResults::default() };
        let parsed = arguments(&["--minutes", "15"]);
        let report = NemesisReport::new(&parsed, None, &[], Vec::new(), verdict, Path::new("x"));
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!((&json["minutes"], &json["minutes_run"]), (&15.0.into(), &1.5.into()));
        assert_eq!(json["mixed_versions_seconds"], 41);
    }
}
