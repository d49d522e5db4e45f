//! Derives the order and timing of faults from the seed.

use super::{Fault, FaultKind, FaultScope};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use std::time::Duration;

/// Range of the delay between the starts of two faults, in milliseconds.
const PAUSE_MS: std::ops::Range<u64> = 400..3_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlannedFault {
    /// Sequence number of the fault in the run, starting at 1.
    pub(crate) number: u64,
    pub(crate) kind: FaultKind,
    pub(crate) scope: FaultScope,
    /// Delay after the previous fault.
    pub(crate) after: Duration,
    pub(crate) lasts: Duration,
    /// Random value for the remaining choices, such as target and direction.
    pub(crate) chance: u64,
}

impl PlannedFault {
    pub(crate) fn fault(self) -> Fault {
        Fault { kind: self.kind, scope: self.scope }
    }
}

/// XOR mask that derives a separate seed for the faults that run one at a time, so that their order does not depend on
/// how many overlapping faults were drawn in other rounds.
const ALONE: u64 = 0xa10e;

/// XOR mask that derives a separate seed for the faults that hit all processes at once.
const ALL_AT_ONCE: u64 = 0xa11;

/// An endless sequence of faults. Isolated faults come from a separate sequence.
pub(crate) struct FaultSchedule {
    together: ShuffledFaultKinds,
    alone: ShuffledFaultKinds,
    all_at_once: ShuffledFaultKinds,
    /// The percentage of the faults that come from `all_at_once`.
    percent: u8,
    dealt: u64,
}

/// A shuffled sequence in which each kind occurs once before any kind repeats.
struct ShuffledFaultKinds {
    kinds: Vec<Fault>,
    left: Vec<Fault>,
    rng: StdRng,
}

impl FaultSchedule {
    /// Creates a schedule of the given faults, of which `percent` hit all processes at once.
    pub(crate) fn new(faults: &[Fault], percent: u8, seed: u64) -> Self {
        let (kinds, on_all): (Vec<Fault>, _) =
            faults.iter().partition(|fault| fault.scope == FaultScope::One);
        // A fault that cannot delay payments does not need to run in isolation.
        let disturbing = kinds.iter().copied().filter(|fault| fault.kind.disturbs()).collect();
        Self {
            together: ShuffledFaultKinds::new(kinds, seed),
            alone: ShuffledFaultKinds::new(disturbing, seed ^ ALONE),
            all_at_once: ShuffledFaultKinds::new(on_all, seed ^ ALL_AT_ONCE),
            percent,
            dealt: 0,
        }
    }

    /// Returns the next fault that may overlap with others.
    pub(crate) fn next_fault(&mut self) -> Option<PlannedFault> {
        let planned = self.next_on_all().or_else(|| self.together.next_fault(self.dealt + 1))?;
        self.dealt += 1;
        Some(planned)
    }

    /// Returns the next isolated fault, or `None` if no selected kind can delay payments.
    pub(crate) fn next_isolated(&mut self) -> Option<PlannedFault> {
        let planned = self.next_on_all().or_else(|| self.alone.next_fault(self.dealt + 1))?;
        self.dealt += 1;
        Some(planned)
    }

    fn next_on_all(&mut self) -> Option<PlannedFault> {
        let is_due = self.all_at_once.rng.random_range(0..100) < self.percent;
        is_due.then(|| self.all_at_once.next_fault(self.dealt + 1))?
    }
}

impl ShuffledFaultKinds {
    fn new(kinds: Vec<Fault>, seed: u64) -> Self {
        Self { kinds, left: Vec::new(), rng: StdRng::seed_from_u64(seed) }
    }

    fn next_fault(&mut self, number: u64) -> Option<PlannedFault> {
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
            self.left.shuffle(&mut self.rng);
        }
        let Fault { kind, scope } = self.left.pop()?;
        let (least, most) = kind.lasts_ms();
        // A standby ends a proxy that hangs for 10 s.
        let most = if (kind, scope) == (FaultKind::Pause, FaultScope::AllProxies) { 20_000 } else { most };
        Some(PlannedFault {
            number,
            kind,
            scope,
            after: Duration::from_millis(self.rng.random_range(PAUSE_MS)),
            lasts: Duration::from_millis(self.rng.random_range(least..=most)),
            chance: self.rng.random(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn on_one() -> Vec<Fault> {
        FaultKind::all().map(FaultKind::on_one).collect()
    }

    #[test]
    fn faults_on_all_processes_get_their_share_without_reordering_the_other_faults() {
        let on_all: Vec<Fault> = FaultKind::all().flat_map(FaultKind::on_all).collect();
        let draw = |percent| -> (Vec<_>, Vec<_>) {
            let mut schedule = FaultSchedule::new(&[on_one(), on_all.clone()].concat(), percent, 7);
            let drawn = (0..1_000).map(|_| PlannedFault { number: 0, ..schedule.next_fault().unwrap() });
            drawn.partition(|planned| planned.scope == FaultScope::One)
        };
        let ((only_one, none), (one, all)) = (draw(0), draw(15));
        assert_eq!((none, draw(100).0), (Vec::new(), Vec::new()));
        assert!(only_one.starts_with(&one) && (100..200).contains(&all.len()), "{}", all.len());
        let first: BTreeSet<Fault> = all[..on_all.len()].iter().map(|planned| planned.fault()).collect();
        assert_eq!(first, on_all.iter().copied().collect());
    }

    #[test]
    fn the_schedule_is_deterministic_and_uses_every_kind_before_repeating() {
        let next_fault = |seed| {
            let mut schedule = FaultSchedule::new(&on_one(), 0, seed);
            (0..3 * FaultKind::all().count()).map(|_| schedule.next_fault().unwrap()).collect::<Vec<_>>()
        };
        let faults = next_fault(7);
        assert_eq!(faults, next_fault(7));
        assert_ne!(faults, next_fault(8));
        for round in faults.chunks(FaultKind::all().count()) {
            assert_eq!(
                round.iter().map(|fault| fault.kind).collect::<BTreeSet<_>>().len(),
                FaultKind::all().count()
            );
        }
        assert_eq!(FaultSchedule::new(&[], 0, 1).next_fault(), None);
    }

    #[test]
    fn isolated_faults_do_not_depend_on_earlier_overlapping_faults() {
        let alone = |others: usize| {
            let mut schedule = FaultSchedule::new(&on_one(), 0, 7);
            let before: Vec<_> = (0..others).map(|_| schedule.next_fault().unwrap().number).collect();
            let dealt: Vec<_> =
                (0..FaultKind::all().count() - 1).map(|_| schedule.next_isolated().unwrap()).collect();
            assert!(
                dealt.iter().all(|planned| !before.contains(&planned.number)),
                "fault numbers are unique"
            );
            dealt.into_iter().map(|planned| PlannedFault { number: 0, ..planned }).collect::<Vec<_>>()
        };
        assert_eq!(alone(0), alone(5));
        let kinds: BTreeSet<_> = alone(0).iter().map(|planned| planned.kind).collect();
        assert!(
            kinds.len() == FaultKind::all().count() - 1 && !kinds.contains(&FaultKind::Block),
            "{kinds:?}"
        );
        assert_eq!(FaultSchedule::new(&[FaultKind::Block.on_one()], 0, 1).next_isolated(), None);
    }

    #[test]
    fn every_fault_kind_round_trips_through_its_name() {
        for kind in FaultKind::all() {
            assert_eq!(FaultKind::named(&kind.name()), Some(kind));
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
        }
    }
}
