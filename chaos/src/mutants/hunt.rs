use super::report::MutantResult;
use crate::sim::command::SeedProcess;
use crate::sim::swarm::{FaultKind, RunConfig};
use crate::sim::world::Disaster;
use mux_raft::mutant::Mutant;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The reason why a seed did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SeedFailure {
    /// The simulation found a violation. A replica panic counts as one.
    Violation(String),
    /// There is no report, because the simulation process failed to start, hung, or exited without one.
    Error(String),
}

fn problem_of(result: Result<Vec<String>, String>) -> Option<SeedFailure> {
    match result {
        Ok(violations) => violations.into_iter().next().map(SeedFailure::Violation),
        Err(error) => Some(SeedFailure::Error(error)),
    }
}

/// Returns whether a mutant can have an effect in the run of a seed. Some need payments or faults that few seeds have.
fn can_act(mutant: Mutant, seed: u64) -> bool {
    let run = RunConfig::draw(seed);
    match mutant {
        Mutant::GivesAllAtOnce => run.has(FaultKind::Leaves) && run.lnds.nodes > 1,
        Mutant::InfoIsLife => run.has(FaultKind::BackendStops),
        Mutant::ProxyResumesReplay => run.has(FaultKind::HostilePeer) && run.lnds.proxies,
        Mutant::ProxyKeepsNoDecision => Disaster::outlasts_expiry(seed),
        Mutant::RestoreTrustsGaps => Disaster::loses_journal(seed),
        Mutant::RestoreIgnoresLateJournal => Disaster::delays_journal(seed),
        Mutant::HeadNotCompared | Mutant::HeadNotAwaited | Mutant::SuspensionNotStored => {
            Disaster::rolls_back(seed)
        }
        Mutant::SendIgnoresKey => run.pays_by_key(),
        Mutant::InternalSharesInvoice => run.pays_internally(),
        Mutant::InternalSkipsJournal | Mutant::InternalIgnoresGap | Mutant::DisplacesAccepted => {
            Disaster::pays_internally(seed)
        }
        _ => !mutant.name().starts_with("send-") || run.sends(),
    }
}

/// Returns the check of [`crate::check::disaster`] that must detect a mutant, if the mutant needs a restore.
fn disaster_check(mutant: Mutant) -> Option<&'static str> {
    match mutant {
        Mutant::RestoreSkipsUnconfirmed | Mutant::RestoreIgnoresLateJournal => Some("books:"),
        Mutant::RestoreVoidsNothing | Mutant::RestoreTrustsGaps => Some("paid twice:"),
        Mutant::RestoreSkipsLog => Some("replay:"),
        Mutant::FenceAdmitsOlder | Mutant::FenceIgnoresQuorum => Some("fence:"),
        Mutant::HeadNotCompared
        | Mutant::HeadNotAwaited
        | Mutant::HeadWithoutBarrier
        | Mutant::SuspensionNotStored => Some("rollback:"),
        Mutant::ProxyKeepsNoDecision => Some("outage:"),
        Mutant::RestoreForgetsHolds => Some("hold invoice:"),
        Mutant::InternalSkipsJournal | Mutant::InternalIgnoresGap | Mutant::DisplacesAccepted => {
            Some("internal:")
        }
        Mutant::RestoreReusesNumbers => Some("subscriber:"),
        _ => None,
    }
}

/// The seed and the violation that exposed a mutant.
struct MutantDetection {
    seed: u64,
    how: String,
    seconds: f64,
}

/// Runs mutants in the simulation until they are detected.
#[derive(Debug)]
pub(super) struct MutantRunner {
    first_seed: u64,
    time: Duration,
    budget: Duration,
    jobs: usize,
    /// The result of each seed without a mutant, cached because it is the same for all mutants. The key also says
    /// whether the run has a disaster.
    sound: Mutex<BTreeMap<(u64, bool), Option<SeedFailure>>>,
}

impl MutantRunner {
    pub(super) fn new(first_seed: u64, time: Duration, budget: Duration, jobs: usize) -> Self {
        Self { first_seed, time, budget, jobs, sound: Mutex::default() }
    }

