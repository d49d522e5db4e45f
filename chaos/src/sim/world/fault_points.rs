//! Crashes at fault points: named places in the replica's code ([`mux_raft::fault`], [`muxd_replica::fault`]).

use super::{replica_host::ReplicaHost, supervisor::Supervisor};
use crate::sim::coverage::{Condition, CoverageLevel};
use crate::sim::{disk::UnsyncedWrites, host::CrashKind, time::SimTime};
use mux_raft::fault;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::time::Duration;

/// The fault points that only an archive on a real disk reaches.
const OF_A_DISK: [&str; 3] = ["archive.write", "archive.written", "archive.delete"];
/// The fault points that every busy replica reaches regularly. The others are reached only during rarer operations,
/// such as snapshots.
const COMMON: [&str; 12] = [
    "answer.given",
    "answer.worded",
    "apply.answered",
    "apply.applied",
    "apply.begin",
    "log.synced",
    "log.told",
    "log.write",
    "log.written",
    "offer.screened",
    "proposal.ended",
    "vote.saved",
];
/// The fault points in the installation of a snapshot.
const INSTALLING: [&str; 6] =
    ["fetch.appended", "fetch.complete", "install.part", "install.received", "install.kept", "install.done"];
/// The fault points that are reached for every entry.
const AT_EVERY_ENTRY: [&str; 7] =
    ["apply.begin", "apply.applied", "apply.answered", "log.write", "log.written", "log.synced", "log.told"];
/// An armed point is disarmed if it is not reached within `ARMED_TIMEOUT`. Another point may replace it after `NOT_BEFORE`.
const ARMED_TIMEOUT: Duration = Duration::from_secs(20);
const NOT_BEFORE: Duration = Duration::from_secs(2);

/// The currently armed fault point and the crash counts.
#[derive(Debug, Default)]
pub(super) struct FaultPoints {
    armed: Option<ArmedPoint>,
    /// The number of replica crashes at each point.
    pub(super) counts: BTreeMap<String, u64>,
}

#[derive(Clone, Debug)]
struct ArmedPoint {
    name: &'static str,
    how: CrashKind,
    /// The hosts that have yet to crash, or `None` for the first host that reaches the point.
    at: Option<Vec<usize>>,
    /// The number of hits to skip before crashing.
    passes: u32,
    since: SimTime,
}

/// A crash at a fault point. Its effects on the disk have already been applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultPointCrash {
    pub(super) name: &'static str,
    pub(super) how: CrashKind,
    pub(super) remains: UnsyncedWrites,
}

/// Returns every fault point that a simulated replica can reach.
fn reachable() -> impl Iterator<Item = &'static str> {
    let all = fault::POINTS.iter().chain(&muxd_replica::fault::POINTS).map(|(name, _)| *name);
    all.filter(|name| !OF_A_DISK.contains(name))
}

/// Returns the fault points that must be reached at this requirement level.
pub(crate) fn needed(need: CoverageLevel) -> impl Iterator<Item = &'static str> {
    reachable().filter(move |name| match need {
        CoverageLevel::Required => COMMON.contains(name),
        CoverageLevel::InMany => !COMMON.contains(name),
        CoverageLevel::Disaster | CoverageLevel::AllAtOnce => false,
    })
}

impl FaultPoints {
    /// Arms a random fault point, which crashes the next replica that reaches it.
    pub(super) fn arm(&mut self, now: SimTime, rng: &mut StdRng) -> bool {
        let names: Vec<&str> = reachable().collect();
        self.arm_one(now, rng, &names, None)
    }

    /// Arms a fault point that crashes each of these hosts, like a bug that all replicas have.
    pub(super) fn arm_everywhere(&mut self, now: SimTime, rng: &mut StdRng, hosts: Vec<usize>) -> bool {
        self.arm_one(now, rng, &AT_EVERY_ENTRY, Some(hosts))
    }

    /// Arms a fault point that crashes this host if it installs a snapshot.
    pub(super) fn arm_install(&mut self, now: SimTime, rng: &mut StdRng, at: usize) -> bool {
        self.arm_one(now, rng, &INSTALLING, Some(vec![at]))
    }

