//! Faults that leave a replica out of date: a leader with an uncommitted log tail that is later replaced, and a link
//! owner that lags behind the Raft log.

use super::{environment::Environment, faults::ActiveFaults, invariants::InvariantChecker};
use super::{links::LinkOwners, lnd_faults::LndFaultStep, supervisor::Supervisor};
use crate::sim::host::{CrashKind, HostId};
use crate::sim::{coverage::Condition, time::SimTime};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::Command;
use mux_raft::machine::command::CancelScope;
use mux_raft::types::{LogIndex, PaymentHash};
use rand::RngExt as _;
use std::sync::Arc;
use std::time::Duration;

/// The time to wait for the other replicas to elect a new leader. Other faults may prevent the election.
const ELECTED_WITHIN: Duration = Duration::from_secs(5);
/// The time to wait for the former leader to hear from the new one.
const REPLACED_WITHIN: Duration = Duration::from_secs(3);

/// The progress of the fault that isolates a leader so that its uncommitted entries are overwritten, if it is active.
#[derive(Debug, Default)]
pub(super) struct StaleLogTailFault(Option<StaleTailProgress>);

#[derive(Debug)]
struct StaleTailProgress {
    /// The index of the former leader.
    at: usize,
    /// The term in which it was the leader.
    term: u64,
    links: Vec<(HostId, HostId)>,
    step: StaleTailStep,
    until: SimTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StaleTailStep {
    /// The leader is isolated, so its new entries are not replicated.
    CutOff,
    /// The former leader is reconnected, with a log that ends at `end`.
    Back { end: LogIndex },
    /// The former leader's tail is being replaced.
    Replaced,
}

/// Creates a command without effect, which cancels an unknown invoice.
fn proposal(number: u8) -> Command {
    let mut hash = [0xfe; 32];
    hash[0] = number;
    Command::CancelInvoice { hash: PaymentHash(hash), scope: CancelScope::Invoice }
}

impl StaleLogTailFault {
    /// Isolates the leader and proposes many commands to it.
    pub(super) fn begin(&mut self, env: &Environment, faults: &mut ActiveFaults) -> bool {
        let Some(at) = env.leader().filter(|_| self.0.is_none()) else { return false };
        let leader = &env.hosts[at];
        let Some((replica, term)) =
            leader.replica().map(|seen| (Arc::clone(&seen.replica), seen.status.borrow().term))
        else {
            return false;
        };
        let proposals = faults.rng.random_range(30..=200);
        leader.spawn(async move {
            let asked = (0..proposals).map(|number| replica.propose(proposal(number), None));
            drop(futures::future::join_all(asked).await);
        });
        let links = env.directions_around(at);
        env.log(format_args!("the leader is isolated with {proposals} uncommitted proposals"));
        links.iter().for_each(|(from, to)| env.network.hold(*from, *to));
        let until = env.now + ELECTED_WITHIN;
        self.0 = Some(StaleTailProgress { at, term, links, step: StaleTailStep::CutOff, until });
        true
    }

    /// Reconnects the isolated former leader once there is a new one, and crashes it while its uncommitted entries are
    /// being overwritten.
    pub(super) fn advance(&mut self, supervisor: &mut Supervisor<'_>) {
        let Some(mut tail) = self.0.take() else { return };
        let log = supervisor.env.hosts[tail.at].replica().map(|seen| {
            let status = seen.status.borrow();
            (status.term, status.last_log_index)
        });
        // Give up if the replica has crashed or the step has timed out.
        let Some((term, end)) = log.filter(|_| supervisor.env.now < tail.until) else {
            return reconnect(supervisor.env, &tail);
        };
        match tail.step {
            StaleTailStep::CutOff => {
                if supervisor.env.hosts.iter().any(|host| host.leads_after(tail.term)) {
                    reconnect(supervisor.env, &tail);
                    supervisor.env.log_replica(tail.at, format_args!("reconnects with entries up to {end}"));
                    (tail.step, tail.until) =
                        (StaleTailStep::Back { end }, supervisor.env.now + REPLACED_WITHIN);
                }
            }
            StaleTailStep::Back { end: before } if term > tail.term && end > before => return,
            StaleTailStep::Back { end: before } if term > tail.term && end < before => {
                supervisor
                    .env
                    .log_replica(tail.at, format_args!("log truncated from index {before} to {end}"));
                // Crash now, or after the replica has acknowledged some of the replacement entries.
                let wait = supervisor.faults.time(0..=60);
                (tail.step, tail.until) = (StaleTailStep::Replaced, supervisor.env.now + wait);
                if wait.is_zero() {
                    return crash_former_leader(supervisor, tail.at);
                }
            }
            StaleTailStep::Back { .. } => {}
            StaleTailStep::Replaced if supervisor.env.now + Duration::from_millis(5) >= tail.until => {
                return crash_former_leader(supervisor, tail.at);
            }
            StaleTailStep::Replaced => {}
        }
        self.0 = Some(tail);
    }
}

fn reconnect(env: &Environment, tail: &StaleTailProgress) {
    if tail.step == StaleTailStep::CutOff {
        tail.links.iter().for_each(|(from, to)| env.network.release(*from, *to));
    }
}

fn crash_former_leader(supervisor: &mut Supervisor<'_>, at: usize) {
    supervisor.env.coverage.met(Condition::TailReplaced);
    let how = if supervisor.faults.rng.random_bool(0.5) { CrashKind::PowerCut } else { CrashKind::Killed };
    supervisor.end_process(at, how);
    supervisor.faults.restart_later(supervisor.env.now, at);
}

/// Records coverage if the link owner is lagging when its stream is about to break.
pub(super) fn cover_lagging_owner(
    env: &Environment,
    checker: &InvariantChecker,
    owners: &LinkOwners,
    lnd: usize,
) {
    let owner = owners.owner_of(env, env.lnds[lnd].node());
    let lags = owner.and_then(|at| env.applied_by(at)).is_some_and(|index| index < checker.entries());
    env.coverage.met_if(Condition::OwnerLags, lags);
}

/// Delays the leader's messages to the follower that owns this node's link, and forces that follower to reopen its
/// stream meanwhile.
pub(super) fn let_owner_lag(
    env: &Environment,
    faults: &mut ActiveFaults,
    owners: &LinkOwners,
    lnd: usize,
) -> bool {
    let owner = owners.owner_of(env, env.lnds[lnd].node());
    let (Some(leader), Some(owner)) = (env.leader(), owner) else { return false };
    if leader == owner || !env.hosts[owner].is_up() || !env.lnds[lnd].is_up() {
        return false;
    }
    let (from, to) = (env.hosts[leader].host_id(), env.hosts[owner].host_id());
    let mut slow = env.swarm.network.clone();
    let least = faults.rng.random_range(100..=350);
    slow.delay_ms = least..=least + 150;
    env.log_replica(owner, format_args!("messages from the leader are delayed by {:?} ms", slow.delay_ms));
    env.network.set_conditions(from, to, Some(slow));
    let (breaks, ends) = (faults.time(200..=800), faults.time(3_500..=5_000));
    let taken_ms = faults.rng.random_range(600..=1_800);
    faults.lnd_ends_in(env.now, breaks, LndFaultStep::Cut(lnd, taken_ms));
    faults.conditions_end_in(env.now, ends, from, to);
    true
}
