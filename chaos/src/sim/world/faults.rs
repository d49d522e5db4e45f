use super::World;
use super::lnd_faults::LndFaultStep;
use super::replica_host::RunningReplica;
use super::stale_replicas::StaleTail;
use crate::sim::coverage::Condition;
use crate::sim::disk::{DiskHealth, DiskLatency};
use crate::sim::host::{CrashKind, HostId};
use crate::sim::random;
use crate::sim::swarm::FaultKind;
use crate::sim::time::SimTime;
use rand::Rng as _;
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
    /// The hosts whose replica may stop because of a disk fault, each with the time at which the fault ended, if it
    /// has.
    blamed: BTreeMap<HostId, (Condition, Option<SimTime>)>,
    /// The leaders in a minority partition for which no successor has been seen yet.
    cut_off: Vec<IsolatedLeader>,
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
    Lnd(LndFaultStep),
}

impl ActiveFaults {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: random::stream(seed, "faults"),
            ends: BTreeMap::new(),
            count: 0,
            counts: BTreeMap::new(),
            blamed: BTreeMap::new(),
            cut_off: Vec::new(),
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
    pub(super) fn starts_again(&mut self, now: SimTime, at: usize) {
        let after = self.time(200..=3_000);
        self.ends_in(now, after, FaultRecoveryAction::Start(at));
    }

    pub(super) fn starts_in(&mut self, now: SimTime, after: Duration, at: usize) {
        self.ends_in(now, after, FaultRecoveryAction::Start(at));
    }

    /// Schedules the next step or the end of an LND fault.
    pub(super) fn lnd_ends_in(&mut self, now: SimTime, time: Duration, end: LndFaultStep) {
        self.ends_in(now, time, FaultRecoveryAction::Lnd(end));
    }

    /// Schedules the restoration of the default conditions for one network direction.
    pub(super) fn conditions_end_in(&mut self, now: SimTime, time: Duration, (from, to): (HostId, HostId)) {
        self.ends_in(now, time, FaultRecoveryAction::NetConditions(from, to));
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
}

impl World {
    pub(super) fn begin_and_end_faults(&mut self) {
        for end in self.faults.due(self.now) {
            self.end_fault(&end);
        }
        self.advance_replacement();
        self.advance_stale_tail();
        self.look_at_cut_off_leaders();
        self.advance_stalling();
        for kind in self.schedule.due(self.now) {
            if self.begin(kind) {
                *self.faults.counts.entry(kind).or_default() += 1;
            }
        }
    }

