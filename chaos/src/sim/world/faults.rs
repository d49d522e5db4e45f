use super::replica_host::ReplicaHost;
use super::stale_replicas::{self, StaleLogTailFault};
use super::{World, environment::Environment, leader_stability::LeaderStability, lnd_faults::LndFaultStep};
use super::{rolling_upgrade, sending_faults};
use crate::sim::disk::{DiskHealth, DiskLatency};
use crate::sim::host::{CrashKind, HostId};
use crate::sim::swarm::{FaultKind, FaultTarget};
use crate::sim::{coverage::Condition, random, time::SimTime};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The time after the end of a disk fault within which a replica may still stop because of it.
const NOTICED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ActiveFaults {
    pub(super) rng: StdRng,
    /// The actions that end faults, ordered by time.
    ends: BTreeMap<(SimTime, u64), FaultRecoveryAction>,
    count: u64,
    pub(super) counts: BTreeMap<FaultKind, u64>,
    pub(super) all_at_once: BTreeMap<String, u64>,
    /// The hosts whose replica may stop because of a disk fault, each with the time at which the fault ended, if it
    /// has.
    blamed: BTreeMap<HostId, (Condition, Option<SimTime>)>,
    /// The leaders in a minority partition for which no successor has been seen yet.
    cut_off: Vec<IsolatedLeader>,
    /// Whether to kill the leader or all replicas at the next decision.
    pub(super) kills_decider: Option<FaultTarget>,
}

/// A leader that is cut off from the majority.
#[derive(Debug)]
struct IsolatedLeader {
    at: usize,
    term: u64,
    /// The blocked network directions.
    links: Vec<(HostId, HostId)>,
}

#[derive(Clone, Debug)]
enum FaultRecoveryAction {
    Start(usize),
    Release(Vec<(HostId, HostId)>),
    Resume(usize),
    NetConditions(HostId, HostId),
    Disk(usize),
    CorrectClocks,
    Lnd(LndFaultStep),
}

