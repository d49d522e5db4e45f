//! Finds a time among numbered records, such as invoices, events and outgoing payments.

use mux_raft::machine::ArchiveUnreadable;
use mux_raft::types::LogTimeMs;

/// Returns the number after which all records up to `last` are at or after `time_ms`. `first_after` returns the number
/// and time of the record that follows a number. Log time never decreases, so this is a binary search.
pub(in crate::handlers) fn number_before(
    time_ms: LogTimeMs,
    last: u64,
    first_after: impl Fn(u64) -> Result<Option<(u64, LogTimeMs)>, ArchiveUnreadable>,
) -> Result<u64, ArchiveUnreadable> {
    let (mut low, mut high) = (0, last);
    while low < high {
        let middle = low + (high - low) / 2;
        match first_after(middle)? {
            Some((number, at_ms)) if at_ms < time_ms => low = number,
            _ => high = middle,
        }
    }
    Ok(low)
}
