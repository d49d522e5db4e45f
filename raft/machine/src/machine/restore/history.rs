//! Identifies the history that led to a state, so that a cluster notices when its data was rolled back.
//!
//! Indexes and terms do not identify it, because a rolled-back cluster uses them again. From feature level 14 on, each
//! leader therefore adds a random id to the first commands of its term, and the state keeps these ids.

use crate::machine::model::LogPosition;
use crate::types::{LogIndex, LogTimeMs};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The number of terms whose ids are kept. A head from before them is compared by its index.
pub(crate) const TERMS_MAX: usize = 4_096;

/// The random id of one leader's term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TermId(pub u64);

/// A committed command, named so that no other history has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermEntry {
    /// The id of the term in which the command was proposed.
    pub id: TermId,
    /// The command's index.
    pub index: LogIndex,
}

/// A point in the history of a cluster and its restores. Later points compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordOrigin {
    /// The log time.
    pub time_ms: LogTimeMs,
    /// The cluster's [generation](super::Restore::generation).
    pub generation: u64,
    /// The index of the last applied entry.
    pub index: LogIndex,
}

impl RecordOrigin {
    /// Returns whether a backup lacks this point. It lacks all of a later generation, even one whose clock was behind.
    pub fn follows(self, backup: Self) -> bool {
        self > backup || self.generation > backup.generation
    }
}

/// How far a history had come when a replica read its applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The generation, the index and the log time.
    pub origin: RecordOrigin,
    /// The last command. `None` below feature level 14.
    pub last_command: Option<TermEntry>,
}

/// The snapshot section with the ids of the latest terms. A restore keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TermIds {
    /// The last command of each term, oldest first.
    pub(crate) ends: VecDeque<TermEntry>,
    /// The Raft term of the last element of `ends`.
    pub(crate) term: u64,
    /// The index of the first command that had an id, or 0.
    since: LogIndex,
    /// The last index of the terms that were removed from `ends`.
    forgotten: LogIndex,
}

impl TermIds {
    /// Notes an applied command. The first id of a term counts.
    pub(crate) fn note_command(&mut self, at: LogPosition, id: Option<TermId>) {
        match (self.ends.back_mut(), id) {
            (Some(end), _) if self.term == at.term => end.index = at.index,
            (_, Some(id)) => {
                self.ends.push_back(TermEntry { id, index: at.index });
                self.term = at.term;
                if self.since == 0 {
                    self.since = at.index;
                }
                if self.ends.len() > TERMS_MAX {
                    self.forgotten = self.ends.pop_front().map_or(0, |oldest| oldest.index);
                }
            }
            (_, None) => {}
        }
    }

    pub(crate) fn contains(&self, head: &Head) -> bool {
        let Some(command) = head.last_command else {
            return self.since == 0 || head.origin.index < self.since;
        };
        command.index <= self.forgotten
            || self.ends.iter().rev().any(|end| end.id == command.id && end.index >= command.index)
    }
}
