//! The machine-readable summary of all seeds.

use super::BatchTotals;
use crate::check::availability;
use crate::provenance::Provenance;
use crate::sim::command::{SimulateArgs, to_f64};
use crate::sim::coverage::CoverageLevel;
use crate::sim::swarm::FaultKind;
use crate::sim::world::PaymentCounts;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Serialize)]
pub(super) struct SeedViolation {
    pub(super) seed: u64,
    pub(super) evidence: String,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct SlowestRecovery {
    seed: u64,
    /// The time from the last fault until all replicas converged.
    seconds: f64,
}

impl SlowestRecovery {
    /// Finds the slowest seed. Ties go to the lowest seed, regardless of which finished first.
    fn of(healed: &[(u64, u64)]) -> Option<Self> {
        let (seed, ms) = healed.iter().max_by_key(|(seed, ms)| (*ms, std::cmp::Reverse(*seed)))?;
        Some(Self { seed: *seed, seconds: to_f64(*ms) / 1000.0 })
    }
}

/// The object that `simulate --json` prints.
#[derive(Debug, Serialize)]
pub(super) struct JsonSummary<'a> {
    run: Provenance,
    /// The first seed.
    seed: u64,
    seeds: u64,
    /// The duration of each seed's fault phase, in simulated seconds.
    seconds: u64,
    simulated_ms: u64,
    /// The CPU time of all seeds together, in milliseconds.
    cpu_ms: u64,
    faults: &'a BTreeMap<FaultKind, u64>,
    all_at_once: &'a BTreeMap<String, u64>,
    happened: BTreeMap<&'static str, u64>,
    missing: Vec<String>,
    /// The number of replica crashes at each fault point.
    points: &'a BTreeMap<String, u64>,
    counts: bool,
    failed: u64,
    violations: &'a [SeedViolation],
    terms: u64,
    entries: u64,
    acknowledged: u64,
    payments: PaymentCounts,
    ways: &'a availability::AvailabilityCounts,
    healed_ms_max: u64,
    /// The recovery time of each seed that recovered, in milliseconds, in ascending order.
    healed_ms: Vec<u64>,
    slowest_heal: Option<SlowestRecovery>,
}

impl<'a> JsonSummary<'a> {
    pub(super) fn new(args: &SimulateArgs, sum: &'a BatchTotals, counts: bool) -> Self {
        let missing = [CoverageLevel::Required, CoverageLevel::InMany].map(|need| sum.missing(need)).concat();
        let mut healed_ms: Vec<u64> = sum.healed_ms.iter().map(|(_, ms)| *ms).collect();
        healed_ms.sort_unstable();
        Self {
            run: Provenance::here(),
            seed: args.seed,
            seeds: sum.seeds,
            seconds: args.each().as_secs(),
            simulated_ms: sum.simulated_ms,
            cpu_ms: sum.cpu_ms,
            faults: &sum.faults,
            all_at_once: &sum.all_at_once,
            happened: sum.coverage.counts().iter().map(|(met, times)| (met.text(), *times)).collect(),
            missing,
            points: &sum.points,
            counts,
            failed: sum.failed,
            violations: &sum.failures,
            terms: sum.terms,
            entries: sum.entries,
            acknowledged: sum.acknowledged,
            payments: sum.payments,
            ways: &sum.ways,
            healed_ms_max: healed_ms.last().copied().unwrap_or(0),
            healed_ms,
            slowest_heal: SlowestRecovery::of(&sum.healed_ms),
        }
    }
}
