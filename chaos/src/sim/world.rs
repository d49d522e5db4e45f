//! A simulated cluster of real replicas and LND nodes, with its load, its faults, and the checks that run after each
//! tick.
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
//!
//! `disaster` is a separate kind of run with the same hosts, which loses all replicas and restores a backup.

mod availability;
mod backends;
mod blocks;
mod bootstrap;
mod decisions;
mod direct_payments;
mod disaster;
mod fault_points;
mod faults;
mod final_checks;
mod firewall_checks;
mod firewall_rules;
mod front_nodes;
mod ghost_htlcs;
mod graceful_shutdown;
mod hostile_peers;
mod invariants;
mod jamming_peers;
mod leader_stability;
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
mod swaps;
mod takeovers;
mod wall_clocks;

use super::coverage::{Condition, Coverage};
use super::day;
use super::disk::UnsyncedWrites;
use super::host::{CrashKind, HostClock, HostId};
use super::lnd::{LndHost, SimChain};
use super::net::Network;
use super::payments::{PaymentWorkload, PaymentsHost, RECEIVER};
use super::random;
use super::sending::SendingWorkload;
use super::swarm::RunConfig;
use super::time::SimTime;
use super::trace::{self, Trace};
use crate::lndsim::core::Command;
use availability::AvailabilityTracker;
use backends::BackendFaults;
use blocks::BlockSchedule;
use bootstrap::LateInitialMember;
pub use disaster::Disaster;
use fault_points::FaultPoints;
pub(crate) use fault_points::needed as needed_points;
use faults::ActiveFaults;
use front_nodes::FrontNodeConfig;
use ghost_htlcs::GhostHtlcs;
use graceful_shutdown::GracefulShutdown;
use invariants::InvariantChecker;
use leader_stability::LeaderStability;
use link_balance::LinkImbalance;
use links::LinkOwners;
use lnd_faults::EventOutages;
use load::ProposalRecord;
use member_replacement::ReplacementQueue;
use mux_proto::lndsim::v1::OpenChannelRequest;
use mux_raft::types::ReplicaId;
pub use outcome::{PaymentCounts, ProposalCounts, RunOutcome};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use replica_host::{ReplicaHost, SharedReplicaConfig};
use schedule::FaultSchedule;
use settlements::SettlementChecker;
use stale_replicas::StaleTail;
use stalling_peers::StallingPeers;
use std::fmt::Arguments;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use takeovers::TakeoverChecker;

/// The time limit for convergence after all faults have ended.
const HEALED_WITHIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A simulated cluster.
pub struct World {
    swarm: RunConfig,
    dir: String,
    now: SimTime,
    order: StdRng,
    network: Network,
    trace: Trace,
    coverage: Coverage,
    hosts: Vec<ReplicaHost>,
    lnds: Vec<LndHost>,
    chain: SimChain,
    blocks: BlockSchedule,
    backends: BackendFaults,
    silences: EventOutages,
    stranding: StallingPeers,
    payments: PaymentWorkload,
    payers: PaymentsHost,
    /// `None` in a run that sends no payments.
    sending: Option<SendingWorkload>,
    settlements: SettlementChecker,
    ghosts: GhostHtlcs,
    owners: LinkOwners,
    spread: LinkImbalance,
    leaving: GracefulShutdown,
    schedule: FaultSchedule,
    faults: ActiveFaults,
    points: FaultPoints,
    replacing: ReplacementQueue,
    latecomer: LateInitialMember,
    tail: StaleTail,
    proposed: ProposalRecord,
    checker: InvariantChecker,
    ways: AvailabilityTracker,
    stability: LeaderStability,
    takeovers: TakeoverChecker,
    /// The Unix time of the first request to enforce the firewall rules.
    enforced_since_ms: Option<u64>,
}

