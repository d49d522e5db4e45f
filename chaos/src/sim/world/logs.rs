//! Checks Raft's safety properties against the durable disk contents. Replicas report what is committed and which of
//! them is the leader, and the disks show whether those reports are justified.
//!
//! * If two logs have an entry with the same index and term, they agree on that entry and on all earlier ones.
//! * A committed entry is durable on a quorum of voters when it is first reported, is the same on all replicas, is
//!   never replaced in a later term, and is deleted only once a snapshot covers it.
//! * A leader has every entry committed in earlier terms, and its own vote and those of a quorum are durable.
//! * A durable vote never regresses, and it is durable before any entry of its term.
//!
//! `disk` models the synced part of one log. `replay` applies the log again from its first entry.

mod disk;
mod replay;

use crate::sim::disk::LogEvent;
use crate::sim::time::SimTime;
use bytes::Bytes;
use disk::DurableLog;
use mux_raft::machine::LogPosition;
use mux_raft::store::{Change, InspectedEntry, InspectedMark};
use mux_raft::types::{LogIndex, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// One set of voters, or the old and new sets during joint consensus.
type Voters = Vec<BTreeSet<ReplicaId>>;

/// The durable contents of all Raft logs, and the checks on them.
#[derive(Debug, Default)]
pub(super) struct LogChecker {
    disks: Vec<DurableLog>,
    /// The last contents of wiped disks. Their acknowledgements may have counted toward a quorum before the wipe.
    lost: Vec<DurableLog>,
    /// Every entry that was ever durable on any disk, with the term of its predecessor if known.
    entries: BTreeMap<(LogIndex, u64), (Bytes, Option<u64>)>,
    /// The time at which each entry first became durable.
    since: BTreeMap<(LogIndex, u64), SimTime>,
    now: SimTime,
    /// The voters of each membership entry.
    voters: BTreeMap<(LogIndex, u64), Voters>,
    /// The committed entries, by index and without gaps.
    committed: Vec<CommittedEntry>,
    /// The reported commit positions that have not been checked against the disks yet.
    heard: Vec<(ReplicaId, LogPosition)>,
    problems: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
struct CommittedEntry {
    /// The entry's term, or `None` if the entry survives only in snapshots.
    term: Option<u64>,
    /// The highest term of any durable vote when the entry was first reported as committed. Leaders of later terms must
    /// have the entry. Leaders of earlier terms need not have it, even if their term is later than the entry's own
    /// (Raft paper, figure 8).
    known_in: u64,
}

#[derive(Debug)]
enum DecodedChange {
    Entry(InspectedEntry, Bytes),
    Deleted(LogIndex),
    Mark(InspectedMark),
}

impl DecodedChange {
    fn read(change: Change) -> Result<Self, String> {
        let noted = match change {
            Change::Put(record) => {
                InspectedEntry::read(&record).map(|entry| Self::Entry(entry, record.bytes))
            }
            Change::Delete { index, .. } => Ok(Self::Deleted(index)),
            Change::Mark(mark, bytes) => InspectedMark::read(mark, &bytes).map(Self::Mark),
        };
        noted.map_err(|error| error.to_string())
    }
}

/// Returns whether `has` holds for a majority of each voter set.
fn is_quorum<'a>(
    mut sets: impl Iterator<Item = &'a BTreeSet<ReplicaId>>,
    has: impl Fn(ReplicaId) -> bool,
) -> bool {
    sets.all(|set| set.iter().filter(|id| has(**id)).count() * 2 > set.len())
}

fn describe(at: LogPosition) -> String {
    format!("entry {} of term {}", at.index, at.term)
}

impl LogChecker {
    pub(super) fn new(replicas: usize) -> Self {
        Self { disks: vec![DurableLog::default(); replicas], ..Self::default() }
    }

    /// Returns the violations since the previous call.
    pub(super) fn take_problems(&mut self) -> Vec<String> {
        std::mem::take(&mut self.problems)
    }

    /// Returns the durable term on a disk. A replica that starts from this disk must not be in an earlier term.
    pub(super) fn term_of(&self, at: usize) -> u64 {
        self.disks.get(at).map_or(0, |disk| disk.vote.term)
    }

    pub(super) fn may_vote(&self, at: usize) -> bool {
        self.disks.get(at).is_some_and(DurableLog::may_vote)
    }

    /// Applies and checks the new events of a replica's disk.
    pub(super) fn check(&mut self, now: SimTime, at: usize, id: ReplicaId, new_events: Vec<LogEvent>) {
        self.now = now;
        let Some(mut disk) = self.disks.get_mut(at).map(std::mem::take) else { return };
        if disk.id == 0 {
            disk.id = id;
        }
        for new_events in new_events {
            match new_events {
                LogEvent::SyncTook(_) => {}
                LogEvent::Wiped => self.lost.push(std::mem::replace(&mut disk, DurableLog::of(id))),
                LogEvent::Synced(changes) => {
                    for change in changes {
                        let noted = DecodedChange::read(change)
                            .and_then(|noted| self.record_change(&mut disk, noted));
                        if let Err(problem) = noted {
                            self.problems.push(format!("the Raft log of replica {id}: {problem}"));
                        }
                    }
                }
            }
        }
        // A replica that rejoined with an empty disk continues under its new ID.
        disk.id = id;
        self.disks[at] = disk;
    }

    fn record_change(&mut self, disk: &mut DurableLog, noted: DecodedChange) -> Result<(), String> {
        match noted {
            DecodedChange::Entry(entry, bytes) => self.put(disk, entry, bytes),
            DecodedChange::Deleted(index) => match disk.delete(index) {
                Some(term) if self.committed_at(index) == Some(term) => Err(format!(
                    "{} was deleted although it is committed",
                    describe(LogPosition { term, index })
                )),
                _ => Ok(()),
            },
            DecodedChange::Mark(InspectedMark::Vote(vote)) => disk.vote(vote),
            DecodedChange::Mark(InspectedMark::Committed(at)) => {
                self.heard.extend(at.map(|at| (disk.id, at)));
                Ok(())
            }
            DecodedChange::Mark(InspectedMark::Purged(at)) => {
                self.heard.extend(at.map(|at| (disk.id, at)));
                at.map_or(Ok(()), |at| disk.purge(at))
            }
            DecodedChange::Mark(InspectedMark::Probation(until)) => {
                disk.learns = until.is_some();
                Ok(())
            }
        }
    }

    fn put(
        &mut self,
        disk: &mut DurableLog,
        InspectedEntry { at, voters }: InspectedEntry,
        bytes: Bytes,
    ) -> Result<(), String> {
        let before = disk.put(at)?;
        if let Some(CommittedEntry { term: Some(committed), known_in }) = self.committed_in(at.index)
            && committed < at.term
            && known_in < at.term
        {
            return Err(format!("{} replaced a committed entry of term {committed}", describe(at)));
        }
        self.voters.extend(voters.map(|voters| ((at.index, at.term), voters)));
        self.since.entry((at.index, at.term)).or_insert(self.now);
        let (first, term_before) =
            self.entries.entry((at.index, at.term)).or_insert_with(|| (bytes.clone(), before));
        if *first != bytes {
            return Err(format!("{} differs from its copy in another log", describe(at)));
        }
        match (*term_before, before) {
            (Some(theirs), Some(here)) if theirs != here => Err(format!(
                "{} follows an entry of term {here} in this log, but an entry of term {theirs} in another log",
                describe(at)
            )),
            (None, Some(here)) => {
                *term_before = Some(here);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns the earliest time at which a committed entry in this range became durable on any disk.
    pub(super) fn first_durable(&self, entries: RangeInclusive<LogIndex>) -> Option<SimTime> {
        let times = self.since.range((*entries.start(), 0)..=(*entries.end(), u64::MAX));
        times.filter(|(at, _)| self.is_committed(**at)).map(|(_, time)| *time).min()
    }

    fn committed_in(&self, index: LogIndex) -> Option<CommittedEntry> {
        self.committed.get(usize::try_from(index).ok()?).copied()
    }

    fn committed_at(&self, index: LogIndex) -> Option<u64> {
        self.committed_in(index)?.term
    }

    fn is_committed(&self, (index, term): (LogIndex, u64)) -> bool {
        self.committed_at(index) == Some(term)
    }

    /// Records that a replica has applied all entries up to this one.
    pub(super) fn applied(&mut self, id: ReplicaId, at: LogPosition) {
        if at.index > 0 {
            self.heard.push((id, at));
        }
    }

    /// Checks the reported commits against the disks. Call this after the events of all disks have been applied.
    pub(super) fn check_committed(&mut self) {
        let mut heard = std::mem::take(&mut self.heard);
        heard.sort_by_key(|(_, at)| at.index);
        for (id, at) in heard {
            if let Err(problem) = self.commit(id, at) {
                self.problems.push(problem);
                return;
            }
        }
    }

    fn commit(&mut self, id: ReplicaId, at: LogPosition) -> Result<(), String> {
        loop {
            let next = u64::try_from(self.committed.len()).unwrap_or(u64::MAX);
            if next > at.index {
                break;
            }
            let term = self.term_at_a_quorum(next).map_err(|have| {
                format!(
                    "replica {id} reports {} as committed, but entry {next} is durable only on {have}",
                    describe(at)
                )
            })?;
            // If only snapshots have the entry, take its term from the report.
            let term = term.or_else(|| (next == at.index).then_some(at.term));
            let known_in = self.all_disks().map(|disk| disk.vote.term).max().unwrap_or(u64::MAX);
            self.committed.push(CommittedEntry { term, known_in });
        }
        match self.committed_at(at.index) {
            Some(term) if term != at.term => Err(format!(
                "replica {id} reports {} as committed, but the committed entry at that index has term {term}",
                describe(at)
            )),
            _ => Ok(()),
        }
    }

    /// Returns the term of the entry that a quorum has at this index, or `None` if some of them have it only in a
    /// snapshot.
    fn term_at_a_quorum(&self, index: LogIndex) -> Result<Option<u64>, String> {
        let terms: BTreeSet<u64> = self.all_disks().filter_map(|disk| disk.term_at(index)).collect();
        let durable = |has: &dyn Fn(&DurableLog, u64) -> bool| {
            terms.iter().copied().find(|term| self.is_durable(index, *term, |disk| has(disk, *term)))
        };
        if let Some(term) = durable(&|disk, term| disk.term_at(index) == Some(term)) {
            return Ok(Some(term));
        }
        let in_snapshots = |disk: &DurableLog| disk.has_purged(index);
        if self.is_durable(index, u64::MAX, in_snapshots)
            || durable(&|disk, term| disk.has(index, term)).is_some()
        {
            return Ok(None);
        }
        let has = |disk: &DurableLog| disk.term_at(index).map(|term| format!("{} (term {term})", disk.id));
        let have: Vec<String> = self.all_disks().filter_map(has).collect();
        Err(format!("[{}]", have.join(", ")))
    }

    /// Returns whether an entry is durable on a quorum of any membership that could have been in effect at its commit:
    /// the latest membership at or before its index, or a later one that was already in the leader's log.
    fn is_durable(&self, index: LogIndex, term: u64, has: impl Fn(&DurableLog) -> bool) -> bool {
        let has = |id| self.all_disks().any(|disk| disk.id == id && has(disk));
        let own = self.voters.get(&(index, term));
        let earlier =
            || self.voters.range(..(index, 0)).rev().find(|(at, _)| self.is_committed(**at)).map(|(_, v)| v);
        let later = self.voters.range((index.saturating_add(1), 0)..).map(|(_, voters)| voters);
        if own.into_iter().chain(later).any(|voters| is_quorum(voters.iter(), has)) {
            return true;
        }
        match earlier().filter(|_| own.is_none()).map(Vec::as_slice) {
            // A leader removes one of an even number of voters without a joint configuration, and uses the new set before
            // it is durable. Half of the former set is enough, because every election of that set includes one of them.
            Some([set]) => set.iter().filter(|id| has(**id)).count() * 2 >= set.len(),
            // Once a joint configuration is committed, the leader may already have moved on to the new voter set alone.
            Some(joint) => is_quorum(joint.last().into_iter(), has),
            None => false,
        }
    }

    fn all_disks(&self) -> impl Iterator<Item = &DurableLog> {
        self.disks.iter().chain(&self.lost)
    }

    /// Checks a replica that is seen as the leader of a term for the first time.
    pub(super) fn leads(&mut self, at: usize, term: u64) {
        let Some(disk) = self.disks.get(at) else { return };
        // Skip the check if a later term has begun, because this leader need not have entries committed since then.
        if self.all_disks().any(|other| other.vote.term > term) {
            return;
        }
        let id = disk.id;
        if disk.vote.term < term {
            let known = disk.vote.term;
            return self
                .problems
                .push(format!("replica {id} is leader in term {term}, but its durable term is {known}"));
        }
        let committed = self.committed.iter().zip(0..).filter(|(entry, _)| entry.known_in < term);
        let committed = committed.filter_map(|(entry, index)| Some((index, entry.term?)));
        let mut missing = committed.filter(|(at, of)| !disk.has(*at, *of));
        let missing = missing.next().map(|(index, term)| LogPosition { term, index });
        let voted = |id| self.all_disks().any(|disk| disk.id == id && disk.vote.term >= term);
        let elected = self.electors(disk, term).is_none_or(|voters| is_quorum(voters.iter(), voted));
        if let Some(missing) = missing {
            let missing = describe(missing);
            self.problems
                .push(format!("replica {id} is leader in term {term} but lacks the committed {missing}"));
        }
        if !elected {
            self.problems
                .push(format!("replica {id} is leader in term {term} without a quorum of durable votes"));
        }
    }

    /// Returns the voters that elected this log's replica: the last membership in its log before `term`.
    fn electors(&self, disk: &DurableLog, term: u64) -> Option<&Voters> {
        let in_it = |(index, of): (LogIndex, u64)| {
            disk.term_at(index) == Some(of) || (disk.has_purged(index) && self.is_committed((index, of)))
        };
        self.voters.iter().rev().find(|(at, _)| at.1 < term && in_it(**at)).map(|(_, voters)| voters)
    }
}

#[cfg(test)]
mod tests;