    /// Ends all faults immediately and schedules no new ones.
    pub(super) fn undo_all(&mut self) {
        self.schedule.stop();
        self.points.disarm();
        self.arm_sender_trap(false);
        self.replacing.calm();
        self.tail = StaleTail::default();
        self.upgrade_all();
        self.abort_shutdown();
        for end in std::mem::take(&mut self.faults.ends).into_values() {
            self.end_fault(&end);
        }
        self.network.calm();
        let hosts = self.host_ids();
        for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to))) {
            self.network.release(from, to);
            self.network.set_conditions(from, to, None);
        }
        self.restore_lnds();
        for at in 0..self.hosts.len() {
            self.end_fault(&FaultRecoveryAction::Disk(at));
            self.end_fault(&FaultRecoveryAction::Resume(at));
            self.end_fault(&FaultRecoveryAction::Start(at));
        }
    }

    /// Starts a fault. Returns false if its preconditions are not met.
    fn begin(&mut self, kind: FaultKind) -> bool {
        match kind {
            FaultKind::Kill => self.end_one(None, CrashKind::Killed, Condition::Killed),
            FaultKind::KillLeader => self.kill_leader(),
            FaultKind::PowerCut => self.end_one(None, CrashKind::PowerCut, Condition::PowerCut),
            FaultKind::PowerCutAll => {
                let up: Vec<usize> = (0..self.hosts.len()).filter(|at| self.hosts[*at].is_up()).collect();
                up.iter().for_each(|at| {
                    self.end_one(Some(*at), CrashKind::PowerCut, Condition::PowerCut);
                });
                !up.is_empty()
            }
            FaultKind::Partition => self.partition(),
            FaultKind::OneWay => self.one_way(),
            FaultKind::CutOffLeader => self.cut_off_leader(),
            FaultKind::Pause => self.pause(None, Condition::Paused),
            FaultKind::PauseLeader => {
                let leader = self.leader();
                leader.is_some() && self.pause(leader, Condition::LeaderPaused)
            }
            FaultKind::Break => {
                let (one, other) = self.two();
                self.break_between(one, other)
            }
            FaultKind::LosesLeader => self.lose_leader(),
            FaultKind::SlowLink => self.slow_link(),
            FaultKind::ClockJump => self.jump_clock(),
            FaultKind::SlowDisk => self.slow_disk(),
            FaultKind::FullDisk => self.spoil_disk(DiskHealth::Full, Condition::DiskFull),
            FaultKind::Wipe | FaultKind::LosesNamed => self.wipe_one(),
            // This fault is set up at the start of the run.
            FaultKind::FoundedShort => false,
            FaultKind::Upgrade => self.upgrade_one(),
            FaultKind::Leaves => self.begin_shutdown(),
            FaultKind::StaleTail => self.begin_stale_tail(),
            FaultKind::FirewallRules => self.change_firewall_rules(),
            FaultKind::StopSender => self.arm_sender_trap(true),
            FaultKind::Shrink => self.shrink(),
            FaultKind::LaggingOwner => self.let_owner_lag(),
            FaultKind::CrashAtPoint => self.points.arm(self.now, &mut self.faults.rng),
            FaultKind::CrashInInstall => self.fall_behind_and_crash(),
            FaultKind::FailingDisk => self.spoil_disk(DiskHealth::Fails, Condition::DiskFailed),
            kind => self.begin_lnd_fault(kind),
        }
    }

    fn end_fault(&mut self, end: &FaultRecoveryAction) {
        match end {
            FaultRecoveryAction::Start(at) => {
                if !self.hosts[*at].is_up() {
                    self.start(*at);
                }
            }
            FaultRecoveryAction::Release(links) => {
                self.log(format_args!("unblocks {} network directions", links.len()));
                for (from, to) in links {
                    self.network.release(*from, *to);
                }
                self.faults.cut_off.retain(|cut_off| cut_off.links != *links);
            }
            FaultRecoveryAction::Resume(at) => {
                if self.hosts[*at].is_paused() {
                    self.log_replica(*at, format_args!("resumes"));
                    self.hosts[*at].pause(false);
                }
            }
            FaultRecoveryAction::NetConditions(from, to) => self.network.set_conditions(*from, *to, None),
            FaultRecoveryAction::Lnd(end) => self.end_lnd_fault(end),
            FaultRecoveryAction::Disk(at) => {
                let disk = self.hosts[*at].disk().clone();
                disk.set_health(DiskHealth::Works);
                disk.set_latency(self.swarm.disk.clone());
                if let Some((_, until)) = self.faults.blamed.get_mut(&self.hosts[*at].host_id()) {
                    until.get_or_insert(self.now);
                }
            }
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(|host| host.is_up() && host.leads())
    }

    /// Picks a random running replica.
    pub(super) fn any(&mut self) -> Option<usize> {
        let running = |at: &usize| self.hosts[*at].is_up() && !self.hosts[*at].is_paused();
        let up: Vec<usize> = (0..self.hosts.len()).filter(running).collect();
        if up.is_empty() { None } else { Some(up[self.faults.rng.random_range(0..up.len())]) }
    }

    pub(super) fn kill_leader(&mut self) -> bool {
        let leader = self.leader();
        leader.is_some() && self.end_one(leader, CrashKind::Killed, Condition::LeaderKilled)
    }

    pub(super) fn end_one(&mut self, which: Option<usize>, how: CrashKind, condition: Condition) -> bool {
        let Some(at) = which.or_else(|| self.any()) else { return false };
        if self.hosts[at].leads() && self.proposed.in_flight() > 0 {
            self.coverage.met(Condition::DiedWithProposals);
        }
        self.coverage.met(condition);
        self.end_process(at, how);
        let down = self.faults.time(20..=6_000);
        self.faults.ends_in(self.now, down, FaultRecoveryAction::Start(at));
        true
    }

    /// Keeps a follower down until it needs a snapshot, and crashes it again during the installation.
    fn fall_behind_and_crash(&mut self) -> bool {
        let Some(at) = self.any().filter(|at| !self.hosts[*at].leads()) else { return false };
        if !self.points.arm_install(self.now, &mut self.faults.rng, at) {
            return false;
        }
        self.coverage.met(Condition::Killed);
        self.end_process(at, CrashKind::Killed);
        let down = self.faults.time(3_000..=12_000);
        self.faults.ends_in(self.now, down, FaultRecoveryAction::Start(at));
        true
    }

    pub(super) fn hold(&mut self, links: Vec<(HostId, HostId)>, what: &str) -> bool {
        self.log(format_args!("{what}: blocks traffic on {links:?}"));
        for (from, to) in &links {
            self.network.hold(*from, *to);
        }
        let time = self.faults.time(300..=15_000);
        self.faults.ends_in(self.now, time, FaultRecoveryAction::Release(links));
        true
    }

    fn partition(&mut self) -> bool {
        let mut hosts = self.host_ids();
        hosts.shuffle(&mut self.faults.rng);
        let (some, others) = hosts.split_at(self.faults.rng.random_range(1..hosts.len()));
        self.coverage.met(Condition::Partitioned);
        let across =
            some.iter().flat_map(|one| others.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        let across: Vec<_> = across.collect();
        if let Some(leader) = self.leader() {
            let is_of = |side: &[HostId]| side.contains(&self.hosts[leader].host_id());
            let side = if is_of(some) { some } else { others };
            // With equal halves, neither side can elect a new leader.
            if side.len() * 2 < hosts.len() {
                self.cuts_off(leader, across.clone());
            }
        }
        self.hold(across, "partition")
    }

    fn one_way(&mut self) -> bool {
        let mut hosts = self.host_ids();
        hosts.shuffle(&mut self.faults.rng);
        self.coverage.met(Condition::OneWay);
        // Block traffic from one replica to either one other replica or all of them.
        let links = if self.faults.rng.random_bool(0.5) {
            vec![(hosts[0], hosts[1])]
        } else {
            hosts.iter().skip(1).map(|to| (hosts[0], *to)).collect()
        };
        self.hold(links, "one-way partition")
    }

    fn cut_off_leader(&mut self) -> bool {
        let Some(at) = self.leader() else { return false };
        let links = self.directions_around(at);
        self.cuts_off(at, links.clone());
        self.hold(links, "leader isolated")
    }

    /// Returns both directions between this replica and each of the others.
    pub(super) fn directions_around(&self, at: usize) -> Vec<(HostId, HostId)> {
        let own = self.hosts[at].host_id();
        let others = self.host_ids().into_iter().filter(|host| *host != own);
        others.flat_map(|other| [(own, other), (other, own)]).collect()
    }

    /// Records that a leader is in the minority until these directions are unblocked.
    fn cuts_off(&mut self, at: usize, links: Vec<(HostId, HostId)>) {
        if let Some(term) = self.hosts[at].replica().map(|seen| seen.status.borrow().term) {
            self.faults.cut_off.push(IsolatedLeader { at, term, links });
        }
    }

    /// Records coverage when the majority has replaced an isolated leader.
    fn look_at_cut_off_leaders(&mut self) {
        let (hosts, coverage) = (&self.hosts, &self.coverage);
        self.faults.cut_off.retain(|cut_off| {
            let elected =
                hosts.iter().enumerate().any(|(at, host)| at != cut_off.at && host.leads_after(cut_off.term));
            coverage.met_if(Condition::LeaderCutOff, elected && hosts[cut_off.at].is_up());
            !elected
        });
    }

    fn pause(&mut self, which: Option<usize>, condition: Condition) -> bool {
        self.pause_for(which, 50..=8_000, condition)
    }

    pub(super) fn pause_for(
        &mut self,
        which: Option<usize>,
        ms: RangeInclusive<u64>,
        condition: Condition,
    ) -> bool {
        let Some(at) = which.or_else(|| self.any()).filter(|at| !self.hosts[*at].is_paused()) else {
            return false;
        };
        let time = self.faults.time(ms);
        self.log_replica(at, format_args!("pauses for {time:?}"));
        self.coverage.met_if(condition, time > self.swarm.timing().election_max);
        self.hosts[at].pause(true);
        self.faults.ends_in(self.now, time, FaultRecoveryAction::Resume(at));
        true
    }

    /// Picks two different replica hosts in random order.
    fn two(&mut self) -> (HostId, HostId) {
        let mut hosts = self.host_ids();
        hosts.shuffle(&mut self.faults.rng);
        (hosts[0], hosts[1])
    }

    /// Breaks the connections between the leader and one follower only.
    fn lose_leader(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let followers: Vec<usize> = (0..self.hosts.len()).filter(|at| *at != leader).collect();
        let follower = followers[self.faults.rng.random_range(0..followers.len())];
        self.break_between(self.hosts[leader].host_id(), self.hosts[follower].host_id())
    }

    fn break_between(&self, one: HostId, other: HostId) -> bool {
        let broken = self.network.break_connections(one, other);
        self.log(format_args!("resets {broken} connections between {one:?} and {other:?}"));
        self.coverage.met_if(Condition::ConnectionsBroken, broken > 0);
        broken > 0
    }

    fn slow_link(&mut self) -> bool {
        let (one, other) = self.two();
        let least = self.faults.rng.random_range(20..=400);
        let mut slow = self.swarm.network.clone();
        slow.delay_ms = least..=least + self.faults.rng.random_range(0..=400);
        self.log(format_args!("delays messages from {one:?} to {other:?} by {:?} ms", slow.delay_ms));
        self.network.set_conditions(one, other, Some(slow));
        self.coverage.met(Condition::SlowLink);
        let time = self.faults.time(500..=10_000);
        self.faults.ends_in(self.now, time, FaultRecoveryAction::NetConditions(one, other));
        true
    }

    fn jump_clock(&mut self) -> bool {
        // A new cluster initializes its log time only if a majority of the clocks agree.
        let knows_time = |seen: &RunningReplica| seen.read(|state| state.time_ms() > 0);
        if !self.ahead().is_some_and(knows_time) {
            return false;
        }
        let Some(at) = self.any() else { return false };
        let far = *[2_000, 20_000, 60_000, 3_600_000].get(self.faults.rng.random_range(0..4)).unwrap_or(&0);
        let offset = self.faults.rng.random_range(-far..=far);
        self.log_replica(at, format_args!("wall clock off by {offset} ms"));
        self.hosts[at].set_wall_offset_ms(offset);
        // A leader with a wrong clock transfers leadership.
        self.stability.record_disturbance(self.now);
        self.coverage.met(Condition::ClockJumped);
        true
    }

    fn slow_disk(&mut self) -> bool {
        let Some(at) = self.any() else { return false };
        let least = self.faults.rng.random_range(20..=1_500);
        let latency = DiskLatency { sync_ms: least..=least * 2, other_ms: 0..=least };
        self.log_replica(at, format_args!("slow disk: {least} ms"));
        self.hosts[at].disk().set_latency(latency);
        let time = self.faults.time(500..=8_000);
        self.faults.ends_in(self.now, time, FaultRecoveryAction::Disk(at));
        true
    }

    fn spoil_disk(&mut self, health: DiskHealth, condition: Condition) -> bool {
        let Some(at) = self.any() else { return false };
        self.log_replica(at, format_args!("disk: {health:?}"));
        self.faults.blamed.insert(self.hosts[at].host_id(), (condition, None));
        self.hosts[at].disk().set_health(health);
        let time = self.faults.time(100..=5_000);
        self.faults.ends_in(self.now, time, FaultRecoveryAction::Disk(at));
        true
    }
}