impl World {
    /// Creates a world in which all replicas are down and empty. Snapshots are stored under `dir`, and the last `keep`
    /// trace lines are kept.
    #[must_use]
    pub fn new(swarm: RunConfig, dir: &Path, keep: usize) -> Self {
        let seed = swarm.seed;
        let ids: Vec<ReplicaId> =
            (1..=swarm.replicas).filter_map(|id| ReplicaId::try_from(id).ok()).collect();
        let replicas = ids.iter().map(|id| format!("replica {id}"));
        let others = front_nodes::aliases(&swarm).map(str::to_owned).chain(["payers".to_owned()]);
        let trace = Trace::new(replicas.chain(others), keep);
        let network = Network::new(seed, swarm.network.clone(), trace.clone());
        let (coverage, proposed) = (Coverage::default(), ProposalRecord::new(seed, swarm.load.clone()));
        let chain = SimChain::at(front_nodes::HEIGHT);
        let lnds = front_nodes::nodes(&swarm, ids.len() + 1, &chain, &network);
        let fronts = Arc::new(FrontNodeConfig::new(&swarm, &lnds));
        let sending =
            swarm.sends().then(|| SendingWorkload::new(seed, Arc::clone(&fronts.keys), coverage.clone()));
        let cluster = SharedReplicaConfig::new(&ids, dir, &swarm, fronts, sending.clone());
        let hosts: Vec<ReplicaHost> =
            ids.iter().map(|id| ReplicaHost::new(*id, &cluster, &network, &swarm)).collect();
        let clients = HostId(hosts.len() + lnds.len() + 1);
        let of_lnds = lnds.iter().map(|lnd| (lnd.host_id(), front_nodes::of_lnds(&swarm)));
        for (at, conditions) in of_lnds.chain([(clients, front_nodes::of_clients(&swarm))]) {
            for replica in hosts.iter().map(ReplicaHost::host_id) {
                network.set_conditions(at, replica, Some(conditions.clone()));
                network.set_conditions(replica, at, Some(conditions.clone()));
            }
        }
        let payments = PaymentWorkload::new(seed, swarm.payments.clone());
        let peers = lnds.iter().map(LndHost::peer).collect();
        let replicas = ids.iter().map(|id| (*id, replica_host::api_of(*id))).collect();
        network.name(&RECEIVER.to_string(), clients);
        let payers = PaymentsHost::start((clients, &network), SimTime::ZERO, &payments, peers, replicas);
        if let Some(sending) = sending.clone() {
            let replicas = (0..hosts.len()).filter_map(|at| payers.replica_channel(at)).collect();
            drop(payers.call(Box::pin(sending.run(replicas, front_nodes::aliases(&swarm).collect()))));
        }
        Self {
            dir: dir.display().to_string(),
            now: SimTime::ZERO,
            order: random::stream(seed, "order"),
            schedule: FaultSchedule::new(&swarm),
            faults: ActiveFaults::new(seed),
            points: FaultPoints::default(),
            replacing: ReplacementQueue::default(),
            latecomer: LateInitialMember::default(),
            tail: StaleTail::default(),
            checker: InvariantChecker::new(hosts.len(), swarm.timing().election_max),
            blocks: BlockSchedule::new(&swarm),
            backends: BackendFaults::default(),
            silences: EventOutages::default(),
            stranding: StallingPeers::default(),
            swarm,
            network,
            trace,
            coverage,
            settlements: SettlementChecker::default(),
            ways: AvailabilityTracker::default(),
            stability: LeaderStability::default(),
            takeovers: TakeoverChecker::default(),
            enforced_since_ms: None,
            ghosts: GhostHtlcs::default(),
            owners: LinkOwners::default(),
            spread: LinkImbalance::default(),
            leaving: GracefulShutdown::default(),
            hosts,
            lnds,
            chain,
            payments,
            payers,
            sending,
            proposed,
        }
    }

    /// Injects faults for this duration, then ends them and waits for convergence. Stops at the first violation.
    #[must_use]
    pub fn run(mut self, time: Duration) -> (RunOutcome, Trace) {
        self.start_first_members();
        for at in 0..self.lnds.len() {
            self.start_lnd(at);
        }
        self.run_for(time);
        if self.checker.is_fine() {
            self.heal();
        }
        if self.checker.is_fine() {
            self.run_final_checks();
        }
        if self.checker.is_fine() {
            self.check_sending();
        }
        if self.checker.is_fine() {
            self.run_hostile_swaps();
        }
        if self.checker.is_fine() {
            for text in day::pass(self.swarm.seed, &self.coverage) {
                self.checker.violated(self.now, text);
            }
        }
        self.finish()
    }

