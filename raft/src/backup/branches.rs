//! Detects that a backup is of an *abandoned branch*: the replicas' data was rolled back, and the cluster went on from there.
//!
//! Such a backup lacks records that are older than itself, so a restore would not look for them.

use crate::log_chunk::LogChunk;
use crate::machine::State;
use crate::machine::restore::history::Head;
use crate::mutant::{Mutant, planted};
use crate::types::{LogIndex, LogTimeMs};

/// The cause of the gap that such a backup leaves.
pub const ABANDONED_BRANCH: &str = "the replicas' data was rolled back before this backup was saved, so it lacks earlier \
     payments and payouts. Restore a backup from before the rollback instead";

/// What the proxies' records show about the history of a restored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Branches {
    /// Whether the state's generation has had more than one history.
    pub has_fork: bool,
    /// A log time at which another history had records that the state lacks, although the state is newer.
    pub abandoned_ms: Option<LogTimeMs>,
}

/// The progress through one copy of the Raft log, which is read in the order in which it was written.
#[derive(Debug, Default)]
pub struct CopyScan {
    /// The highest index so far, and a log time at which its entry was applied.
    end: (LogIndex, LogTimeMs),
    /// Whether an entry was written again unchanged, so that the writer shares the copy's beginning.
    has_common_entry: bool,
}

impl Branches {
    /// Adds the head of a sealed record.
    pub fn add_head(&mut self, state: &State, head: &Head) {
        if head.origin.generation == state.restore.generation() {
            self.has_fork |= state.has_diverged_from(head);
            if head.origin.time_ms < state.time_ms() && !state.has_reached(head) {
                self.note_abandoned(head.origin.time_ms);
            }
        }
    }

    /// Adds the next chunk of a copy, with the time of its seal. Version 0.9.0 has no term ids, but after a rollback it wrote
    /// entries again that are newer than the copy's end was.
    pub fn add_chunk(&mut self, state: &State, scan: &mut CopyScan, chunk: &LogChunk, time_ms: LogTimeMs) {
        self.add_head(state, &chunk.head(time_ms));
        if chunk.generation != state.restore.generation() {
            return;
        }
        let (end_index, end_ms) = scan.end;
        let repeated = chunk.entries.iter().take_while(|entry| entry.at.index <= end_index);
        for entry_ms in repeated.filter_map(|entry| Some(entry.envelope().ok()??.time_ms)) {
            if entry_ms <= end_ms {
                scan.has_common_entry = true;
            } else if scan.has_common_entry {
                self.has_fork = true;
                if entry_ms <= state.time_ms() {
                    self.note_abandoned(end_ms);
                }
            }
        }
        if chunk.indexes().1 > end_index {
            *scan = CopyScan { end: (chunk.indexes().1, time_ms), has_common_entry: false };
        }
    }

    /// Records that the state lacks something from this log time.
    pub fn note_abandoned(&mut self, time_ms: LogTimeMs) {
        if !planted(Mutant::RestoreTrustsBranch) {
            self.has_fork = true;
            self.abandoned_ms = Some(self.abandoned_ms.map_or(time_ms, |known_ms| known_ms.min(time_ms)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::MemoryArchive;
    use crate::log_chunk::CopiedEntry;
    use crate::machine::{Command, Envelope, LogPosition};

    /// Returns the state after ticks at these times, and a chunk of version 0.9.0 for each tick.
    fn history(times_ms: &[LogTimeMs]) -> (State, Vec<(LogChunk, LogTimeMs)>) {
        let (mut state, mut chunks) = (State::default(), Vec::new());
        for (index, time_ms) in (1..).zip(times_ms.iter().copied()) {
            let at = LogPosition { term: 1, index };
            let envelope = Envelope { format: 1, time_ms, request_id: None, command: Command::Tick };
            state.apply(at, Some(&envelope), &MemoryArchive::default()).unwrap();
            let entries = vec![CopiedEntry { at, command: Some(postcard::to_vec(&envelope).unwrap()) }];
            chunks.push((LogChunk { entries, ..LogChunk::new(&state, &[], None) }, time_ms));
        }
        (state, chunks)
    }

    fn scan(state: &State, copy: &[&[(LogChunk, LogTimeMs)]]) -> (bool, Option<LogTimeMs>) {
        let (mut branches, mut scan) = (Branches::default(), CopyScan::default());
        for (chunk, time_ms) in copy.concat() {
            branches.add_chunk(state, &mut scan, &chunk, time_ms);
        }
        (branches.has_fork, branches.abandoned_ms)
    }

    #[test]
    fn a_backup_by_version_0_9_is_abandoned_only_if_it_follows_the_rollback() {
        let ((common, _), (lost, lost_copy)) = (history(&[10, 20]), history(&[10, 20, 30, 40]));
        let ((behind, _), (ahead, branch_copy)) = (history(&[10, 20, 90]), history(&[10, 20, 90, 91, 92]));
        assert_eq!(scan(&behind, &[&lost_copy]), (true, Some(40)), "the branch never wrote to this proxy");
        assert_eq!(scan(&ahead, &[&lost_copy, &branch_copy]), (true, Some(40)));
        for state in [&common, &lost] {
            assert_eq!(scan(state, &[&lost_copy, &branch_copy]), (true, None));
            assert_eq!(scan(state, &[&lost_copy, &lost_copy]), (false, None), "a new owner repeats entries");
        }
    }

    #[test]
    fn a_cluster_that_was_bootstrapped_again_is_no_branch() {
        let ((_, first_copy), (second, second_copy)) = (history(&[10, 20]), history(&[90, 91, 92]));
        assert_eq!(scan(&second, &[&first_copy, &second_copy]), (false, None));
    }
}
