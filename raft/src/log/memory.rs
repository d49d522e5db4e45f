use crate::codec::{CodecError, entry, marks};
use crate::raft_types::{Entry, LogId, Vote};
use crate::store::{Mark, StoreContents};
use crate::types::LogIndex;
use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};

/// What the store writes in addition to each entry: its key, and the metadata of its batch.
const ENTRY_OVERHEAD_BYTES: usize = 100;

/// The unpurged, contiguous entries of the Raft log, together with its metadata records ([`Mark`]s).
#[derive(Debug, Default)]
pub(super) struct InMemoryLog {
    slots: VecDeque<StoredEntry>,
    pub(super) purged: Option<LogId>,
    pub(super) committed: Option<LogId>,
    pub(super) vote: Option<Vote>,
    pub(super) probation: Option<LogIndex>,
}

#[derive(Debug)]
struct StoredEntry {
    entry: Entry,
    bytes: usize,
}

/// The index and on-disk size in bytes of an entry that was removed from memory and must still be deleted from disk.
pub(super) type RemovedEntry = (LogIndex, usize);

/// The reason why a store's contents are not a valid Raft log.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogLoadError {
    #[error("cannot decode entry {0}: {1}")]
    Entry(LogIndex, CodecError),
    #[error("cannot decode the {0:?} metadata record: {1}")]
    Mark(Mark, CodecError),
    #[error("entry {expected} is missing: the next entry is {found}")]
    Hole { expected: LogIndex, found: LogIndex },
}

impl InMemoryLog {
    /// Verifies and loads every entry and metadata record. Also returns the entries that an interrupted purge left on
    /// disk.
    pub(super) fn load(loaded: StoreContents) -> Result<(Self, Vec<RemovedEntry>), LogLoadError> {
        let mut memory = Self::default();
        for (mark, bytes) in &loaded.marks {
            let wrong = |error| LogLoadError::Mark(*mark, error);
            match mark {
                Mark::Vote => memory.vote = Some(marks::decode_vote(bytes).map_err(wrong)?),
                Mark::Committed => memory.committed = marks::decode_log_id(bytes).map_err(wrong)?,
                Mark::Purged => memory.purged = marks::decode_log_id(bytes).map_err(wrong)?,
                Mark::Probation => memory.probation = marks::decode_index(bytes).map_err(wrong)?,
            }
        }
        let mut leftovers = Vec::new();
        let mut expected = memory.purged.map_or(0, |id| id.index.saturating_add(1));
        for record in loaded.records {
            if record.index < expected && memory.slots.is_empty() {
                leftovers.push((record.index, record.bytes.len()));
                continue;
            }
            let entry =
                entry::decode(&record.bytes).map_err(|error| LogLoadError::Entry(record.index, error))?;
            if record.index != expected || entry.log_id.index != expected {
                return Err(LogLoadError::Hole { expected, found: entry.log_id.index });
            }
            memory.slots.push_back(StoredEntry { entry, bytes: record.bytes.len() });
            expected = expected.saturating_add(1);
        }
        memory.committed = memory.committed.filter(|committed| memory.has(*committed));
        Ok((memory, leftovers))
    }

    /// Returns whether the entry with exactly this log id is present or was purged.
    ///
    /// If not, a stored commit position with this log id must be ignored, because the entry at that index may be
    /// uncommitted and must not be applied. The leader will send the commit index again.
    pub(super) fn has(&self, id: LogId) -> bool {
        if self.purged.is_some_and(|purged| id.index <= purged.index) {
            return self.purged >= Some(id);
        }
        self.slots_in(id.index..=id.index).any(|slot| slot.entry.log_id == id)
    }

    /// Returns whether a leader with this term has other entries than the committed ones here. Raft rules that out, unless a
    /// majority has lost writes.
    pub(super) fn is_contradicted(&self, leader_term: u64, ids: impl Iterator<Item = LogId>) -> bool {
        let is_current = self.vote.is_none_or(|vote| vote.leader_id.term <= leader_term);
        // While a snapshot is installed, the log does not lead to the commit position.
        self.committed
            .max(self.purged)
            .filter(|last| is_current && self.has(*last))
            .is_some_and(|last| ids.take_while(|id| id.index <= last.index).any(|id| !self.has(id)))
    }

