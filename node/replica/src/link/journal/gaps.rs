//! Interprets the gaps that a journal reports.

use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_raft::types::LogTimeMs;

/// Returns whether the gap may hide a payment that was decided at or after `since_ms`. `can_bypass` says whether the
/// replicas have an endpoint of the node without a journal.
pub(crate) fn gap_matters(gap: &JournalGap, since_ms: LogTimeMs, can_bypass: bool) -> bool {
    (gap.covered_after_ms == 0 || gap.covered_after_ms >= since_ms)
        && (can_bypass || gap.kind() != Kind::SlotNotHeld)
}

pub(crate) fn gap_cause(gap: &JournalGap) -> &'static str {
    match gap.kind() {
        Kind::NotStarted => "the journal did not exist yet",
        Kind::Pruned => "the journal's limit on age or size removed receipts",
        Kind::WriteFailed => "the proxy could not write to its disk",
        Kind::NoReceipt => "a replica settled without a receipt",
        Kind::Damaged => "a file of the journal is damaged or missing",
        Kind::Crashed => {
            "the proxy crashed or stopped while replicas were running, and they have not caught up"
        }
        Kind::SlotNotHeld => "the proxy was not intercepting, and replicas may have used another endpoint",
        Kind::Unspecified => "the proxy reports a gap that this version does not know",
    }
}
