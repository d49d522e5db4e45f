//! Identifies the history that led to a state, so that a cluster notices when its data was rolled back.
//!
//! Indexes and terms do not identify it, because a rolled-back cluster uses them again. From feature level 14 on, each
//! leader therefore adds a random id to the first commands of its term, and the state keeps these ids.

use super::command::Command;
use super::level;
use super::receipt::RecordOrigin;
use super::state::{LogPosition, State};
use crate::mutant::{Mutant, planted};
use crate::types::LogIndex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The number of terms whose ids are kept. A head from before them is compared by its index.
const TERMS_MAX: usize = 4_096;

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
pub(super) struct TermIds {
    /// The last command of each term, oldest first.
    ends: VecDeque<TermEntry>,
    /// The Raft term of the last element of `ends`.
    term: u64,
    /// The index of the first command that had an id, or 0.
    since: LogIndex,
    /// The last index of the terms that were removed from `ends`.
    forgotten: LogIndex,
}

impl TermIds {
    /// Notes an applied command. The first id of a term counts.
    pub(super) fn note_command(&mut self, at: LogPosition, id: Option<TermId>) {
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

    fn contains(&self, head: &Head) -> bool {
        let Some(command) = head.last_command else {
            return self.since == 0 || head.origin.index < self.since;
        };
        command.index <= self.forgotten
            || self.ends.iter().rev().any(|end| end.id == command.id && end.index >= command.index)
    }
}

impl State {
    /// Returns how far this state's history has come.
    #[must_use]
    pub fn head(&self) -> Head {
        Head { origin: self.origin(), last_command: self.term_ids.ends.back().copied() }
    }

    /// Returns whether this state's history contains a head of its own generation, or of the one that it was restored from.
    ///
    /// Without ids, the log time matters as much as the index: the blank entries of new leaders advance only the index.
    #[must_use]
    pub fn has_reached(&self, head: &Head) -> bool {
        let ends = [Some(self.origin()), self.parent_origin()];
        let is_within = |end: RecordOrigin| {
            head.origin.generation == end.generation
                && head.origin.index <= end.index
                && head.origin.time_ms <= end.time_ms
        };
        ends.into_iter().flatten().any(is_within)
            && (self.term_ids.contains(head) || planted(Mutant::HeadIgnoresTermIds))
    }

    /// Returns whether a head of this generation is from another history, which no later entry can change.
    #[must_use]
    pub fn has_diverged_from(&self, head: &Head) -> bool {
        let ends = head.last_command.zip(self.head().last_command);
        ends.is_some_and(|(theirs, own)| theirs.index <= own.index) && !self.term_ids.contains(head)
    }

    /// Returns whether the leader of this term must add an id to its next command.
    #[must_use]
    pub fn lacks_term_id(&self, term: u64) -> bool {
        self.feature_level() >= level::HEADS && self.term_ids.term != term
    }
}

impl Command {
    /// Adds the id of the leader's term, and keeps the rest of the extension.
    #[must_use]
    pub fn with_term_id(self, id: TermId) -> Self {
        let mut extension = self.extension().cloned().unwrap_or_default();
        extension.term_id = Some(id);
        self.with_extension(extension)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Envelope;
    use crate::machine::archive::EmptyArchive;

    /// Applies a blank entry, and then ticks, as the leader of a new term would.
    fn lead(state: &mut State, term: u64, id: u64, ticks: u64) {
        let next = |state: &State| LogPosition { term, index: state.applied().index.saturating_add(1) };
        state.apply(next(state), None, &EmptyArchive).unwrap();
        for _ in 0..ticks {
            let command = if state.lacks_term_id(term) {
                Command::Tick.with_term_id(TermId(id))
            } else {
                Command::Tick
            };
            let time_ms = state.time_ms().saturating_add(1_000);
            let envelope = Envelope { format: command.level(), time_ms, request_id: None, command };
            state.apply(next(state), Some(&envelope), &EmptyArchive).unwrap();
        }
    }

    fn at_level(level: u16) -> State {
        let mut state = State::default();
        state.extended.level = level;
        state
    }

    #[test]
    fn a_rolled_back_state_never_reaches_the_lost_head_although_it_reuses_terms_and_indexes() {
        let mut lost = at_level(level::HEADS);
        lead(&mut lost, 1, 11, 3);
        let (mut copy, common) = (State::decode_snapshot(&lost.encode_snapshot()).unwrap(), lost.head());
        lead(&mut lost, 2, 12, 1);
        assert!(!copy.has_reached(&lost.head()) && !copy.has_diverged_from(&lost.head()), "it may only lag");
        lead(&mut copy, 2, 13, 9);
        assert!(!copy.has_reached(&lost.head()) && copy.has_diverged_from(&lost.head()));
        assert!([&lost, &copy].iter().all(|one| one.has_reached(&common) && !one.has_diverged_from(&common)));
    }

    #[test]
    fn blank_entries_do_not_reach_a_head_without_an_id() {
        let mut lost = at_level(level::LINEAGE);
        lead(&mut lost, 1, 0, 3);
        let (mut copy, common) = (lost.clone(), lost.head());
        lead(&mut lost, 2, 0, 1);
        (2..9).for_each(|term| lead(&mut copy, term, 0, 0));
        assert!(copy.has_reached(&common) && !copy.has_reached(&lost.head()));
    }

    #[test]
    fn a_head_without_an_id_is_foreign_once_the_history_has_ids() {
        let (mut old, mut own) = (at_level(level::LINEAGE), at_level(level::HEADS));
        lead(&mut old, 1, 0, 3);
        lead(&mut own, 1, 11, 9);
        assert!(!own.has_reached(&old.head()));
    }

    #[test]
    fn the_ids_are_bounded_and_a_forgotten_term_counts_as_reached() {
        let mut state = at_level(level::HEADS);
        lead(&mut state, 1, 1, 1);
        let first = state.head();
        (2..TERMS_MAX as u64 + 9).for_each(|term| lead(&mut state, term, term, 1));
        assert!(state.term_ids.ends.len() == TERMS_MAX && state.has_reached(&first));
    }
}
