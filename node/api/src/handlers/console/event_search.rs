//! Finds a time in the invoice events.

use mux_raft::archive::ScopedCell;
use mux_raft::machine::{ArchiveUnreadable, State};

/// The number of events per read. The state machine cannot apply entries while events are copied from memory.
pub(super) const BATCH: usize = 1_024;

/// The number of batches that one call searches, so that each call stays short on a large archive.
pub(super) const BATCHES_PER_CALL: usize = 64;

/// Returns the sequence number after which all retained events are at or after `time_ms`. Log time never decreases, so
/// this is a binary search.
pub(super) fn sequence_before(cell: ScopedCell<'_>, time_ms: u64) -> Result<u64, ArchiveUnreadable> {
    let (mut low, mut high) = (0, cell.unscoped().read(State::event_sequence));
    while low < high {
        let middle = low + (high - low) / 2;
        match cell.list_events(middle, 1)?.first() {
            Some(event) if event.time_ms < time_ms => low = event.sequence,
            _ => high = middle,
        }
    }
    Ok(low)
}
