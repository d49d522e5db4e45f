use crate::sim::random;
use crate::sim::swarm::{FaultKind, RunConfig};
use crate::sim::time::SimTime;
use rand::rngs::StdRng;
use std::time::Duration;

/// The fault-free period at the start of a run, which lets the cluster elect its first leader.
const QUIET_AT_FIRST: Duration = Duration::from_millis(1_500);

/// The next start time of each enabled fault.
#[derive(Debug)]
pub(super) struct FaultSchedule {
    rng: StdRng,
    next: Vec<ScheduledFault>,
}

#[derive(Debug)]
struct ScheduledFault {
    kind: FaultKind,
    mean: Duration,
    at: SimTime,
}

impl FaultSchedule {
    pub(super) fn new(swarm: &RunConfig) -> Self {
        let mut rng = random::stream(swarm.seed, "schedule");
        let next = swarm.faults.iter().map(|(kind, mean_ms)| {
            let mean = Duration::from_millis(*mean_ms);
            let first = SimTime::ZERO + QUIET_AT_FIRST + random::interval(&mut rng, mean);
            ScheduledFault { kind: *kind, mean, at: first }
        });
        let next = next.collect();
        Self { rng, next }
    }

    /// Returns the faults that are due, and schedules their next occurrences.
    pub(super) fn due(&mut self, now: SimTime) -> Vec<FaultKind> {
        let mut due = Vec::new();
        for next in self.next.iter_mut().filter(|next| next.at <= now) {
            due.push(next.kind);
            next.at = now + random::interval(&mut self.rng, next.mean);
        }
        due
    }

    pub(super) fn stop(&mut self) {
        self.next.clear();
    }
}
