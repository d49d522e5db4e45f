use super::describe;
use mux_raft::machine::LogPosition;
use mux_raft::store::InspectedVote;
use mux_raft::types::{LogIndex, ReplicaId};
use std::collections::BTreeMap;

/// The durable part of one replica's Raft log.
#[derive(Clone, Debug, Default)]
pub(super) struct DurableLog {
    pub(super) id: ReplicaId,
    pub(super) vote: InspectedVote,
    /// Whether the replica is new and has not caught up yet.
    pub(super) learns: bool,
    /// The last purged entry, which only a snapshot covers.
    purged: Option<LogPosition>,
    /// The term of each entry after the purged ones.
    terms: BTreeMap<LogIndex, u64>,
}

impl DurableLog {
    pub(super) fn of(id: ReplicaId) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn may_vote(&self) -> bool {
        !self.learns && (self.purged.is_some() || !self.terms.is_empty())
    }

    pub(super) fn term_at(&self, index: LogIndex) -> Option<u64> {
        self.terms.get(&index).copied()
    }

    /// Returns whether the entry at this index was purged into a snapshot.
    pub(super) fn has_purged(&self, index: LogIndex) -> bool {
        self.purged.is_some_and(|purged| index <= purged.index)
    }

    /// Returns whether the log has exactly this entry, or a snapshot covers its index.
    pub(super) fn has(&self, index: LogIndex, term: u64) -> bool {
        self.has_purged(index) || self.term_at(index) == Some(term)
    }

    /// Records and checks a durable entry. Returns the term of the previous entry, if known.
    pub(super) fn put(&mut self, at: LogPosition) -> Result<Option<u64>, String> {
        let entry = describe(at);
        let before = at.index.checked_sub(1);
        let before = before.and_then(|index| match self.purged {
            Some(purged) if purged.index == index => Some(purged.term),
            _ => self.term_at(index),
        });
        if at.index > 0 && before.is_none() {
            return Err(format!("{entry} has no predecessor"));
        }
        if self.has_purged(at.index) {
            return Err(format!("{entry} was written after its index was purged"));
        }
        if at.term > self.vote.term {
            return Err(format!("{entry} was synced to disk before the vote of its term"));
        }
        let after = at.index.checked_add(1).and_then(|index| self.term_at(index));
        if before.is_some_and(|before| before > at.term) || after.is_some_and(|after| after < at.term) {
            return Err(format!("{entry} is out of order between entries of terms {before:?} and {after:?}"));
        }
        self.terms.insert(at.index, at.term);
        Ok(before)
    }

    /// Deletes an entry and returns its term, unless it was already purged.
    pub(super) fn delete(&mut self, index: LogIndex) -> Option<u64> {
        self.terms.remove(&index)
    }

    pub(super) fn purge(&mut self, upto: LogPosition) -> Result<(), String> {
        if let Some(purged) = self.purged.filter(|purged| purged.index > upto.index) {
            return Err(format!("the purge index regressed from {} to {}", purged.index, upto.index));
        }
        self.purged = Some(upto);
        self.terms = upto.index.checked_add(1).map(|next| self.terms.split_off(&next)).unwrap_or_default();
        Ok(())
    }

    /// Records and checks a durable vote. Within a term, a vote may change only to follow the elected leader.
    pub(super) fn vote(&mut self, vote: InspectedVote) -> Result<(), String> {
        let known = std::mem::replace(&mut self.vote, vote);
        let same_candidate = vote.leads == known.leads && vote.candidate == known.candidate;
        let elected = vote.leads && !known.leads;
        let goes_on = vote.term > known.term || (vote.term == known.term && (same_candidate || elected));
        if goes_on { Ok(()) } else { Err(format!("invalid vote change from {known:?} to {vote:?}")) }
    }
}
