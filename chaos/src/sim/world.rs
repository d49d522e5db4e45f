//! A simulated cluster of real replicas and LND nodes, with its load, its faults, and the checks that run after each
//! tick.
//!
//! [`World`] owns all state and orders the steps of a run. Each fault and check borrows only what it needs: the shared
//! `environment`, the `supervisor` to start or end a replica, or the read-only `health` view.
//!
//! Hosts and load (for payments see [`super::payments`]):
//!
//! * `replica_host`, `front_nodes`, `links`: the replicas with their disks, the LND nodes, and the link owners.
//! * `load`, `reads`: background proposals and linearizable reads.
//! * `direct_payments`: payments to the LND nodes themselves.
//!
//! Faults, timed by `schedule`:
//!
//! * Replicas: `faults`, `fault_points`, `member_replacement`, `rejoin`, `bootstrap`, `rolling_upgrade`,
//!   `stale_replicas`, `graceful_shutdown`.
//! * LND and the chain: `lnd_faults`, `backends`, `blocks`, `stalling_peers`, `hostile_peers`, `jamming_peers`.
//! * Proxies: `firewall_rules`.
//! * All replicas, proxies or front nodes: `all_at_once`.
//! * Outgoing payments (see [`super::sending`]): `sending_faults`.
//! * `swaps`: a last phase, in which hostile payers try to get accepted hold invoices refunded.
//!
//! Checks, whose results `outcome` reports:
//!
//! * `invariants`, `logs`, `wall_clocks`, `state_replay`: Raft safety, durability, log time and deterministic state.
//! * `availability`: payments with a usable route succeed.
//! * `leader_stability`: a healthy leader is not replaced.
//! * `takeovers`, `link_balance`: streams get a new owner quickly, and links are spread evenly.
//! * `settlements`, `decisions`, `set_timeouts`, `link_guarantees`, `ghost_htlcs`: the safety of funds.
//! * `firewall_checks`: the firewalls refuse only forwards, and recover their counts and rules.
//! * `final_checks`: at the end, everything is resolved and payers, LND nodes and replicas agree.
//! * `sending_checks`: the same for outgoing payments.
//! * `ledger_checks`: the ledger equals the channels, also after retention.
//!
//! `disaster` is a separate kind of run with the same hosts, which loses all replicas and restores a backup.

/// Borrows a world's supervisor. Unlike a method, it leaves the other fields free to be borrowed.
macro_rules! supervisor {
    ($world:ident) => {
        $crate::sim::world::supervisor::Supervisor {
            env: &mut $world.env,
            faults: &mut $world.faults,
            checker: &mut $world.checker,
            stability: &mut $world.stability,
            takeovers: &mut $world.takeovers,
            latecomer: &mut $world.latecomer,
            settlements: &$world.settlements,
        }
    };
}

mod all_at_once;
mod availability;
mod backends;
mod blocks;
mod bootstrap;
mod decisions;
mod direct_payments;
mod disaster;
mod environment;
mod fault_points;
mod faults;
mod final_checks;
mod firewall_checks;
mod firewall_rules;
mod front_nodes;
mod ghost_htlcs;
mod graceful_shutdown;
mod health;
mod hostile_peers;
mod invariants;
mod jamming_peers;
mod leader_stability;
mod ledger_checks;
mod link_balance;
mod link_guarantees;
mod links;
mod lnd_faults;
mod load;
mod logs;
mod member_replacement;
mod outcome;
mod reads;
mod rejoin;
mod replica_host;
mod rolling_upgrade;
mod schedule;
mod sending_checks;
mod sending_faults;
mod set_timeouts;
mod settlements;
mod stale_replicas;
mod stalling_peers;
mod state_replay;
mod supervisor;
mod swaps;
mod takeovers;
mod wall_clocks;