impl ActiveFaults {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: random::stream(seed, "faults"),
            ends: BTreeMap::new(),
            count: 0,
            counts: BTreeMap::new(),
            all_at_once: BTreeMap::new(),
            blamed: BTreeMap::new(),
            cut_off: Vec::new(),
            kills_decider: None,
        }
    }

    /// If a disk fault explains why a replica stopped, returns the coverage condition for it. The fault must be active
    /// or have just ended, and `reason` must contain a disk error.
    pub(super) fn blame_disk(&self, now: SimTime, host: HostId, reason: &str) -> Option<Condition> {
        let (condition, until) = self.blamed.get(&host)?;
        let named =
            DiskHealth::ALL.into_iter().filter_map(DiskHealth::error).any(|error| reason.contains(error));
        (named && until.is_none_or(|until| now.since(until) <= NOTICED_WITHIN)).then_some(*condition)
    }

    /// Schedules a replica's restart after a random delay.
    pub(super) fn restart_later(&mut self, now: SimTime, at: usize) {
        self.ends_within(now, 200..=3_000, FaultRecoveryAction::Start(at));
    }

    pub(super) fn starts_in(&mut self, now: SimTime, after: Duration, at: usize) {
        self.ends_in(now, after, FaultRecoveryAction::Start(at));
    }

    pub(super) fn correct_clocks_later(&mut self, now: SimTime) {
        self.ends_within(now, 1_000..=20_000, FaultRecoveryAction::CorrectClocks);
    }

    /// Schedules the next step or the end of an LND fault.
    pub(super) fn lnd_ends_in(&mut self, now: SimTime, time: Duration, end: LndFaultStep) {
        self.ends_in(now, time, FaultRecoveryAction::Lnd(end));
    }

    /// Schedules the restoration of the default conditions for one network direction.
    pub(super) fn conditions_end_in(&mut self, now: SimTime, time: Duration, from: HostId, to: HostId) {
        self.ends_in(now, time, FaultRecoveryAction::NetConditions(from, to));
    }

    pub(super) fn lnd_ends_within(&mut self, now: SimTime, ms: RangeInclusive<u64>, end: LndFaultStep) {
        self.ends_within(now, ms, FaultRecoveryAction::Lnd(end));
    }

    /// Schedules an action after a random number of milliseconds.
    fn ends_within(&mut self, now: SimTime, ms: RangeInclusive<u64>, end: FaultRecoveryAction) {
        let time = self.time(ms);
        self.ends_in(now, time, end);
    }

    fn ends_in(&mut self, now: SimTime, time: Duration, end: FaultRecoveryAction) {
        self.count += 1;
        self.ends.insert((now + time, self.count), end);
    }

    fn due(&mut self, now: SimTime) -> Vec<FaultRecoveryAction> {
        let later = self.ends.split_off(&(now + Duration::from_millis(1), 0));
        std::mem::replace(&mut self.ends, later).into_values().collect()
    }

    pub(super) fn time(&mut self, range: RangeInclusive<u64>) -> Duration {
        random::time_in(&mut self.rng, &range)
    }

    /// Picks a random running replica.
    pub(super) fn pick_replica(&mut self, env: &Environment) -> Option<usize> {
        let up = env.hosts_where(ReplicaHost::is_running);
        if up.is_empty() { None } else { Some(up[self.rng.random_range(0..up.len())]) }
    }

    pub(super) fn hold(&mut self, env: &Environment, links: Vec<(HostId, HostId)>, what: &str) -> bool {
        env.log(format_args!("{what}: blocks traffic on {links:?}"));
        for (from, to) in &links {
            env.network.hold(*from, *to);
        }
        self.ends_within(env.now, 300..=15_000, FaultRecoveryAction::Release(links));
        true
    }

    fn partition(&mut self, env: &Environment) -> bool {
        let hosts = self.shuffled_hosts(env);
        let (some, others) = hosts.split_at(self.rng.random_range(1..hosts.len()));
        env.coverage.met(Condition::Partitioned);
        let across =
            some.iter().flat_map(|one| others.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        let across: Vec<_> = across.collect();
        if let Some(leader) = env.leader() {
            let is_of = |side: &[HostId]| side.contains(&env.hosts[leader].host_id());
            let side = if is_of(some) { some } else { others };
            // With equal halves, neither side can elect a new leader.
            if side.len() * 2 < hosts.len() {
                self.record_isolation(env, leader, across.clone());
            }
        }
        self.hold(env, across, "partition")
    }

    fn one_way(&mut self, env: &Environment) -> bool {
        let hosts = self.shuffled_hosts(env);
        env.coverage.met(Condition::OneWay);
        // Block traffic from one replica to either one other replica or all of them.
        let links = if self.rng.random_bool(0.5) {
            vec![(hosts[0], hosts[1])]
        } else {
            hosts.iter().skip(1).map(|to| (hosts[0], *to)).collect()
        };
        self.hold(env, links, "one-way partition")
    }

    fn cut_off_leader(&mut self, env: &Environment) -> bool {
        let Some(at) = env.leader() else { return false };
        let links = env.directions_around(at);
        self.record_isolation(env, at, links.clone());
        self.hold(env, links, "leader isolated")
    }

    /// Records that a leader is in the minority until these directions are unblocked.
    fn record_isolation(&mut self, env: &Environment, at: usize, links: Vec<(HostId, HostId)>) {
        if let Some(term) = env.hosts[at].replica().map(|seen| seen.status.borrow().term) {
            self.cut_off.push(IsolatedLeader { at, term, links });
        }
    }

    /// Records coverage when the majority has replaced an isolated leader.
    fn track_isolated_leaders(&mut self, env: &Environment) {
        let (hosts, coverage) = (&env.hosts, &env.coverage);
        self.cut_off.retain(|cut_off| {
            let elected =
                hosts.iter().enumerate().any(|(at, host)| at != cut_off.at && host.leads_after(cut_off.term));
            coverage.met_if(Condition::LeaderCutOff, elected && hosts[cut_off.at].is_up());
            !elected
        });
    }

    pub(super) fn pause(
        &mut self,
        env: &mut Environment,
        which: Option<usize>,
        condition: Condition,
    ) -> bool {
        self.pause_for(env, which, 50..=8_000, condition)
    }

    pub(super) fn pause_for(
        &mut self,
        env: &mut Environment,
        which: Option<usize>,
        ms: RangeInclusive<u64>,
        condition: Condition,
    ) -> bool {
        let Some(at) = which.or_else(|| self.pick_replica(env)).filter(|at| !env.hosts[*at].is_paused())
        else {
            return false;
        };
        let time = self.time(ms);
        env.log_replica(at, format_args!("pauses for {time:?}"));
        env.coverage.met_if(condition, time > env.swarm.timing().election_max);
        env.hosts[at].pause(true);
        self.ends_in(env.now, time, FaultRecoveryAction::Resume(at));
        true
    }

    pub(super) fn shuffled_hosts(&mut self, env: &Environment) -> Vec<HostId> {
        let mut hosts = env.host_ids();
        hosts.shuffle(&mut self.rng);
        hosts
    }

    /// Picks two different replica hosts in random order.
    fn random_pair(&mut self, env: &Environment) -> (HostId, HostId) {
        let hosts = self.shuffled_hosts(env);
        (hosts[0], hosts[1])
    }

    /// Breaks the connections between the leader and one follower only.
    fn lose_leader(&mut self, env: &Environment) -> bool {
        let Some(leader) = env.leader() else { return false };
        let followers: Vec<usize> = (0..env.hosts.len()).filter(|at| *at != leader).collect();
        let follower = followers[self.rng.random_range(0..followers.len())];
        break_between(env, env.hosts[leader].host_id(), env.hosts[follower].host_id())
    }

    pub(super) fn slow_link(&mut self, env: &Environment, (one, other): (HostId, HostId)) -> bool {
        let least = self.rng.random_range(20..=400);
        let mut slow = env.swarm.network.clone();
        slow.delay_ms = least..=least + self.rng.random_range(0..=400);
        env.log(format_args!("delays messages from {one:?} to {other:?} by {:?} ms", slow.delay_ms));
        env.network.set_conditions(one, other, Some(slow));
        env.coverage.met(Condition::SlowLink);
        self.ends_within(env.now, 500..=10_000, FaultRecoveryAction::NetConditions(one, other));
        true
    }

    fn jump_clock(&mut self, env: &mut Environment, stability: &mut LeaderStability) -> bool {
        if !has_log_time(env) {
            return false;
        }
        let Some(at) = self.pick_replica(env) else { return false };
        let far = *[2_000, 20_000, 60_000, 3_600_000].get(self.rng.random_range(0..4)).unwrap_or(&0);
        let offset = self.rng.random_range(-far..=far);
        env.log_replica(at, format_args!("wall clock off by {offset} ms"));
        env.hosts[at].set_wall_offset_ms(offset);
        // A leader with a wrong clock transfers leadership.
        stability.record_disturbance(env.now);
        env.coverage.met(Condition::ClockJumped);
        true
    }

    pub(super) fn slow_disk(&mut self, env: &Environment, which: Option<usize>) -> bool {
        let Some(at) = which.or_else(|| self.pick_replica(env)) else { return false };
        // Every fourth disk hangs for so long that a leader hands over.
        let drawn = self.rng.random_range(20..=1_500);
        let least = if drawn % 4 == 0 { drawn + 2_000 } else { drawn };
        if let Some(node) = env.lnds.get(at) {
            node.receipts().set_sync_delay(std::time::Duration::from_millis(least / 2));
        }
        let latency = DiskLatency { sync_ms: least..=least * 2, other_ms: 0..=least };
        env.log_replica(at, format_args!("slow disk: {least} ms"));
        env.hosts[at].disk().set_latency(latency);
        self.ends_within(env.now, 500..=8_000, FaultRecoveryAction::Disk(at));
        true
    }

    pub(super) fn break_disk(
        &mut self,
        env: &Environment,
        which: Option<usize>,
        health: DiskHealth,
        condition: Condition,
    ) -> bool {
        let Some(at) = which.or_else(|| self.pick_replica(env)) else { return false };
        env.log_replica(at, format_args!("disk: {health:?}"));
        self.blamed.insert(env.hosts[at].host_id(), (condition, None));
        env.hosts[at].disk().set_health(health);
        self.ends_within(env.now, 100..=5_000, FaultRecoveryAction::Disk(at));
        true
    }
}