    /// Returns the log id of the last entry, or of the last purged entry if the log is empty.
    pub(super) fn last(&self) -> Option<LogId> {
        self.slots.back().map(|slot| slot.entry.log_id).or(self.purged)
    }

    /// Returns the index of the last entry that would have to be purged for the rest to fit in `bytes_max`.
    pub(super) fn last_beyond(&self, bytes_max: u64) -> Option<LogIndex> {
        let mut left = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let beyond = self.slots.iter().rev().find(|slot| {
            left = left.saturating_sub(slot.bytes.saturating_add(ENTRY_OVERHEAD_BYTES));
            left == 0
        });
        beyond.map(|slot| slot.entry.log_id.index)
    }

    /// Appends an entry whose size on disk is `bytes`.
    pub(super) fn push(&mut self, entry: Entry, bytes: usize) -> Result<(), LogLoadError> {
        if let Some(slot) = self.slots.back() {
            let expected = slot.entry.log_id.index.saturating_add(1);
            if entry.log_id.index != expected {
                return Err(LogLoadError::Hole { expected, found: entry.log_id.index });
            }
        }
        self.slots.push_back(StoredEntry { entry, bytes });
        Ok(())
    }

    /// Removes all entries after `last` and returns them in descending order.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) -> Vec<RemovedEntry> {
        let mut removed = Vec::new();
        while let Some(slot) = self.slots.back() {
            if last.is_some_and(|last| slot.entry.log_id.index <= last.index) {
                break;
            }
            removed.push((slot.entry.log_id.index, slot.bytes));
            self.slots.pop_back();
        }
        removed
    }

    /// Removes all entries up to and including `upto` and returns them in ascending order.
    pub(super) fn purge(&mut self, upto: LogId) -> Vec<RemovedEntry> {
        let mut removed = Vec::new();
        while let Some(slot) = self.slots.front() {
            if slot.entry.log_id.index > upto.index {
                break;
            }
            removed.push((slot.entry.log_id.index, slot.bytes));
            self.slots.pop_front();
        }
        self.purged = self.purged.max(Some(upto));
        removed
    }

    /// If the snapshot's last entry is neither in the log nor purged, removes all entries and marks the log as purged
    /// up to `snapshot`. Returns the removed entries in descending order.
    pub(super) fn continue_from(&mut self, snapshot: LogId) -> Option<Vec<RemovedEntry>> {
        let purged = self.purged.is_some_and(|purged| snapshot.index <= purged.index);
        if self.slots.is_empty() || purged || self.has(snapshot) {
            return None;
        }
        let removed = self.truncate_after(None);
        self.purged = Some(snapshot);
        self.committed = None;
        Some(removed)
    }

    pub(super) fn range(&self, range: impl RangeBounds<LogIndex>) -> Vec<Entry> {
        self.slots_in(range).map(|slot| slot.entry.clone()).collect()
    }

    /// Returns the first entries in `range` up to a total size of `bytes_max`, but at least one.
    pub(super) fn first_of_range(&self, range: impl RangeBounds<LogIndex>, bytes_max: usize) -> Vec<Entry> {
        let mut bytes: usize = 0;
        self.slots_in(range)
            .take_while(|slot| {
                let first = bytes == 0;
                bytes = bytes.saturating_add(slot.bytes.max(1));
                first || bytes <= bytes_max
            })
            .map(|slot| slot.entry.clone())
            .collect()
    }

    fn slots_in(&self, range: impl RangeBounds<LogIndex>) -> impl Iterator<Item = &StoredEntry> {
        let first = self.slots.front().map_or(0, |slot| slot.entry.log_id.index);
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => LogIndex::MAX,
        };
        let position = |index: LogIndex| {
            usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.slots.len())
        };
        let (start, end) = (position(start), position(end));
        self.slots.range(start.min(end)..end)
    }
}
