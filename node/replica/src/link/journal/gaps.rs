//! Interprets the gaps that a journal reports.

use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_raft::types::LogTimeMs;

/// The log time with which a cluster closes gaps before its first event, or before its first session at the node. All its
/// backups cover them.
pub(super) const BEFORE_FIRST_EVENT_MS: LogTimeMs = 1;

/// Returns whether the gap may hide a payment that was decided at or after `since_ms`. `can_bypass` says whether the
/// replicas have an endpoint of the node without a journal.
pub fn gap_matters(gap: &JournalGap, since_ms: LogTimeMs, can_bypass: bool) -> bool {
    (gap.covered_after_ms == 0 || gap.covered_after_ms >= since_ms)
        && (can_bypass || gap.kind() != Kind::SlotNotHeld)
        && gap.kind() != Kind::FencedSettle
}

/// Returns whether a cluster that had not used the node closed the gap after `since_ms`, by the proxy's clock. Such a
/// cluster may have been bootstrapped after the one that made a backup was lost, so its log time does not date the gap.
pub fn is_late_bootstrap(gap: &JournalGap, since_ms: LogTimeMs, can_bypass: bool) -> bool {
    gap.covered_after_ms == BEFORE_FIRST_EVENT_MS && gap.to_ms > since_ms && gap_matters(gap, 0, can_bypass)
}

pub fn gap_cause(gap: &JournalGap) -> &'static str {
    match gap.kind() {
        Kind::NotStarted => "the journal did not exist yet",
        Kind::Pruned => "the journal's limit on age or size removed receipts",
        Kind::WriteFailed => "the proxy could not write to its disk",
        Kind::NoReceipt => "a replica that writes no receipts handled the node's HTLCs",
        Kind::Damaged => "a file of the journal is damaged or missing",
        Kind::Crashed => {
            "the proxy crashed or stopped while replicas were running, and they have not caught up"
        }
        Kind::Unused => "no proxy used this journal; nothing is missing if no replica ran in this period",
        Kind::SlotNotHeld => "the proxy was not intercepting, and replicas may have used another endpoint",
        Kind::FencedSettle => "a fenced cluster settled an HTLC",
        Kind::Skipped => "the replicas had purged the entries",
        Kind::Unspecified => "the proxy reports a gap that this version does not know",
    }
}
