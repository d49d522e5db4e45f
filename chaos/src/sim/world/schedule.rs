use crate::sim::random;
use crate::sim::swarm::{Fault, FaultTarget, RunConfig};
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
    fault: Fault,
    mean: Duration,
    at: SimTime,
}

impl FaultSchedule {
    pub(super) fn new(swarm: &RunConfig) -> Self {
        let mut rng = random::stream(swarm.seed, "schedule");
        let on_one = swarm.faults.iter().map(|&(kind, ms)| (Fault { kind, target: FaultTarget::One }, ms));
        let next = on_one.chain(swarm.all_at_once.iter().copied()).map(|(fault, mean_ms)| {
            let mean = Duration::from_millis(mean_ms);
            let first = SimTime::ZERO + QUIET_AT_FIRST + random::interval(&mut rng, mean);
            ScheduledFault { fault, mean, at: first }
        });
        let next = next.collect();
        Self { rng, next }
    }

    /// Returns the faults that are due, and schedules their next occurrences.
    pub(super) fn due(&mut self, now: SimTime) -> Vec<Fault> {
        let mut due = Vec::new();
        for next in self.next.iter_mut().filter(|next| next.at <= now) {
            due.push(next.fault);
            next.at = now + random::interval(&mut self.rng, next.mean);
        }
        due
    }

    pub(super) fn stop(&mut self) {
        self.next.clear();
    }
}