    fn arm_one(
        &mut self,
        now: SimTime,
        rng: &mut StdRng,
        names: &[&'static str],
        at: Option<Vec<usize>>,
    ) -> bool {
        // Allow replacing an armed point after a while, because it may never be reached.
        let waits = |armed: &ArmedPoint| armed.at.is_some() || now.since(armed.since) < NOT_BEFORE;
        if self.armed.as_ref().is_some_and(waits) {
            return false;
        }
        let how = if rng.random_bool(0.5) { CrashKind::PowerCut } else { CrashKind::Killed };
        let name = names[rng.random_range(0..names.len())];
        let passes = if AT_EVERY_ENTRY.contains(&name) { rng.random_range(0..30) } else { 0 };
        self.armed = Some(ArmedPoint { name, how, at, passes, since: now });
        true
    }

    pub(super) fn disarm(&mut self) {
        self.armed = None;
    }

    /// Runs a host from `now` to `until`, and crashes it if it reaches the armed point.
    pub(super) fn step(&mut self, at: usize, host: &mut ReplicaHost, now: SimTime, until: SimTime) {
        self.armed = self.armed.take().filter(|armed| now.since(armed.since) < ARMED_TIMEOUT);
        let armed =
            self.armed.as_mut().filter(|armed| armed.at.as_ref().is_none_or(|hosts| hosts.contains(&at)));
        let (Some(armed), true) = (armed, host.is_up()) else { return host.step(now, until) };
        let died: Rc<RefCell<Option<FaultPointCrash>>> = Rc::default();
        let passes = Rc::new(Cell::new(armed.passes));
        let (disk, port) = (host.disk().clone(), host.port());
        let hook = {
            let (died, passes, armed) = (Rc::clone(&died), Rc::clone(&passes), armed.clone());
            move |name: &'static str| {
                // After the crash, any task that still runs is stopped at its next fault point.
                if died.borrow().is_some() {
                    resume_unwind(Box::new("dead"));
                }
                if name != armed.name {
                    return;
                }
                if passes.get() > 0 {
                    return passes.set(passes.get() - 1);
                }
                let remains = disk.process_ended(armed.how);
                port.iter().for_each(crate::sim::net::NetEndpoint::cut);
                *died.borrow_mut() = Some(FaultPointCrash { name, how: armed.how, remains });
                // `resume_unwind` skips the panic hook, so this is not reported as a panic.
                resume_unwind(Box::new("dead"));
            }
        };
        fault::on_this_thread(Some(Rc::new(hook)));
        host.step(now, until);
        fault::on_this_thread(None);
        armed.passes = passes.get();
        if let Some(died) = died.take() {
            host.died(died);
            armed.at.iter_mut().for_each(|hosts| hosts.retain(|other| *other != at));
            self.armed.take_if(|armed| armed.at.as_ref().is_none_or(Vec::is_empty));
        }
    }

    /// Cleans up the processes that crashed at a fault point in this tick.
    pub(super) fn end_crashed_processes(&mut self, supervisor: &mut Supervisor<'_>) {
        for at in 0..supervisor.env.hosts.len() {
            let Some(FaultPointCrash { name, how, remains }) = supervisor.env.hosts[at].take_died() else {
                continue;
            };
            supervisor.record_crash(at, &format!("crashes at {name}"), remains);
            supervisor.env.coverage.met(Condition::CrashedAtPoint);
            supervisor.env.coverage.met_if(Condition::DiedInInstall, INSTALLING.contains(&name));
            *self.counts.entry(name.to_owned()).or_default() += 1;
            supervisor.end_process(at, how);
            supervisor.faults.restart_later(supervisor.env.now, at);
        }
    }

    /// Keeps a follower down until it needs a snapshot, and crashes it again during the installation.
    pub(super) fn fall_behind_and_crash(&mut self, supervisor: &mut Supervisor<'_>) -> bool {
        let Some(at) =
            supervisor.faults.pick_replica(supervisor.env).filter(|at| !supervisor.env.hosts[*at].leads())
        else {
            return false;
        };
        if !self.arm_install(supervisor.env.now, &mut supervisor.faults.rng, at) {
            return false;
        }
        supervisor.env.coverage.met(Condition::Killed);
        supervisor.end_process(at, CrashKind::Killed);
        let down = supervisor.faults.time(3_000..=12_000);
        supervisor.faults.starts_in(supervisor.env.now, down, at);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{swarm::RunConfig, world::World};
    use mux_raft::consensus::Consensus as _;
    use mux_raft::replica::Replica;
    use std::sync::Arc;
    use tempfile::TempDir;

    /// Long enough to elect a leader and to pass the fault point as often as needed before the crash.
    const SOON: Duration = Duration::from_secs(30);

    #[test]
    fn entries_applied_in_the_tick_of_a_crash_are_checked() {
        let dir = TempDir::new().unwrap();
        let swarm = RunConfig { faults: Vec::new(), ..RunConfig::draw_with(1, |_| Vec::new()) };
        let mut world = World::new(swarm, dir.path(), 0);
        (0..world.env.hosts.len()).for_each(|at| supervisor!(world).start(at));
        (0..world.env.lnds.len()).for_each(|at| world.env.start_lnd(at));
        let deadline = world.env.now + SOON;
        let mut dying: Option<(usize, Arc<Replica>)> = None;
        while world.points.counts.is_empty() {
            assert!(
                world.env.now < deadline && world.env.is_fine(),
                "no replica crashed: {:?}",
                world.checker
            );
            if dying.is_none()
                && let Some(leader) = world.env.leader()
                && let Some(seen) = world.env.hosts[leader].replica()
            {
                dying = Some((leader, Arc::clone(&seen.replica)));
                // The leader applies an entry one round trip before the followers.
                world.points.arm_one(
                    world.env.now,
                    &mut world.faults.rng,
                    &["apply.answered"],
                    Some(vec![leader]),
                );
            }
            world.tick();
        }
        let (at, replica) = dying.unwrap();
        assert!(!world.env.hosts[at].is_up(), "the crashed process should have been removed");
        let applied = replica.state().read(|state| state.applied().index);
        assert_eq!(
            world.checker.entries(),
            applied,
            "the checker missed the last entries that the crashed replica applied"
        );
    }
}