    /// Runs seeds with the mutant until one fails, then runs the same seeds without the mutant.
    pub(super) fn hunt(&self, mutant: Mutant) -> MutantResult {
        let (started, next) = (Instant::now(), AtomicU64::new(self.first_seed));
        let caught: Mutex<Option<MutantDetection>> = Mutex::new(None);
        let (errors, disaster) = (Mutex::new(BTreeMap::new()), disaster_check(mutant).is_some());
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    while caught.lock().is_none() && started.elapsed() < self.budget {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if !can_act(mutant, seed) {
                            continue;
                        }
                        let how = match self.problem(seed, disaster, Some(mutant)) {
                            None => continue,
                            Some(SeedFailure::Violation(how)) => how,
                            Some(SeedFailure::Error(error)) => {
                                errors.lock().insert(seed, format!("seed {seed}: {error}"));
                                // The next seed would most likely fail in the same way.
                                return;
                            }
                        };
                        let after = started.elapsed();
                        let mut caught = caught.lock();
                        // If several parallel seeds detect the mutant, report the lowest.
                        if caught.as_ref().is_none_or(|other| seed < other.seed) {
                            *caught = Some(MutantDetection { seed, how, seconds: after.as_secs_f64() });
                        }
                    }
                });
            }
        });
        let (caught, end) = (caught.into_inner(), next.into_inner());
        let took = started.elapsed().as_secs_f64();
        let last = caught.as_ref().map_or_else(|| end.saturating_sub(1), |caught| caught.seed);
        let seeds: Vec<u64> = (self.first_seed..=last).filter(|seed| can_act(mutant, *seed)).collect();
        let (unsound, without) = self.baseline_failures(&seeds, disaster);
        let errors: Vec<_> = errors.into_inner().into_values().chain(without).collect();
        MutantResult {
            name: mutant.name(),
            description: mutant.what(),
            caught: caught.is_some() && unsound.is_empty() && errors.is_empty(),
            seed: caught.as_ref().map(|caught| caught.seed),
            seconds: caught.as_ref().map_or(took, |caught| caught.seconds),
            how: caught.map(|caught| caught.how),
            seeds: seeds.len() as u64,
            unsound,
            errors,
            on_disk: None,
        }
    }

    /// Runs `seeds` without a mutant. Returns their violations, and the errors of seeds without a result.
    fn baseline_failures(&self, seeds: &[u64], disaster: bool) -> (Vec<String>, Vec<String>) {
        let todo: Vec<u64> = seeds
            .iter()
            .copied()
            .filter(|seed| !self.sound.lock().contains_key(&(*seed, disaster)))
            .collect();
        let next = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    while let Some(seed) = todo.get(next.fetch_add(1, Ordering::Relaxed)) {
                        let problem = self.problem(*seed, disaster, None);
                        self.sound.lock().insert((*seed, disaster), problem);
                    }
                });
            }
        });
        let sound = self.sound.lock();
        let (mut unsound, mut errors) = (Vec::new(), Vec::new());
        for seed in seeds {
            match &sound[&(*seed, disaster)] {
                None => {}
                Some(SeedFailure::Violation(how)) => {
                    unsound.push(format!("seed {seed} without the mutant: {how}"))
                }
                Some(SeedFailure::Error(error)) => {
                    errors.push(format!("seed {seed} without the mutant: {error}"))
                }
            }
        }
        (unsound, errors)
    }

    fn problem(&self, seed: u64, disaster: bool, mutant: Option<Mutant>) -> Option<SeedFailure> {
        let child = SeedProcess {
            seed,
            time: self.time,
            disaster,
            trace: false,
            mutant: mutant.map(Mutant::name),
            doctored: false,
        };
        let check = mutant.and_then(disaster_check).unwrap_or_default();
        let counts =
            |violation: &String| violation.starts_with(check) || violation.contains(&format!(": {check}"));
        problem_of(child.run().map(|report| report.outcome.violations.into_iter().filter(counts).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_that_fails_without_a_report_is_an_error_and_not_a_violation() {
        assert_eq!(problem_of(Ok(Vec::new())), None);
        let violations = vec!["lost".to_owned(), "twice".to_owned()];
        assert_eq!(problem_of(Ok(violations)), Some(SeedFailure::Violation("lost".into())));
        assert_eq!(problem_of(Err("it hangs".into())), Some(SeedFailure::Error("it hangs".into())));
    }

    #[test]
    fn seeds_without_reports_count_as_errors() {
        // The test binary does not accept the seed arguments, so it exits without a report.
        let runner = MutantRunner::new(3, Duration::from_secs(1), Duration::from_secs(60), 1);
        let found = runner.hunt(Mutant::ALL[0]);
        assert!(!found.caught && found.seed.is_none() && found.unsound.is_empty(), "{found}");
        assert!(found.errors.iter().any(|error| error.starts_with("seed 3: ")), "{found}");
        assert!(found.errors.iter().any(|error| error.starts_with("seed 3 without the mutant: ")), "{found}");
    }
}