use super::coverage::Condition;
use super::day;
use super::host::{CrashKind, HostClock};
use super::lnd::LndHost;
use super::random;
use super::sending::SendingWorkload;
use super::swarm::RunConfig;
use super::trace::Trace;
use crate::lndsim::core::Command;
use availability::AvailabilityTracker;
use backends::BackendFaults;
use blocks::BlockSchedule;
use bootstrap::LateInitialMember;
pub use disaster::Disaster;
use environment::{Driver, Environment};
use fault_points::FaultPoints;
pub(crate) use fault_points::needed as needed_points;
use faults::ActiveFaults;
use firewall_rules::FirewallOperator;
use ghost_htlcs::GhostHtlcs;
use graceful_shutdown::GracefulShutdown;
use health::ClusterHealth;
use invariants::InvariantChecker;
use leader_stability::LeaderStability;
use link_balance::LinkImbalance;
use links::LinkOwners;
use lnd_faults::{EventOutages, LndFaults};
use member_replacement::ReplacementQueue;
use mux_proto::lndsim::v1::OpenChannelRequest;
pub use outcome::{PaymentCounts, ProposalCounts, RunOutcome};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use schedule::FaultSchedule;
use settlements::SettlementChecker;
use stale_replicas::StaleLogTailFault;
use stalling_peers::StallingPeers;
use std::path::Path;
use std::time::Duration;
use takeovers::TakeoverChecker;

/// The time limit for convergence after all faults have ended.
const HEALED_WITHIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A simulated cluster.
pub struct World {
    env: Environment,
    dir: String,
    order: StdRng,
    blocks: BlockSchedule,
    backends: BackendFaults,
    outages: EventOutages,
    stalling: StallingPeers,
    settlements: SettlementChecker,
    ghosts: GhostHtlcs,
    owners: LinkOwners,
    imbalance: LinkImbalance,
    shutdown: GracefulShutdown,
    schedule: FaultSchedule,
    faults: ActiveFaults,
    points: FaultPoints,
    replacing: ReplacementQueue,
    latecomer: LateInitialMember,
    tail: StaleLogTailFault,
    checker: InvariantChecker,
    availability: AvailabilityTracker,
    stability: LeaderStability,
    takeovers: TakeoverChecker,
    firewall: FirewallOperator,
}

impl World {
    /// Creates a world in which all replicas are down and empty. Snapshots are stored under `dir`, and the last `keep`
    /// trace lines are kept.
    #[must_use]
    pub fn new(swarm: RunConfig, dir: &Path, keep: usize) -> Self {
        let (seed, election_max) = (swarm.seed, swarm.timing().election_max);
        let env = Environment::new(swarm, dir, keep);
        Self {
            dir: dir.display().to_string(),
            order: random::stream(seed, "order"),
            schedule: FaultSchedule::new(&env.swarm),
            faults: ActiveFaults::new(seed),
            points: FaultPoints::default(),
            replacing: ReplacementQueue::default(),
            latecomer: LateInitialMember::default(),
            tail: StaleLogTailFault::default(),
            checker: InvariantChecker::new(env.hosts.len(), election_max, env.violations.clone()),
            blocks: BlockSchedule::new(&env.swarm),
            backends: BackendFaults::default(),
            outages: EventOutages::default(),
            stalling: StallingPeers::default(),
            settlements: SettlementChecker::default(),
            availability: AvailabilityTracker::default(),
            stability: LeaderStability::default(),
            takeovers: TakeoverChecker::default(),
            firewall: FirewallOperator::default(),
            ghosts: GhostHtlcs::default(),
            owners: LinkOwners::default(),
            imbalance: LinkImbalance::default(),
            shutdown: GracefulShutdown::default(),
            env,
        }
    }

    /// Injects faults for this duration, then ends them and waits for convergence. Stops at the first violation.
    #[must_use]
    pub fn run(mut self, time: Duration) -> (RunOutcome, Trace) {
        bootstrap::start_initial_members(&mut supervisor!(self));
        for at in 0..self.env.lnds.len() {
            self.env.start_lnd(at);
        }
        self.run_for(time);
        for phase in [Self::heal, Self::run_final_checks, Self::check_sending, Self::run_hostile_swaps] {
            if self.env.is_fine() {
                phase(&mut self);
            }
        }
        if self.env.is_fine() {
            ledger_checks::check_ledger(&self.env);
        }
        if self.env.is_fine() {
            self.env.report(day::pass(self.env.swarm.seed, &self.env.coverage));
        }
        self.finish()
    }

