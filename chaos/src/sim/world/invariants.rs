use super::environment::{Environment, Violations};
use super::replica_host::{ReplicaHost, RunningReplica};
use super::{logs::LogChecker, wall_clocks::LogTimeChecker};
use crate::sim::coverage::{Condition, Coverage};
use crate::sim::{disk::LogEvent, panics, time::SimTime};
use mux_raft::consensus::RaftStatus;
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::machine::{LogPosition, State};
use mux_raft::types::{LogIndex, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Checks the replicas' invariants after every tick.
#[derive(Debug, Default)]
pub(super) struct InvariantChecker {
    replicas: Vec<ObservedStatus>,
    logs: LogChecker,
    clocks: LogTimeChecker,
    election: Duration,
    leaders: BTreeMap<u64, ReplicaId>,
    /// The state hash at each index, and the first replica that was observed with it.
    states: BTreeMap<LogIndex, ([u8; 32], ReplicaId)>,
    healing_since: Option<SimTime>,
    healed_in_ms: Option<u64>,
    violations: Violations,
}

#[derive(Clone, Copy, Debug, Default)]
struct ObservedStatus {
    term: u64,
    led: bool,
    applied: LogIndex,
    last_log_index: LogIndex,
    committed: LogIndex,
    snapshot: LogIndex,
    purged: LogIndex,
    level: u16,
}

impl InvariantChecker {
    /// Creates the checker. `election` is the maximum election timeout; a longer sync counts as a slow disk.
    pub(super) fn new(replicas: usize, election: Duration, violations: Violations) -> Self {
        Self {
            replicas: vec![ObservedStatus::default(); replicas],
            logs: LogChecker::new(replicas),
            clocks: LogTimeChecker::new(replicas),
            election,
            violations,
            ..Self::default()
        }
    }

    /// Returns the number of terms that had a leader.
    pub(super) fn terms(&self) -> u64 {
        u64::try_from(self.leaders.len()).unwrap_or(u64::MAX)
    }

    /// Returns the highest index that any replica has applied.
    pub(super) fn entries(&self) -> u64 {
        self.states.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub(super) fn first_durable(&self, entries: RangeInclusive<LogIndex>) -> Option<SimTime> {
        self.logs.first_durable(entries)
    }

    pub(super) fn may_vote(&self, at: usize) -> bool {
        self.logs.may_vote(at)
    }

    /// Returns whether all replicas may vote, so that the loss of any one is safe.
    pub(super) fn all_may_vote(&self) -> bool {
        (0..self.replicas.len()).all(|at| self.may_vote(at))
    }

    pub(super) fn replay(&self, upto: LogPosition, coverage: &Coverage) -> Result<State, String> {
        self.logs.replay(upto, coverage)
    }

    pub(super) fn healed_in_ms(&self) -> Option<u64> {
        self.healed_in_ms
    }

    /// Records the time at which all faults ended.
    pub(super) fn begin_recovery(&mut self, now: SimTime) {
        self.healing_since = Some(now);
    }

    /// Records the time at which all replicas converged.
    pub(super) fn end_recovery(&mut self, now: SimTime) {
        let since = self.healing_since.map(|since| now.since(since).as_millis());
        self.healed_in_ms = since.and_then(|ms| u64::try_from(ms).ok());
    }

    /// Forgets everything about a replica that lost its disk.
    pub(super) fn wiped(&mut self, at: usize) {
        if let Some(known) = self.replicas.get_mut(at) {
            *known = ObservedStatus::default();
        }
    }

    /// Forgets a crashed replica's status, except for its durable term.
    pub(super) fn process_ended(&mut self, at: usize) {
        if let Some(known) = self.replicas.get_mut(at) {
            *known = ObservedStatus { term: self.logs.term_of(at), ..ObservedStatus::default() };
        }
    }

    /// Checks all changes since the previous tick.
    pub(super) fn check(&mut self, env: &mut Environment) {
        let (now, Environment { hosts, trace, coverage, .. }) = (env.now, env);
        if let Some(panic) = panics::take() {
            self.violations.add(now, format!("a task panicked: {panic}"));
        }
        for (at, host) in hosts.iter().enumerate() {
            let new_events = host.disk().take_events();
            let is_slow = |one: &&LogEvent| matches!(one, LogEvent::SyncTook(took) if *took > self.election);
            let slow = new_events.iter().filter(is_slow).count();
            coverage.met_times(Condition::DiskSlow, u64::try_from(slow).unwrap_or(u64::MAX));
            self.logs.check(now, at, host.id(), new_events);
            self.clocks.record_offset(at, host.wall_offset_ms());
        }
        for (at, host) in hosts.iter_mut().enumerate() {
            let (id, column) = (host.id(), host.column());
            let (host_level, upgraded) = (host.feature_level_max(), host.was_upgraded());
            let Some(seen) = host.seen() else { continue };
            let Some(mut known) = self.replicas.get(at).copied() else { continue };
            let before = known;
            if seen.status.has_changed().unwrap_or(false) {
                let status = seen.status.borrow_and_update().clone();
                self.check_status(now, at, id, &status, &mut known);
            }
            if seen.applied.has_changed().unwrap_or(false) {
                if self.check_level(now, id, seen, host_level, &mut known) {
                    coverage.met_if(Condition::LevelRose, upgraded);
                    trace.event(now, column, format_args!("feature level {}", known.level));
                }
                let hash = self.check_state(now, id, seen, &mut known);
                trace.digest(now, column, &[b"applied", &known.applied.to_be_bytes(), &hash]);
            }
            if known.snapshot > before.last_log_index && before.last_log_index > 0 {
                coverage.met(Condition::SnapshotInstalled);
                trace.event(now, column, format_args!("installed a snapshot at index {}", known.snapshot));
            }
            if known.led != before.led {
                let what = if known.led { "leads" } else { "steps down" };
                trace.event(now, column, format_args!("{what}, term {}", known.term));
            }
            self.replicas[at] = known;
        }
        self.logs.check_committed();
        for problem in self.logs.take_problems() {
            self.violations.add(now, problem);
        }
    }

    fn check_status(
        &mut self,
        now: SimTime,
        at: usize,
        id: ReplicaId,
        status: &RaftStatus,
        known: &mut ObservedStatus,
    ) {
        // A newly started process has an empty status.
        if status.members.is_empty() {
            return;
        }
        self.clocks.record_voters(status.members.values().filter(|member| member.voter).count());
        let (term, leads) = (status.term, status.leads);
        let (committed, last) = (status.committed, status.last_log_index);
        let (snapshot, purged) = (status.snapshot, status.purged);
        if term < known.term {
            self.violations.add(now, format!("replica {id} regressed from term {} to {term}", known.term));
        }
        // The last log index needs no check here. `LogChecker` verifies against the disks that committed entries are durable.
        if purged > snapshot || snapshot > committed {
            let ends = format!("purged {purged}, snapshot {snapshot}, committed {committed}");
            self.violations
                .add(now, format!("replica {id} violates purged <= snapshot <= committed: {ends}"));
        }
        for (what, before, is) in [
            ("committed", known.committed, committed),
            ("snapshot", known.snapshot, snapshot),
            ("purged", known.purged, purged),
        ] {
            if is < before {
                self.violations
                    .add(now, format!("replica {id} regressed from {what} index {before} to {is}"));
            }
        }
        if leads {
            let is_new = !self.leaders.contains_key(&term);
            let leader = *self.leaders.entry(term).or_insert(id);
            if leader != id {
                self.violations
                    .add(now, format!("replicas {leader} and {id} are both leader in term {term}"));
            }
            if is_new {
                self.logs.leads(at, term);
            }
        }
        (known.term, known.led) = (term, leads);
        (known.last_log_index, known.committed) = (last, committed);
        (known.snapshot, known.purged) = (snapshot, purged);
    }

    fn check_state(
        &mut self,
        now: SimTime,
        id: ReplicaId,
        seen: &mut RunningReplica,
        known: &mut ObservedStatus,
    ) -> [u8; 32] {
        seen.applied.borrow_and_update();
        let read = |state: &State| (state.applied(), state.chain_hash(), state.time_ms());
        let (at, hash, time_ms) = seen.read(read);
        if let Some(wrong) = self.clocks.check(now, time_ms) {
            self.violations.add(now, format!("replica {id}: {wrong}"));
        }
        self.logs.applied(id, at);
        self.check_applied(now, id, at.index, hash, known);
        hash
    }

    fn check_applied(
        &mut self,
        now: SimTime,
        id: ReplicaId,
        index: LogIndex,
        hash: [u8; 32],
        known: &mut ObservedStatus,
    ) {
        if index < known.applied {
            self.violations
                .add(now, format!("replica {id} regressed from applied index {} to {index}", known.applied));
        }
        known.applied = index;
        let (first, who) = *self.states.entry(index).or_insert((hash, id));
        if first != hash {
            self.violations
                .add(now, format!("the states of replicas {who} and {id} diverged after entry {index}"));
        }
    }

    /// Checks that the replica's version supports the feature level, and returns whether the level rose.
    fn check_level(
        &mut self,
        now: SimTime,
        id: ReplicaId,
        seen: &RunningReplica,
        knows: u16,
        known: &mut ObservedStatus,
    ) -> bool {
        let level = seen.read(State::feature_level);
        if level > knows {
            self.violations.add(
                now,
                format!("replica {id} is at feature level {level} but supports only up to {knows}"),
            );
        }
        let rose = known.level > 0 && level > known.level;
        known.level = level;
        rose
    }

    /// Checks that all replicas are running, agree on the leader and have the same state. The error describes what is
    /// missing.
    pub(super) fn converged(&self, hosts: &[ReplicaHost]) -> Result<(), String> {
        let mut positions = Vec::new();
        let mut leader = None;
        let ids: BTreeSet<ReplicaId> = hosts.iter().map(ReplicaHost::id).collect();
        for host in hosts {
            let id = host.id();
            let seen = host.replica().ok_or_else(|| format!("replica {id} is not running"))?;
            let status = seen.status.borrow();
            if !status.quorum || status.leader.is_none() {
                return Err(format!("replica {id} has no leader"));
            }
            let first = *leader.get_or_insert(status.leader);
            if first != status.leader {
                return Err(format!(
                    "replica {id} follows leader {:?}, but another replica follows {first:?}",
                    status.leader
                ));
            }
            if !status.members.iter().all(|(_, member)| member.voter)
                || !status.members.keys().copied().eq(ids.iter().copied())
            {
                return Err(format!(
                    "replica {id} has unexpected or non-voting members: {:?}",
                    status.members.keys()
                ));
            }
            if status.feature_level < COMMAND_FORMAT {
                return Err(format!("replica {id} is still at feature level {}", status.feature_level));
            }
            let (applied, hash) = seen.read(|state| (state.applied(), state.chain_hash()));
            // A former leader may have acknowledged entries just before it crashed. They are certain to be applied only
            // after an entry of the current term.
            if applied.term != status.term {
                return Err(format!("replica {id} has not applied any entry of term {}", status.term));
            }
            positions.push((applied.index, hash));
        }
        let once = self.entries();
        match positions.first() {
            Some((index, _)) if *index < once => {
                Err(format!("entry {once} was applied earlier, but the applied index is now {index}"))
            }
            Some(first) if positions.iter().any(|other| other != first) => {
                let indices: Vec<u64> = positions.iter().map(|(index, _)| *index).collect();
                Err(format!("the replicas' states differ, at applied indices {indices:?}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
