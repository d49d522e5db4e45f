//! Applies a fault to all replicas, all proxies or all front nodes at once. Each process recovers at its own time.

use super::faults::{self, ActiveFaults};
use super::lnd_faults::LndFaultStep;
use super::{World, environment::Environment, replica_host::ReplicaHost, rolling_upgrade};
use crate::sim::coverage::Condition;
use crate::sim::disk::DiskHealth;
use crate::sim::host::{CrashKind, HostId};
use crate::sim::lnd::LndHost;
use crate::sim::swarm::{FaultKind, FaultTarget};
use rand::seq::IndexedRandom as _;

const HOUR_MS: i64 = 3_600_000;

/// The errors of a time server that all replicas follow, in milliseconds.
const CLOCK_ERRORS_MS: [i64; 6] = [-8 * HOUR_MS, -60_000, 20_000, 600_000, 8 * HOUR_MS, 365 * 24 * HOUR_MS];

impl World {
    /// Starts a fault at all running replicas. Returns false if its preconditions are not met.
    pub(super) fn begin_at_all_replicas(&mut self, kind: FaultKind) -> bool {
        let running = self.env.hosts_where(ReplicaHost::is_running);
        if running.is_empty() {
            return false;
        }
        let (env, faults) = (&mut self.env, &mut self.faults);
        match kind {
            FaultKind::Kill => supervisor!(self).crash_all(CrashKind::Killed, Condition::Killed),
            FaultKind::PowerCut => supervisor!(self).crash_all(CrashKind::PowerCut, Condition::PowerCut),
            FaultKind::Pause => each(running, |at| faults.pause(env, Some(at), Condition::Paused)),
            FaultKind::SlowDisk => each(running, |at| faults.slow_disk(env, Some(at))),
            FaultKind::FullDisk => {
                each(running, |at| faults.break_disk(env, Some(at), DiskHealth::Full, Condition::DiskFull))
            }
            FaultKind::FailingDisk => {
                each(running, |at| faults.break_disk(env, Some(at), DiskHealth::Fails, Condition::DiskFailed))
            }
            FaultKind::Partition => {
                let links = both_ways(faults.pairs(env));
                faults.hold(env, links, "every replica isolated")
            }
            FaultKind::OneWay => {
                let links = faults.pairs(env);
                faults.hold(env, links, "one-way partition")
            }
            FaultKind::Break => {
                each(faults.pairs(env), |(one, other)| faults::break_between(env, one, other))
            }
            FaultKind::SlowLink => each(both_ways(faults.pairs(env)), |link| faults.slow_link(env, link)),
            FaultKind::ClockJump => {
                self.stability.record_disturbance(env.now);
                faults.jump_all_clocks(env)
            }
            FaultKind::KillDecider => {
                faults.kills_decider = Some(FaultTarget::AllReplicas);
                true
            }
            FaultKind::CrashAtPoint => self.points.arm_everywhere(env.now, &mut faults.rng, running),
            FaultKind::Upgrade => rolling_upgrade::upgrade_at_once(&mut supervisor!(self)),
            FaultKind::Leaves => self.shutdown.begin(env, &self.replacing, FaultTarget::AllReplicas),
            _ => unreachable!("{kind:?} cannot hit all replicas"),
        }
    }

    /// Starts a fault at all running proxies. Returns false if there is none.
    pub(super) fn begin_at_all_proxies(&mut self, kind: FaultKind) -> bool {
        let (env, faults) = (&mut self.env, &mut self.faults);
        let running: Vec<usize> =
            (0..env.lnds.len()).filter(|at| env.lnds[*at].has_running_proxy()).collect();
        let holds = running.len() == env.lnds.len() && env.nodes().any(|node| node.state().held_htlcs > 0);
        each(running, |at| {
            env.log_lnd(at, format_args!("proxy: {kind:?}"));
            let (lnd, now) = (&mut env.lnds[at], env.now);
            match kind {
                FaultKind::Kill => {
                    env.coverage.met_if(Condition::AllProxiesDied, holds);
                    lnd.kill_proxy();
                    faults.lnd_ends_within(now, 50..=5_000, LndFaultStep::Start(at));
                }
                FaultKind::Pause => {
                    env.coverage.met_if(Condition::AllProxiesPaused, holds);
                    lnd.pause_proxy();
                    faults.lnd_ends_within(now, 100..=12_000, LndFaultStep::Resume(at));
                }
                FaultKind::FullDisk => {
                    env.coverage.met_if(Condition::AllJournalsFull, holds);
                    lnd.receipts().set_failing(true);
                    faults.lnd_ends_within(now, 500..=10_000, LndFaultStep::FreeJournalDisk(at));
                }
                _ => unreachable!("{kind:?} cannot hit all proxies"),
            }
            true
        })
    }