    fn tick(&mut self) {
        let until = self.now + self.swarm.tick();
        self.network.tick(self.now, until);
        self.mine_due_block();
        self.pay_nodes_if_due();
        self.payments.set_time(HostClock::wall_at(self.now));
        self.sending.iter().for_each(|sending| sending.set_time(self.now));
        let (replicas, lnds) = (self.hosts.len(), self.lnds.len());
        let mut order: Vec<usize> = (0..=replicas + lnds).collect();
        order.shuffle(&mut self.order);
        for at in order {
            if let Some(host) = self.hosts.get_mut(at) {
                self.points.step(at, host, self.now, until);
            } else if let Some(lnd) = self.lnds.get_mut(at - replicas) {
                lnd.step(self.now, until);
            } else {
                self.payers.step(self.now, until);
            }
        }
        self.now = until;
        // Run this check before removing crashed processes, because they may have acted on entries that they applied in
        // their last tick.
        self.check_settlements();
        self.check_sent_settles();
        self.record_ghosts();
        self.check_sent_fails();
        self.check_force_closes();
        self.check_sent_resumes();
        self.checker.look(self.now, &mut self.hosts, &self.trace, &self.coverage);
        self.end_crashed_processes();
        self.kill_leader_if_decided();
        self.stop_caught_sender();
        if self.now.is_multiple_of(CHECK_INTERVAL) {
            self.look_at_links();
            self.sample_availability();
            self.check_takeovers();
            self.check_link_balance();
        }
        self.advance_shutdown();
        self.restart_stopped_replicas();
        for problem in self.network.take_double_votes().into_iter().chain(self.proposed.take_problems()) {
            self.checker.violated(self.now, problem);
        }
    }

    fn start(&mut self, at: usize) {
        let Some(host) = self.hosts.get_mut(at) else { return };
        self.trace.event(self.now, host.column(), format_args!("starts"));
        self.stability.record_disturbance(self.now);
        host.start(self.now, &self.proposed, &self.coverage);
        self.look_at_latecomer(at);
    }

    fn end_process(&mut self, at: usize, how: CrashKind) {
        self.stability.record_disturbance(self.now);
        self.expects_streams_to_move();
        if how == CrashKind::Killed {
            self.orphans_streams(at);
        }
        let leads = self.hosts.get(at).is_some_and(ReplicaHost::leads);
        self.coverage.met_if(Condition::DiedDecided, leads && self.settlements.is_untold());
        let Some(host) = self.hosts.get_mut(at) else { return };
        let remains = host.end(how);
        self.checker.process_ended(at);
        self.log_replica(
            at,
            format_args!("{how:?}; unsynced batches: {} written, {} lost", remains.unsynced, remains.lost),
        );
        self.note_remains(remains);
        if self.hosts.iter().all(|host| !host.is_up()) {
            self.coverage.met(Condition::AllDown);
        }
    }

    fn note_remains(&self, remains: UnsyncedWrites) {
        self.coverage.met_if(Condition::UnsyncedLost, remains.lost > 0);
        self.coverage.met_if(Condition::BatchTorn, remains.torn);
    }

    /// Ends the processes of replicas that stopped themselves, and restarts them as a supervisor would.
    fn restart_stopped_replicas(&mut self) {
        for at in 0..self.hosts.len() {
            let Some(host) = self.hosts.get_mut(at) else { continue };
            let Some(reason) = host.take_stopped() else { continue };
            // Remove the temporary directory, whose path differs between runs.
            let reason = reason.replace(&self.dir, "");
            if self.is_refused(at, &reason) {
                self.end_process(at, CrashKind::Killed);
                self.take_new_id(at);
                continue;
            }
            if self.begins_anew(at, &reason) {
                continue;
            }
            let Some(host) = self.hosts.get_mut(at) else { continue };
            let (id, blamed) = (host.id(), self.faults.blame_disk(self.now, host.host_id(), &reason));
            self.trace.event(self.now, host.column(), format_args!("stops: {reason}"));
            match blamed {
                Some(condition) => self.coverage.met(condition),
                None => {
                    self.checker.violated(self.now, format!("replica {id} stopped unexpectedly: {reason}"))
                }
            }
            self.end_process(at, CrashKind::Killed);
            self.faults.starts_again(self.now, at);
        }
    }