    fn tick(&mut self) {
        let until = self.env.now + self.env.swarm.tick();
        self.env.network.tick(self.env.now, until);
        self.lnd_faults().miner().mine_due_block();
        direct_payments::pay_nodes_if_due(&self.env, &self.blocks);
        self.env.payments.set_time(HostClock::wall_at(self.env.now));
        self.env.sending.iter().for_each(|sending| sending.set_time(self.env.now));
        sending_faults::pay_as_other_client(&self.env);
        sending_faults::pay_own_invoices(&self.env);
        let (replicas, lnds) = (self.env.hosts.len(), self.env.lnds.len());
        let mut order: Vec<usize> = (0..=replicas + lnds).collect();
        order.shuffle(&mut self.order);
        for at in order {
            if let Some(host) = self.env.hosts.get_mut(at) {
                self.points.step(at, host, self.env.now, until);
            } else if let Some(lnd) = self.env.lnds.get_mut(at - replicas) {
                lnd.step(self.env.now, until);
            } else {
                self.env.payers.step(self.env.now, until);
            }
        }
        self.env.now = until;
        // Make the replicas that started in this tick visible to the checks.
        self.env.hosts.iter_mut().for_each(|host| _ = host.seen());
        // Run this check before removing crashed processes, because they may have acted on entries that they applied in
        // their last tick.
        self.settlements.check(&self.env);
        link_guarantees::check_sent_settles(&self.env, &mut self.settlements);
        self.ghosts.record(&self.env, &self.checker);
        link_guarantees::check_sent_fails(&self.env, &mut self.ghosts);
        stalling_peers::check_force_closes(&self.env);
        link_guarantees::check_sent_resumes(&self.env, &self.backends);
        self.checker.check(&mut self.env);
        self.points.end_crashed_processes(&mut supervisor!(self));
        supervisor!(self).kill_leader_if_decided();
        sending_faults::stop_caught_sender(&mut supervisor!(self));
        if self.env.now.is_multiple_of(CHECK_INTERVAL) {
            self.owners.update(&self.env);
            all_at_once::record_coverage(&self.env);
            let health = ClusterHealth { env: &self.env, checker: &self.checker, replacing: &self.replacing };
            let majority = health.working_majority();
            self.stability.check(&self.env, &majority);
            self.availability.sample(&self.env, &majority);
            self.takeovers.check(&health);
            self.imbalance.check(&health);
        }
        self.shutdown.advance(&mut supervisor!(self), &self.replacing);
        self.restart_stopped_replicas();
        self.env.report(self.env.network.take_double_votes());
        self.env.report(self.env.proposed.take_problems());
    }

    /// Ends the processes of replicas that stopped themselves, and restarts them as a supervisor would.
    fn restart_stopped_replicas(&mut self) {
        for at in 0..self.env.hosts.len() {
            let Some(host) = self.env.hosts.get_mut(at) else { continue };
            let Some(reason) = host.take_stopped() else { continue };
            // Remove the temporary directory, whose path differs between runs.
            let reason = reason.replace(&self.dir, "");
            if self.replacing.is_refused(&self.env, at, &reason) {
                supervisor!(self).end_process(at, CrashKind::Killed);
                self.replacing.take_new_id(&mut self.env, &mut self.faults, at);
                continue;
            }
            if rejoin::restart_if_rejoining(&mut supervisor!(self), &mut self.replacing, at, &reason) {
                continue;
            }
            let Some(host) = self.env.hosts.get_mut(at) else { continue };
            let (id, blamed) = (host.id(), self.faults.blame_disk(self.env.now, host.host_id(), &reason));
            self.env.trace.event(self.env.now, host.column(), format_args!("stops: {reason}"));
            match blamed {
                Some(condition) => self.env.coverage.met(condition),
                None => self.env.violated(format!("replica {id} stopped unexpectedly: {reason}")),
            }
            supervisor!(self).end_process(at, CrashKind::Killed);
            self.faults.restart_later(self.env.now, at);
        }
    }