    /// Starts a fault at all running front nodes. Returns false if its preconditions are met at none.
    pub(super) fn begin_at_all_front_nodes(&mut self, kind: FaultKind) -> bool {
        let nodes = 0..self.env.lnds.len();
        match kind {
            FaultKind::LaggingOwner => each(nodes, |at| self.let_owner_lag(Some(at))),
            FaultKind::LndCutOff => {
                let replicas = self.env.host_ids();
                let nodes = self.env.lnds.iter().map(LndHost::host_id);
                let pairs = nodes.flat_map(|node| replicas.iter().map(move |replica| (node, *replica)));
                let pairs: Vec<_> = pairs.collect();
                self.lnd_faults().cut_off_pairs(&pairs)
            }
            _ => each(nodes, |at| self.lnd_faults().begin(kind, Some(at))),
        }
    }
}

impl ActiveFaults {
    /// Returns each pair of replica hosts once, in a random order and direction.
    fn pairs(&mut self, env: &Environment) -> Vec<(HostId, HostId)> {
        let hosts = self.shuffled_hosts(env);
        let later = |(at, one): (usize, &HostId)| {
            hosts[at + 1..].iter().map(|other| (*one, *other)).collect::<Vec<_>>()
        };
        hosts.iter().enumerate().flat_map(later).collect()
    }

    /// Gives all wall clocks the same error for a while.
    fn jump_all_clocks(&mut self, env: &mut Environment) -> bool {
        let Some(&offset) = CLOCK_ERRORS_MS.choose(&mut self.rng).filter(|_| faults::has_log_time(env))
        else {
            return false;
        };
        env.log(format_args!("all wall clocks are off by {offset} ms"));
        env.hosts.iter_mut().for_each(|host| host.set_wall_offset_ms(offset));
        env.coverage.met_if(Condition::AllClocksAhead, offset >= HOUR_MS && env.leader().is_some());
        self.correct_clocks_later(env.now);
        true
    }
}

/// Records the coverage conditions in which one cause has stopped all replicas.
pub(super) fn record_coverage(env: &Environment) {
    if env.swarm.all_at_once.is_empty() {
        return;
    }
    let holds = env.nodes().any(|node| node.state().held_htlcs > 0);
    let all = |is_hit: &dyn Fn(&ReplicaHost) -> bool| holds && env.hosts.iter().all(is_hit);
    let is_isolated = |host: &ReplicaHost| {
        env.host_ids()
            .iter()
            .all(|other| *other == host.host_id() || !env.network.passes(host.host_id(), *other))
    };
    env.coverage.met_if(Condition::AllDownHolding, all(&|host| !host.is_up()));
    env.coverage.met_if(Condition::AllPausedHolding, all(&ReplicaHost::is_paused));
    env.coverage.met_if(Condition::AllIsolatedHolding, all(&is_isolated));
    env.coverage.met_if(Condition::AllDisksBadHolding, all(&|host| !host.disk().is_well(&env.swarm.disk)));
}

/// Begins a fault at every target, and returns whether it began at any.
fn each<T>(targets: impl IntoIterator<Item = T>, mut begin: impl FnMut(T) -> bool) -> bool {
    targets.into_iter().fold(false, |began, target| begin(target) | began)
}

fn both_ways(pairs: Vec<(HostId, HostId)>) -> Vec<(HostId, HostId)> {
    pairs.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]).collect()
}
