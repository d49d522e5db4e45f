//! The writer's position, which the journal stores.
//!
//! The format is the generation, a sequence number and a log time, each in 8 big-endian bytes, and then the journal key's
//! fingerprint.

use bytes::Bytes;
use mux_raft::archive::Archive;
use mux_raft::consensus::StateCell;
use mux_raft::machine::model::Event;
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::LogTimeMs;
use muxd_lightning::keys::JournalKey;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) generation: u64,
    /// The sequence number of the last event that was read.
    pub(super) after: u64,
    /// A log time at which that event existed.
    pub(super) time_ms: LogTimeMs,
}

impl Cursor {
    /// Returns the position after an event that the state has.
    pub(super) fn at(after: u64, state: &State) -> Self {
        Self { generation: state.restore.generation(), after, time_ms: state.time_ms() }
    }

    pub(super) fn encode(self, key: &JournalKey) -> Bytes {
        let [generation, after, time_ms] = [self.generation, self.after, self.time_ms].map(u64::to_be_bytes);
        [generation, after, time_ms, key.fingerprint()].concat().into()
    }

    /// Returns `None` unless a cluster with this seed wrote the cursor.
    pub(super) fn decode(bytes: &[u8], key: &JournalKey) -> Option<Self> {
        let ([generation, after, time_ms], []) = bytes.strip_suffix(&key.fingerprint())?.as_chunks() else {
            return None;
        };
        let [generation, after, time_ms] = [*generation, *after, *time_ms].map(u64::from_be_bytes);
        Some(Self { generation, after, time_ms })
    }

    /// Returns the log time of an encoded cursor, if it has the same seed and generation as `other`.
    pub(super) fn time_if_same_log(bytes: &[u8], other: &[u8]) -> Option<LogTimeMs> {
        let [generation, _, time_ms, seed] = bytes.as_chunks::<8>().0 else { return None };
        let is_same = other.starts_with(generation) && other.ends_with(seed);
        is_same.then_some(u64::from_be_bytes(*time_ms))
    }

    /// Returns whether this cursor of a copy of the Raft log is beyond the state's last entry.
    pub(super) fn is_beyond_log(self, state: &State) -> bool {
        self.generation == state.restore.generation() && self.after > state.applied().index
    }

    /// Returns whether the state has the event of this cursor of a receipt journal, or is of another generation. Blocks.
    pub(super) fn has_its_event(self, cell: &StateCell) -> Result<bool, ArchiveUnreadable> {
        let (generation, last) =
            cell.read(|state| (state.restore.generation(), state.receiving.event_sequence()));
        Ok(self.generation != generation
            || self.fits(last, cell.list_events(self.after.saturating_sub(1), 1)?.first()))
    }

    /// `event` is the first remaining event from [`Self::after`] on, and `last` is the last sequence number.
    fn fits(self, last: u64, event: Option<&Event>) -> bool {
        self.after <= last
            && event.is_none_or(|event| event.sequence > self.after || event.time_ms <= self.time_ms)
    }
}

/// Returns the log time of a receipt journal's cursor, if it is older than the state, and the state lacks its event. Version 0.9.0
/// refused such a node after a rollback, and left no other trace there. Blocks.
pub fn lacked_event_ms(
    state: &State,
    archive: &dyn Archive,
    cursor: &[u8],
    key: &JournalKey,
) -> Result<Option<LogTimeMs>, ArchiveUnreadable> {
    let is_earlier =
        |cursor: &Cursor| cursor.generation == state.restore.generation() && cursor.time_ms < state.time_ms();
    let Some(cursor) = Cursor::decode(cursor, key).filter(is_earlier) else { return Ok(None) };
    let before = cursor.after.saturating_sub(1);
    let archived = archive.events_after(state.books.archive_tip(), before, 1)?;
    let event = archived.first().or_else(|| state.receiving.events_after(before).next());
    Ok((!cursor.fits(state.receiving.event_sequence(), event)).then_some(cursor.time_ms))
}

/// Returns the log time from which a journal with this cursor has its newest head, if a cluster with this seed wrote it.
pub fn tail_ms(cursor: &[u8], key: &JournalKey) -> Option<LogTimeMs> {
    // A receipt is read from the state before the cursor that follows it.
    Cursor::decode(cursor, key).map(|cursor| cursor.time_ms.saturating_sub(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::model::{EventKind, InvoiceState};
    use mux_raft::types::PaymentHash;
    use muxd_lightning::keys::{ClusterKeys, ClusterSeed};

    const CURSOR: Cursor = Cursor { generation: 0, after: 5, time_ms: 100 };

    #[test]
    fn only_a_cluster_with_the_same_seed_reads_a_cursor() {
        let [own, other] = [1, 2].map(|seed| ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])));
        let bytes = CURSOR.encode(own.journal());
        assert_eq!(hex::encode(&bytes[..24]), "000000000000000000000000000000050000000000000064");
        assert_eq!(Cursor::decode(&bytes, own.journal()), Some(CURSOR));
        assert_eq!(Cursor::time_if_same_log(&bytes, &bytes), Some(CURSOR.time_ms));
        assert_eq!(Cursor::time_if_same_log(&bytes, &CURSOR.encode(other.journal())), None);
        assert_eq!(Cursor::decode(&bytes, other.journal()), None);
        assert_eq!(Cursor::decode(&bytes[1..], own.journal()), None);
    }

    #[test]
    fn a_cursor_does_not_match_a_cluster_that_lacks_its_event() {
        let (hash, state, kind) = (PaymentHash([1; 32]), InvoiceState::Open, EventKind::Added);
        let event = |sequence, time_ms| Event { sequence, time_ms, hash, state, kind: kind.clone() };
        assert!(CURSOR.fits(5, Some(&event(5, 100))));
        assert!(CURSOR.fits(9, Some(&event(9, 200))) && CURSOR.fits(5, None), "the event was pruned");
        assert!(!CURSOR.fits(4, None));
        assert!(!CURSOR.fits(5, Some(&event(5, 101))), "the number was used again");
    }
}
