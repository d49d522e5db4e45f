//! The life cycle of replica processes.

use super::{bootstrap::LateInitialMember, environment::Environment, faults::ActiveFaults};
use super::{invariants::InvariantChecker, leader_stability::LeaderStability, replica_host::ReplicaHost};
use super::{settlements::SettlementChecker, takeovers::TakeoverChecker};
use crate::sim::{coverage::Condition, disk::UnsyncedWrites, host::CrashKind, swarm::FaultTarget};

/// Starts and ends replica processes, and notifies the checks that depend on them.
pub(super) struct Supervisor<'a> {
    pub(super) env: &'a mut Environment,
    pub(super) faults: &'a mut ActiveFaults,
    pub(super) checker: &'a mut InvariantChecker,
    pub(super) stability: &'a mut LeaderStability,
    pub(super) takeovers: &'a mut TakeoverChecker,
    pub(super) latecomer: &'a mut LateInitialMember,
    pub(super) settlements: &'a SettlementChecker,
}

impl Supervisor<'_> {
    pub(super) fn start(&mut self, at: usize) {
        let Some(host) = self.env.hosts.get_mut(at) else { return };
        self.env.trace.event(self.env.now, host.column(), format_args!("starts"));
        self.stability.record_disturbance(self.env.now);
        host.start(self.env.now, &self.env.proposed, &self.env.coverage);
        self.latecomer.record_start(self.env, at);
    }

    pub(super) fn end_process(&mut self, at: usize, how: CrashKind) {
        self.stability.record_disturbance(self.env.now);
        self.takeovers.clear_stable_streams();
        if how == CrashKind::Killed {
            self.takeovers.record_orphans(self.env, at);
        }
        let leads = self.env.hosts.get(at).is_some_and(ReplicaHost::leads);
        self.env.coverage.met_if(Condition::DiedDecided, leads && self.settlements.has_unsent_preimage());
        let Some(host) = self.env.hosts.get_mut(at) else { return };
        let remains = host.end(how);
        self.checker.process_ended(at);
        self.record_crash(at, &format!("{how:?}"), remains);
        if self.env.hosts.iter().all(|host| !host.is_up()) {
            self.env.coverage.met(Condition::AllDown);
        }
    }

    pub(super) fn record_crash(&self, at: usize, what: &str, remains: UnsyncedWrites) {
        let UnsyncedWrites { unsynced, lost, torn } = remains;
        self.env.log_replica(at, format_args!("{what}; unsynced batches: {unsynced} written, {lost} lost"));
        self.env.coverage.met_if(Condition::UnsyncedLost, lost > 0);
        self.env.coverage.met_if(Condition::BatchTorn, torn);
    }

    pub(super) fn kill_leader(&mut self) -> bool {
        let leader = self.env.leader();
        leader.is_some() && self.crash(leader, CrashKind::Killed, Condition::LeaderKilled)
    }

    pub(super) fn crash(&mut self, which: Option<usize>, how: CrashKind, condition: Condition) -> bool {
        let Some(at) = which.or_else(|| self.faults.pick_replica(self.env)) else { return false };
        if self.env.hosts[at].leads() && self.env.proposed.in_flight() > 0 {
            self.env.coverage.met(Condition::DiedWithProposals);
        }
        self.env.coverage.met(condition);
        self.end_process(at, how);
        let down = self.faults.time(20..=6_000);
        self.faults.starts_in(self.env.now, down, at);
        true
    }

    /// Crashes every replica that is up, and returns whether there was one.
    pub(super) fn crash_all(&mut self, how: CrashKind, condition: Condition) -> bool {
        let up = self.env.hosts_where(ReplicaHost::is_up);
        up.iter().for_each(|at| _ = self.crash(Some(*at), how, condition));
        // No replica is left to take the streams over.
        self.takeovers.clear_orphans();
        !up.is_empty()
    }

    /// Kills the leader, or all replicas, as soon as an HTLC set is decided, if that fault is armed.
    pub(super) fn kill_leader_if_decided(&mut self) {
        let Some(target) = self.faults.kills_decider else { return };
        let is_killed = self.settlements.unsettled().next().is_some()
            && match target {
                FaultTarget::One => self.kill_leader(),
                _ => self.crash_all(CrashKind::Killed, Condition::AllDiedDecided),
            };
        self.faults.kills_decider = (!is_killed).then_some(target);
    }
}
