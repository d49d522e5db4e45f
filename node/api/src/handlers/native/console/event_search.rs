//! Finds a time in the invoice events.

use crate::handlers::native::search::number_before;
use mux_raft::archive::ScopedCell;
use mux_raft::machine::ArchiveUnreadable;

/// The number of events per read. The state machine cannot apply entries while events are copied from memory.
pub(super) const BATCH: usize = 1_024;

/// The number of batches that one call searches, so that each call stays short on a large archive.
pub(super) const BATCHES_PER_CALL: usize = 64;

/// Returns the sequence number after which all retained events are at or after `time_ms`.
pub(super) fn sequence_before(cell: ScopedCell<'_>, time_ms: u64) -> Result<u64, ArchiveUnreadable> {
    number_before(time_ms, cell.unscoped().read(|state| state.receiving.event_sequence()), |after| {
        Ok(cell.list_events(after, 1)?.first().map(|event| (event.sequence, event.time_ms)))
    })
}