impl World {
    pub(super) fn begin_and_end_faults(&mut self) {
        for end in self.faults.due(self.env.now) {
            self.end_fault(&end);
        }
        self.replacing.advance(&mut supervisor!(self));
        self.tail.advance(&mut supervisor!(self));
        self.faults.track_isolated_leaders(&self.env);
        self.stalling.advance(&self.env, &self.backends);
        for fault in self.schedule.due(self.env.now) {
            let began = match fault.target {
                FaultTarget::One => self.begin(fault.kind),
                FaultTarget::AllReplicas => self.begin_at_all_replicas(fault.kind),
                FaultTarget::AllProxies => self.begin_at_all_proxies(fault.kind),
                FaultTarget::AllFrontNodes => self.begin_at_all_front_nodes(fault.kind),
            };
            if began && fault.target == FaultTarget::One {
                *self.faults.counts.entry(fault.kind).or_default() += 1;
            } else if began {
                self.env.log(format_args!("{fault}"));
                *self.faults.all_at_once.entry(fault.to_string()).or_default() += 1;
            }
        }
    }

    /// Ends all faults immediately and schedules no new ones.
    pub(super) fn undo_all(&mut self) {
        self.schedule.stop();
        self.points.disarm();
        sending_faults::arm_sender_trap(&self.env, false);
        self.replacing.calm();
        self.tail = StaleLogTailFault::default();
        rolling_upgrade::upgrade_all(&mut supervisor!(self));
        self.shutdown.abort(&mut supervisor!(self));
        for end in std::mem::take(&mut self.faults.ends).into_values() {
            self.end_fault(&end);
        }
        self.env.network.calm();
        let hosts = self.env.host_ids();
        for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to))) {
            self.env.network.release(from, to);
            self.env.network.set_conditions(from, to, None);
        }
        self.lnd_faults().restore_lnds();
        for at in 0..self.env.hosts.len() {
            self.end_fault(&FaultRecoveryAction::Disk(at));
            self.end_fault(&FaultRecoveryAction::Resume(at));
            self.end_fault(&FaultRecoveryAction::Start(at));
        }
    }

    /// Starts a fault at one target. Returns false if its preconditions are not met.
    fn begin(&mut self, kind: FaultKind) -> bool {
        match kind {
            FaultKind::Kill => supervisor!(self).crash(None, CrashKind::Killed, Condition::Killed),
            FaultKind::KillLeader => supervisor!(self).kill_leader(),
            FaultKind::PowerCut => supervisor!(self).crash(None, CrashKind::PowerCut, Condition::PowerCut),
            FaultKind::PowerCutAll => supervisor!(self).crash_all(CrashKind::PowerCut, Condition::PowerCut),
            FaultKind::Partition => self.faults.partition(&self.env),
            FaultKind::OneWay => self.faults.one_way(&self.env),
            FaultKind::CutOffLeader => self.faults.cut_off_leader(&self.env),
            FaultKind::Pause => self.faults.pause(&mut self.env, None, Condition::Paused),
            FaultKind::PauseLeader => {
                let leader = self.env.leader();
                leader.is_some() && self.faults.pause(&mut self.env, leader, Condition::LeaderPaused)
            }
            FaultKind::Break => {
                let (one, other) = self.faults.random_pair(&self.env);
                break_between(&self.env, one, other)
            }
            FaultKind::LosesLeader => self.faults.lose_leader(&self.env),
            FaultKind::SlowLink => {
                let link = self.faults.random_pair(&self.env);
                self.faults.slow_link(&self.env, link)
            }
            FaultKind::ClockJump => self.faults.jump_clock(&mut self.env, &mut self.stability),
            FaultKind::SlowDisk => self.faults.slow_disk(&self.env, None),
            FaultKind::FullDisk => {
                self.faults.break_disk(&self.env, None, DiskHealth::Full, Condition::DiskFull)
            }
            FaultKind::Wipe | FaultKind::LosesNamed => self.replacing.wipe_one(&mut supervisor!(self)),
            // This fault is set up at the start of the run.
            FaultKind::FoundedShort => false,
            FaultKind::Upgrade => rolling_upgrade::upgrade_one(&mut supervisor!(self)),
            FaultKind::Leaves => self.shutdown.begin(&self.env, &self.replacing, FaultTarget::One),
            FaultKind::StaleTail => self.tail.begin(&self.env, &mut self.faults),
            FaultKind::FirewallRules => self.firewall.change_rules(&self.env, &mut self.faults),
            FaultKind::StopSender => sending_faults::arm_sender_trap(&self.env, true),
            FaultKind::Shrink => self.replacing.shrink(&self.env, &mut self.faults),
            FaultKind::LaggingOwner => self.let_owner_lag(None),
            FaultKind::CrashAtPoint => self.points.arm(self.env.now, &mut self.faults.rng),
            FaultKind::CrashInInstall => self.points.fall_behind_and_crash(&mut supervisor!(self)),
            FaultKind::FailingDisk => {
                self.faults.break_disk(&self.env, None, DiskHealth::Fails, Condition::DiskFailed)
            }
            kind => self.lnd_faults().begin(kind, None),
        }
    }

    pub(super) fn let_owner_lag(&mut self, which: Option<usize>) -> bool {
        let lnd = which.unwrap_or_else(|| self.faults.rng.random_range(0..self.env.lnds.len()));
        stale_replicas::let_owner_lag(&self.env, &mut self.faults, &self.owners, lnd)
    }

    fn end_fault(&mut self, end: &FaultRecoveryAction) {
        match end {
            FaultRecoveryAction::Start(at) => {
                if !self.env.hosts[*at].is_up() {
                    supervisor!(self).start(*at);
                }
            }
            FaultRecoveryAction::Release(links) => {
                self.env.log(format_args!("unblocks {} network directions", links.len()));
                for (from, to) in links {
                    self.env.network.release(*from, *to);
                }
                self.faults.cut_off.retain(|cut_off| cut_off.links != *links);
            }
            FaultRecoveryAction::Resume(at) => {
                if self.env.hosts[*at].is_paused() {
                    self.env.log_replica(*at, format_args!("resumes"));
                    self.env.hosts[*at].pause(false);
                }
            }
            FaultRecoveryAction::NetConditions(from, to) => self.env.network.set_conditions(*from, *to, None),
            FaultRecoveryAction::CorrectClocks => {
                self.env.log(format_args!("all wall clocks are right"));
                self.env.hosts.iter_mut().for_each(|host| host.set_wall_offset_ms(0));
                self.stability.record_disturbance(self.env.now);
            }
            FaultRecoveryAction::Lnd(end) => self.lnd_faults().take_step(end),
            FaultRecoveryAction::Disk(at) => {
                let disk = self.env.hosts[*at].disk().clone();
                disk.set_health(DiskHealth::Works);
                if let Some(node) = self.env.lnds.get(*at) {
                    node.receipts().set_sync_delay(std::time::Duration::ZERO);
                }
                disk.set_latency(self.env.swarm.disk.clone());
                if let Some((_, until)) = self.faults.blamed.get_mut(&self.env.hosts[*at].host_id()) {
                    until.get_or_insert(self.env.now);
                }
            }
        }
    }
}

/// A cluster takes its time from a majority of the clocks until it has a front node, so clocks jump only afterwards.
pub(super) fn has_log_time(env: &Environment) -> bool {
    env.ahead().is_some_and(|seen| seen.read(|state| state.cluster.all_front_nodes().next().is_some()))
}

pub(super) fn break_between(env: &Environment, one: HostId, other: HostId) -> bool {
    let broken = env.network.break_connections(one, other);
    env.log(format_args!("resets {broken} connections between {one:?} and {other:?}"));
    env.coverage.met_if(Condition::ConnectionsBroken, broken > 0);
    broken > 0
}
