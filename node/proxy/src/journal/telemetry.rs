//! The journal's metrics and log lines.

use super::Journal;
use metrics::{gauge, histogram};
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{JournalGap, JournalStatus};
use std::time::Duration;

/// The values of the `kind` label.
const KINDS: [(Kind, &str); 8] = [
    (Kind::NotStarted, "not_started"),
    (Kind::Pruned, "pruned"),
    (Kind::WriteFailed, "write_failed"),
    (Kind::NoReceipt, "no_receipt"),
    (Kind::Damaged, "damaged"),
    (Kind::Crashed, "crashed"),
    (Kind::Unused, "unused"),
    (Kind::SlotNotHeld, "slot_not_held"),
];

pub(super) struct JournalTelemetry {
    is_log: bool,
    last: JournalStatus,
}

impl JournalTelemetry {
    pub(super) fn new(is_log: bool) -> Self {
        Self { is_log, last: JournalStatus::default() }
    }

    pub(super) fn record_sync(took: Duration) {
        histogram!("mux_proxy_journal_sync_seconds").record(took.as_secs_f64());
    }

    /// Updates the gauges, and logs what has changed.
    pub(super) fn publish(&mut self, journal: &Journal) {
        let status = journal.status();
        if self.is_log {
            return self.publish_log(status);
        }
        gauge!("mux_proxy_journal_bytes").set(status.size_bytes as f64);
        gauge!("mux_proxy_journal_failing").set(u8::from(!status.write_error.is_empty()));
        gauge!("mux_proxy_journal_volatile").set(u8::from(!status.volatile_reason.is_empty()));
        gauge!("mux_proxy_journal_needs_backup").set(u8::from(status.needs_backup));
        for (kind, name) in KINDS {
            let count = uncovered(&status, kind);
            gauge!("mux_proxy_journal_gaps", "kind" => name).set(count as f64);
            // Starts and takeovers routinely open the other kinds.
            let is_loss = matches!(kind, Kind::Pruned | Kind::WriteFailed | Kind::NoReceipt | Kind::Damaged);
            if is_loss && count > 0 && uncovered(&self.last, kind) == 0 {
                tracing::warn!(
                    kind = name,
                    "the receipt journal has a gap that no backup covers: remove its cause, then take a backup"
                );
            }
        }
        self.log_changes(&status);
        self.last = status;
    }

    fn publish_log(&mut self, status: JournalStatus) {
        let needs_backup = |status: &JournalStatus| status.needs_backup || !status.write_error.is_empty();
        gauge!("mux_proxy_log_copy_bytes").set(status.size_bytes as f64);
        gauge!("mux_proxy_log_copy_needs_backup").set(u8::from(needs_backup(&status)));
        if needs_backup(&status) && !needs_backup(&self.last) {
            tracing::warn!(
                error = status.write_error,
                "the copy of the Raft log is filling up, has a hole or cannot be written: take a backup"
            );
        }
        self.last = status;
    }

    fn log_changes(&self, status: &JournalStatus) {
        match (self.last.write_error.is_empty(), status.write_error.is_empty()) {
            (true, false) => {
                tracing::error!(
                    error = status.write_error,
                    "cannot write the receipt journal, so payments settle without receipts: fix the disk, or set journal.dir to a writable directory"
                );
            }
            (false, true) => tracing::info!("the receipt journal can be written again"),
            _ => {}
        }
        if self.last.volatile_reason.is_empty() && !status.volatile_reason.is_empty() {
            tracing::warn!(
                why = status.volatile_reason,
                "the receipt journal is not on persistent storage: mount a volume there, or set journal.dir"
            );
        }
        if status.needs_backup && !self.last.needs_backup {
            tracing::warn!(
                "the receipts since the last backup have reached half of the journal's limit on size: take a backup"
            );
        }
    }
}

/// Counts the gaps of one kind that a restore of the last verified backup would meet.
fn uncovered(status: &JournalStatus, kind: Kind) -> usize {
    // A replica dates a gap from before the cluster's first event at 1, which every backup covers.
    let matters =
        |gap: &JournalGap| gap.covered_after_ms == 0 || gap.covered_after_ms >= status.backup_time_ms.max(2);
    status.gaps.iter().filter(|gap| gap.kind() == kind && matters(gap)).count()
}