    fn heal(&mut self) {
        self.env.log(format_args!("all faults end"));
        self.checker.begin_recovery(self.env.now);
        self.undo_all();
        self.env.proposed.stop();
        self.env.payments.stop();
        self.env.sending.iter().for_each(SendingWorkload::stop);
        let deadline = self.env.now + HEALED_WITHIN;
        loop {
            self.run_for(CHECK_INTERVAL);
            let unfinished = self.env.proposed.in_flight();
            let state = self.replacing.finished().and_then(|()| self.checker.converged(&self.env.hosts));
            let state = state.and_then(|()| self.env.proposed.all_ended(&self.env.hosts));
            match state {
                _ if !self.env.is_fine() => return,
                Ok(()) if unfinished == 0 => break,
                _ if self.env.now < deadline => {}
                state => {
                    let why = state.err().unwrap_or_else(|| format!("{unfinished} proposals are in flight"));
                    return self.env.violated(format!(
                        "the cluster did not converge within {HEALED_WITHIN:?} of the last fault: {why}"
                    ));
                }
            }
        }
        self.checker.end_recovery(self.env.now);
        // Earlier payments may have used up the inbound liquidity.
        for lnd in &self.env.lnds {
            lnd.command(Command::OpenChannel(OpenChannelRequest::default()));
        }
        self.env.payers.pay_after_recovery(self.env.lnds.iter().map(LndHost::peer).collect());
        self.env.report(self.env.proposed.check(&self.env.hosts));
    }

    fn finish(self) -> (RunOutcome, Trace) {
        let traffic = self.env.network.traffic();
        self.env.coverage.met_times(Condition::Duplicated, traffic.duplicated);
        self.env.coverage.met_times(Condition::AnswerLost, traffic.answers_lost);
        self.env.coverage.met_times(Condition::Overtaken, traffic.overtaken);
        let proposals = self.env.proposed.proposals();
        self.env.coverage.met_times(Condition::UnknownOutcome, proposals.unknown);
        self.env.coverage.met_if(Condition::TermsPassed, self.checker.terms() > 2);
        let payments = PaymentCounts::of(&self.env.payments);
        let ways = self.availability.into_counts();
        self.env.coverage.met_times(Condition::Forwarded, payments.forwards);
        let outcome = RunOutcome {
            seed: self.env.swarm.seed,
            trace_hash: hex::encode(self.env.trace.hash()),
            events: self.env.trace.events(),
            simulated_ms: self.env.now.as_ms(),
            healed_in_ms: self.checker.healed_in_ms(),
            terms: self.checker.terms(),
            entries: self.checker.entries(),
            proposals,
            payments,
            ways,
            traffic,
            faults: self.faults.counts,
            all_at_once: self.faults.all_at_once,
            points: self.points.counts,
            coverage: self.env.coverage.counts(),
            violations: self.env.violations.to_vec(),
        };
        (outcome, self.env.trace)
    }

    fn lnd_faults(&mut self) -> LndFaults<'_> {
        LndFaults {
            env: &mut self.env,
            faults: &mut self.faults,
            blocks: &mut self.blocks,
            backends: &mut self.backends,
            outages: &mut self.outages,
            stalling: &mut self.stalling,
            availability: &mut self.availability,
            settlements: &self.settlements,
            checker: &self.checker,
            owners: &self.owners,
        }
    }
}

impl Driver for World {
    fn env(&self) -> &Environment {
        &self.env
    }

    fn run_for(&mut self, time: Duration) {
        let until = self.env.now + time;
        while self.env.now < until && self.env.is_fine() {
            self.begin_and_end_faults();
            self.tick();
        }
    }
}
