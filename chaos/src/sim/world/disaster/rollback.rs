//! Puts a random subset of the replicas' volumes back from a snapshot, and starts the replicas in a random order.

use super::Disaster;
use crate::sim::coverage::Condition;
use crate::sim::host::CrashKind;
use crate::sim::random;
use crate::sim::world::replica_host::{ReplicaHost, RunningReplica};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::machine::restore::history::Head;
use mux_raft::suspension::SuspensionState;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use std::time::Duration;

/// The time in which a healthy cluster replaces its leader, brings the journals up to date, or stores a suspension.
const SETTLE: Duration = Duration::from_secs(3);

/// A rollback, from the start of the replicas to their loss.
pub(super) struct Rollback {
    /// The positions of the hosts with old volumes.
    old: Vec<usize>,
    /// A head that every intact proxy has, and the old volumes lack.
    witness: Head,
    is_majority: bool,
}

fn suspension_of(replica: &RunningReplica) -> SuspensionState {
    replica.replica.state().suspension().get()
}

impl Disaster {
    /// Returns whether the runs of this seed put volumes back and wipe a proxy's directory.
    pub(crate) const fn rolls_back(seed: u64) -> bool {
        seed % 3 == 1 && !Self::loses_journal(seed) && !Self::delays_journal(seed)
    }

    /// Takes a snapshot, runs for `time`, and puts it back. A restore must follow.
    pub(super) fn roll_back(&mut self, time: Duration) -> Result<(), String> {
        self.heal()?;
        let voters =
            |leader: &RunningReplica| leader.status.borrow().members.values().filter(|one| one.voter).count();
        self.wait_for("all replicas to vote", |run| run.leader().map(voters) == Some(run.members))?;
        self.run_for(SETTLE)?;
        let copies = self.hosts[..self.members].iter().map(ReplicaHost::copy_volume);
        let copies = copies.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        self.run_with_faults(time.max(SETTLE))?;
        self.heal()?;
        let witness = self.leader().ok_or("a healthy cluster has no leader")?.read(State::head);
        self.run_for(SETTLE)?;

        let old: Vec<_> = (0..self.members).filter(|_| self.rng.random_bool(0.6)).collect();
        let is_majority = 2 * old.len() > self.members;
        self.log(format_args!("the volumes of the hosts {old:?} are put back"));
        for at in &old {
            self.hosts[*at].end(CrashKind::Killed);
        }
        // Raft cannot keep an entry whose majority includes an old volume, and no proxy has the very last ones.
        self.run_for(if is_majority { Duration::ZERO } else { SETTLE })?;
        for host in &mut self.hosts {
            host.end(CrashKind::Killed);
        }
        for (at, copy) in copies.into_iter().enumerate().filter(|(at, _)| old.contains(at)) {
            self.hosts[at].put_back(copy).map_err(|error| error.to_string())?;
        }
        self.rollback = Some(Rollback { old, witness, is_majority });
        self.start_in_random_order()?;
        if is_majority { self.await_suspension() } else { self.await_service() }
    }

    fn start_in_random_order(&mut self) -> Result<(), String> {
        if self.rng.random() {
            self.end_proxies();
        }
        let mut order: Vec<_> = (0..self.members).collect();
        order.shuffle(&mut self.rng);
        for at in order {
            self.start_replica(at);
            let pause = random::time_in(&mut self.rng, &(0..=8_000));
            self.run_for(pause)?;
        }
        self.recover_nodes(1.0);
        Ok(())
    }

    pub(super) fn serves(&self) -> bool {
        self.leader().is_some_and(|leader| leader.status.borrow().quorum)
    }

    fn await_service(&mut self) -> Result<(), String> {
        self.wait_for("the newest replicas to serve", Self::serves)?;
        self.coverage.met(Condition::RollbackHarmless);
        Ok(())
    }

    /// Checks that the suspension reaches every replica and outlasts a restart, and saves the backup for the repair.
    fn await_suspension(&mut self) -> Result<(), String> {
        let are_marked = |run: &Self| {
            let mut running = run.hosts[..run.members].iter().filter(|host| host.is_up());
            running.all(|host| host.replica().is_some_and(|one| suspension_of(one).record.mark.is_some()))
        };
        // If the newest replica meets the old ones before they elect a leader, they stop or catch up.
        let has_no_quorum = |run: &Self| {
            2 * run.hosts[..run.members].iter().filter(|host| host.is_up()).count() <= run.members
        };
        self.wait_for("rollback: the suspension", |run| {
            are_marked(run) || has_no_quorum(run) || run.serves()
        })?;
        if !are_marked(self) {
            return self.take_backup();
        }
        self.run_for(SETTLE)?;
        self.end_proxies();
        for at in 0..self.members {
            if self.hosts[at].is_up() {
                self.hosts[at].end(CrashKind::PowerCut);
                self.start_replica(at);
            }
        }
        if !self.run_until(SETTLE, are_marked)? {
            return Err("rollback: a restart has lifted the suspension".into());
        }
        self.coverage.met(Condition::RollbackSuspended);
        self.coverage.met_if(Condition::RestoredClusterRolledBack, self.shop.history().restores > 0);
        self.take_backup()
    }

    /// Returns whether a replica may stop for this reason.
    pub(super) fn is_told_of_old_volume(&self, at: usize, reason: &str) -> bool {
        self.rollback.as_ref().is_some_and(|rollback| rollback.old.contains(&at))
            && reason.contains("older copy")
    }

    /// Checks that no replica serves an outdated state, and that only an old majority suspends the cluster.
    pub(super) fn check_suspensions(&self) -> Result<(), String> {
        for (host, replica) in self.hosts.iter().filter_map(|host| Some((host, host.replica()?))) {
            let own = suspension_of(replica);
            let is_outdated =
                |rollback: &Rollback| !replica.read(|state| state.has_reached(&rollback.witness));
            if !own.awaits_proxies && self.rollback.as_ref().is_some_and(is_outdated) {
                return Err(format!("rollback: replica {} serves an outdated state", host.id()));
            }
            if let Some(mark) =
                own.record.mark.filter(|_| !self.rollback.as_ref().is_some_and(|one| one.is_majority))
            {
                return Err(format!("rollback: a healthy cluster is suspended, because {}", mark.reason));
            }
        }
        Ok(())
    }

    /// Does what an operator must if the cluster has restarted, and its only proxy has lost its directory.
    pub(super) fn resume_after_wipe(&self) {
        let Some(leader) = self.leader().filter(|_| self.faults.is_wiped && self.lnds.len() == 1) else {
            return;
        };
        let own = suspension_of(leader);
        if own.is_comparing() && own.record.expects_head && self.rollback.is_none() {
            self.log(format_args!("the operator resumes the cluster"));
            leader.replica.state().suspension().lift();
        }
    }
}