    fn heal(&mut self) {
        self.log(format_args!("all faults end"));
        self.checker.heals(self.now);
        self.undo_all();
        self.proposed.stop();
        self.payments.stop();
        self.sending.iter().for_each(SendingWorkload::stop);
        let deadline = self.now + HEALED_WITHIN;
        loop {
            self.run_for(CHECK_INTERVAL);
            let unfinished = self.proposed.in_flight();
            let state = self.replacing.finished().and_then(|()| self.checker.converged(&self.hosts));
            let state = state.and_then(|()| self.proposed.all_ended(&self.hosts));
            match state {
                _ if !self.checker.is_fine() => return,
                Ok(()) if unfinished == 0 => break,
                _ if self.now < deadline => {}
                state => {
                    let why = state.err().unwrap_or_else(|| format!("{unfinished} proposals are in flight"));
                    let text = format!(
                        "the cluster did not converge within {HEALED_WITHIN:?} of the last fault: {why}"
                    );
                    return self.checker.violated(self.now, text);
                }
            }
        }
        self.checker.healed(self.now);
        // Earlier payments may have used up the inbound liquidity.
        for lnd in &self.lnds {
            lnd.command(Command::OpenChannel(OpenChannelRequest::default()));
        }
        self.payers.pay_after_recovery(self.lnds.iter().map(LndHost::peer).collect());
        for problem in self.proposed.check(&self.hosts) {
            self.checker.violated(self.now, problem);
        }
    }

    fn finish(self) -> (RunOutcome, Trace) {
        let traffic = self.network.traffic();
        self.coverage.met_times(Condition::Duplicated, traffic.duplicated);
        self.coverage.met_times(Condition::AnswerLost, traffic.answers_lost);
        self.coverage.met_times(Condition::Overtaken, traffic.overtaken);
        let proposals = self.proposed.proposals();
        self.coverage.met_times(Condition::UnknownOutcome, proposals.unknown);
        self.coverage.met_if(Condition::TermsPassed, self.checker.terms() > 2);
        let payments = PaymentCounts::of(&self.payments);
        let ways = self.ways.into_counts();
        self.coverage.met_times(Condition::Forwarded, payments.forwards);
        let outcome = RunOutcome {
            seed: self.swarm.seed,
            trace_hash: hex::encode(self.trace.hash()),
            events: self.trace.events(),
            simulated_ms: self.now.as_ms(),
            healed_in_ms: self.checker.healed_in_ms(),
            terms: self.checker.terms(),
            entries: self.checker.entries(),
            proposals,
            payments,
            ways,
            traffic,
            faults: self.faults.counts,
            points: self.points.counts,
            coverage: self.coverage.counts(),
            violations: self.checker.into_violations(),
        };
        (outcome, self.trace)
    }

    fn start_lnd(&mut self, at: usize) {
        let Some(lnd) = self.lnds.get_mut(at) else { return };
        self.trace.event(self.now, lnd.column(), format_args!("starts"));
        lnd.start(self.now);
    }

    fn replica_at(&self, id: HostId) -> Option<&ReplicaHost> {
        self.hosts.iter().find(|host| host.host_id() == id)
    }

    fn log(&self, text: Arguments<'_>) {
        self.trace.event(self.now, trace::WORLD, text);
    }

    fn log_replica(&self, at: usize, text: Arguments<'_>) {
        self.trace.event(self.now, self.hosts[at].column(), text);
    }

    fn log_lnd(&self, at: usize, text: Arguments<'_>) {
        self.trace.event(self.now, self.lnds[at].column(), text);
    }

    fn host_ids(&self) -> Vec<HostId> {
        self.hosts.iter().map(ReplicaHost::host_id).collect()
    }
}
