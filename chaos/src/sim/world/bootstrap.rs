//! Bootstraps the cluster with a bootstrap marker while one initial member is down. That member must later join the
//! existing cluster instead of bootstrapping a second one, which the checks on applied entries would detect.

use super::{environment::Environment, supervisor::Supervisor};
use crate::sim::{coverage::Condition, random, swarm::FaultKind, time::SimTime};
use rand::RngExt as _;

/// How long after the other initial members the late one starts, in milliseconds. The range covers both sides of the
/// three seconds for which the others wait for it.
const AWAY_MS: std::ops::RangeInclusive<u64> = 200..=15_000;

/// The initial member that starts late, if any.
#[derive(Debug, Default)]
pub(super) struct LateInitialMember(Option<usize>);

impl LateInitialMember {
    /// Records coverage if the starting replica is the late member and the others have already elected a leader.
    pub(super) fn record_start(&mut self, env: &Environment, at: usize) {
        if self.0 == Some(at) {
            self.0 = None;
            env.coverage.met_if(Condition::FoundedShort, env.leader().is_some());
        }
    }
}

/// Starts the initial members. In runs with a bootstrap marker, one of them starts late.
pub(super) fn start_initial_members(supervisor: &mut Supervisor<'_>) {
    if supervisor.env.swarm.has(FaultKind::FoundedShort) {
        let mut rng = random::stream(supervisor.env.swarm.seed, "founding");
        let at = rng.random_range(0..supervisor.env.hosts.len());
        *supervisor.latecomer = LateInitialMember(Some(at));
        supervisor.faults.starts_in(SimTime::ZERO, random::time_in(&mut rng, &AWAY_MS), at);
    }
    for at in
        (0..supervisor.env.hosts.len()).filter(|at| supervisor.latecomer.0 != Some(*at)).collect::<Vec<_>>()
    {
        supervisor.start(at);
    }
}
