//! Compares the history of this state with the heads that the proxies keep.

use crate::machine::restore::history::{Head, RecordOrigin};
use crate::machine::state::State;
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, NodePubkey};

impl State {
    /// Returns how far this state's history has come.
    #[must_use]
    pub fn head(&self) -> Head {
        Head { origin: self.origin(), last_command: self.restore.term_ids.ends.back().copied() }
    }

    /// Returns whether this state's history contains a head of its own generation, or of the one that it was restored from.
    ///
    /// Without ids, the log time matters as much as the index: the blank entries of new leaders advance only the index.
    #[must_use]
    pub fn has_reached(&self, head: &Head) -> bool {
        let ends = [Some(self.origin()), self.restore.parent_origin()];
        let is_within = |end: RecordOrigin| {
            head.origin.generation == end.generation
                && head.origin.index <= end.index
                && head.origin.time_ms <= end.time_ms
        };
        ends.into_iter().flatten().any(is_within)
            && (self.restore.term_ids.contains(head) || planted(Mutant::HeadIgnoresTermIds))
    }

    /// Returns whether a head of this generation is from another history, which no later entry can change.
    #[must_use]
    pub fn has_diverged_from(&self, head: &Head) -> bool {
        let ends = head.last_command.zip(self.head().last_command);
        ends.is_some_and(|(theirs, own)| theirs.index <= own.index) && !self.restore.term_ids.contains(head)
    }

    /// Returns whether the leader of this term must add an id to its next command.
    #[must_use]
    pub fn lacks_term_id(&self, term: u64) -> bool {
        self.rules.heads && self.restore.term_ids.term != term
    }

    /// Returns the point that this state has reached.
    #[must_use]
    pub fn origin(&self) -> RecordOrigin {
        RecordOrigin {
            time_ms: self.time_ms(),
            generation: self.restore.generation(),
            index: self.applied().index,
        }
    }

    /// Returns whether this history has used a front node that it still has. Only there does another generation concern it: any
    /// other node may have served a rehearsal.
    #[must_use]
    pub fn has_used(&self, node: &NodePubkey) -> bool {
        self.cluster
            .front_node(node)
            .is_some_and(|front| front.last_session > 0 || self.restore.is_known_to_restore(node))
    }

    /// Returns the time from which outgoing payments may be missing, unless they are reconciled. The backup of a cluster
    /// that was not reconciled also lacks those since the earlier backup.
    #[must_use]
    pub fn unreconciled_since_ms(&self) -> Option<LogTimeMs> {
        let restored = self.restore.restored().filter(|_| self.needs_payment_reconciliation())?;
        Some(self.restore.lineage.unreconciled_since_ms.unwrap_or(restored.time_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::{Command, Envelope};
    use crate::machine::level::{Rules, SINCE};
    use crate::machine::model::LogPosition;
    use crate::machine::model::archive::EmptyArchive;
    use crate::machine::restore::history::{TERMS_MAX, TermId};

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
        State { rules: Rules::at(level), ..State::default() }
    }

    #[test]
    fn a_rolled_back_state_never_reaches_the_lost_head_although_it_reuses_terms_and_indexes() {
        let mut lost = at_level(SINCE.heads);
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
        let mut lost = at_level(SINCE.lineage);
        lead(&mut lost, 1, 0, 3);
        let (mut copy, common) = (lost.clone(), lost.head());
        lead(&mut lost, 2, 0, 1);
        (2..9).for_each(|term| lead(&mut copy, term, 0, 0));
        assert!(copy.has_reached(&common) && !copy.has_reached(&lost.head()));
    }

    #[test]
    fn a_head_without_an_id_is_foreign_once_the_history_has_ids() {
        let (mut old, mut own) = (at_level(SINCE.lineage), at_level(SINCE.heads));
        lead(&mut old, 1, 0, 3);
        lead(&mut own, 1, 11, 9);
        assert!(!own.has_reached(&old.head()));
    }

    #[test]
    fn the_ids_are_bounded_and_a_forgotten_term_counts_as_reached() {
        let mut state = at_level(SINCE.heads);
        lead(&mut state, 1, 1, 1);
        let first = state.head();
        (2..TERMS_MAX as u64 + 9).for_each(|term| lead(&mut state, term, term, 1));
        assert!(state.restore.term_ids.ends.len() == TERMS_MAX && state.has_reached(&first));
    }
}
