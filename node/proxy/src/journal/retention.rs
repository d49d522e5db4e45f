//! The limits on the journal's age and size.

use super::disk::Disk;
use super::manifest::{Segment, SegmentIndex};
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;

/// The size at which a segment is finished. A start reads the last segment, so this bounds the time of a takeover.
const SEGMENT_BYTES: u64 = 4 << 20;

/// A segment is also finished at this fraction of either limit, because only whole segments are removed.
const SEGMENTS_PER_LIMIT: u64 = 16;

/// The copy of the Raft log leaves a fifth of its volume free, but not more than this.
const RESERVE_BYTES_MAX: u64 = 2 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) age_ms: u64,
    pub(super) bytes: u64,
    /// Whether the journal is a copy of the Raft log, which gives way to all other files.
    pub(super) is_log: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self { age_ms: 30 * 86_400_000, bytes: 1 << 30, is_log: false }
    }
}

impl Limits {
    pub(super) const fn for_log(self, bytes: u64) -> Self {
        Self { bytes, is_log: true, ..self }
    }

    /// Returns how many bytes the journal must free for the other files on its volume.
    pub(super) fn shortage(self, disk: &dyn Disk) -> u64 {
        let space = self.is_log.then(|| disk.free_and_total_bytes()).flatten();
        space.map_or(0, |(free, total)| (total / 5).min(RESERVE_BYTES_MAX).saturating_sub(free))
    }

    /// Returns the limits that free `shortage` bytes.
    pub(super) fn reduced(self, index: &SegmentIndex, shortage: u64) -> Self {
        let bytes = if shortage == 0 { self.bytes } else { index.size_bytes().saturating_sub(shortage) };
        Self { bytes: bytes.min(self.bytes), ..self }
    }

    pub(super) fn is_full(self, segment: &Segment, now_ms: u64) -> bool {
        segment.bytes >= SEGMENT_BYTES.min(self.bytes / SEGMENTS_PER_LIMIT)
            || (segment.bytes > 0
                && now_ms.saturating_sub(segment.from_ms) >= self.age_ms / SEGMENTS_PER_LIMIT)
    }

    /// Returns how many of the oldest segments must go. Nothing expires while the journal is idle, because the cluster
    /// may be lost and about to be restored.
    pub(super) fn excess(self, index: &SegmentIndex, now_ms: u64, is_idle: bool) -> usize {
        let mut size = index.size_bytes();
        let must_go = |segment: &&Segment| {
            let is_too_large = size > self.bytes;
            size = size.saturating_sub(segment.bytes);
            is_too_large || (!is_idle && now_ms.saturating_sub(segment.to_ms) > self.age_ms)
        };
        index.finished.iter().take_while(must_go).count()
    }

    /// Returns whether the records since the backup have reached half of a limit, or some of them were removed.
    pub(super) fn needs_backup(
        self,
        index: &SegmentIndex,
        gaps: &[JournalGap],
        backup_time_ms: u64,
        now_ms: u64,
    ) -> bool {
        // A hole in the Raft log ends a replay, and the writer fills all other gaps there.
        let is_loss =
            |kind| kind == Kind::Pruned || (self.is_log && matches!(kind, Kind::Damaged | Kind::Skipped));
        let uncovered = || index.segments().skip_while(|segment| segment.highest_time_ms <= backup_time_ms);
        uncovered().next().is_some_and(|oldest| now_ms.saturating_sub(oldest.to_ms) > self.age_ms / 2)
            || uncovered().map(|segment| segment.bytes).sum::<u64>() > self.bytes / 2
            || gaps.iter().any(|gap| is_loss(gap.kind()) && gap.covered_after_ms > backup_time_ms)
    }
}
