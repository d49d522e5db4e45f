//! The writer's position, which the journal stores. It also shows when a cluster has lost its data.
//!
//! The format is the generation, a sequence number and a log time, each in 8 big-endian bytes, and then the journal key's
//! fingerprint.

use super::{JournalError, ReceiptSource};
use bytes::Bytes;
use mux_raft::machine::State;
use mux_raft::machine::model::Event;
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
        Self { generation: state.generation(), after, time_ms: state.time_ms() }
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

    /// Returns whether a cluster that was never restored can have written the cursor. `event` is its first remaining
    /// event from [`Self::after`] on.
    fn fits(self, event: Option<&Event>) -> bool {
        let is_same = |event: &Event| event.sequence > self.after || event.time_ms <= self.time_ms;
        self.generation == 0 && (self.after == 0 || event.is_some_and(is_same))
    }
}

/// Returns whether the cursor is from a cluster with the same seed whose data this cluster lacks, because its replicas
/// bootstrapped again with empty disks.
pub(super) async fn is_of_lost_cluster(source: &ReceiptSource, cursor: &[u8]) -> Result<bool, JournalError> {
    let is_restored = source.consensus.state().read(|state| state.restored().is_some());
    let cursor = source.key.as_ref().and_then(|key| Cursor::decode(cursor, key));
    let Some(cursor) = cursor.filter(|_| !is_restored) else { return Ok(false) };
    let fits = move || {
        source.look_up(move |cell| {
            let is_restored = cell.read(|state| state.restored().is_some());
            Ok(is_restored || cursor.fits(cell.list_events(cursor.after.saturating_sub(1), 1)?.first()))
        })
    };
    if fits().await? {
        return Ok(false);
    }
    // This replica may only be lagging.
    source.consensus.read_barrier().await?;
    Ok(!fits().await?)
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
        assert!(CURSOR.fits(Some(&event(5, 100))));
        assert!(CURSOR.fits(Some(&event(9, 200))), "the event was pruned");
        assert!(Cursor::default().fits(None));
        assert!(!CURSOR.fits(None));
        assert!(!CURSOR.fits(Some(&event(5, 101))), "the number was used again");
        assert!(!Cursor { generation: 7, ..CURSOR }.fits(Some(&event(5, 100))));
    }
}
