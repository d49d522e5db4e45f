//! The limits on the journal's age and size.

use super::disk::Disk;
use super::manifest::{Segment, SegmentIndex};
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;

/// The size at which a segment is finished. A start reads the last segment, so this bounds the time of a takeover.
const SEGMENT_BYTES: u64 = 4 << 20;

/// A segment is also finished at this fraction of either limit, because only whole segments are removed.
const SEGMENTS_PER_LIMIT: u64 = 16;

/// The copy of the Raft log leaves a fifth of its volume free, but not more than this. It always keeps its newest records, because they
/// show a restarting cluster whether its data is current.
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

    /// Returns the limits that leave enough space for the other files on the volume.
    pub(super) fn on(self, disk: &dyn Disk, index: &SegmentIndex) -> Self {
        let Some((free, total)) = self.is_log.then(|| disk.free_and_total_bytes()).flatten() else {
            return self;
        };
        let reserve = (total / 5).min(RESERVE_BYTES_MAX);
        let room = index.size_bytes().saturating_add(free).saturating_sub(reserve);
        Self { bytes: room.max(SEGMENT_BYTES.min(reserve / SEGMENTS_PER_LIMIT)).min(self.bytes), ..self }
    }

    pub(super) fn is_full(self, segment: &Segment, now_ms: u64) -> bool {
        segment.bytes >= SEGMENT_BYTES.min(self.bytes / SEGMENTS_PER_LIMIT)
            || (segment.bytes > 0
                && now_ms.saturating_sub(segment.from_ms) >= self.age_ms / SEGMENTS_PER_LIMIT)
    }

    /// Returns how many of the oldest segments must go. Only records until the log time `expires_until_ms` can expire, and the
    /// last segment with records always stays.
    pub(super) fn excess(self, index: &SegmentIndex, now_ms: u64, expires_until_ms: Option<u64>) -> usize {
        let mut size = index.size_bytes();
        let must_go = |segment: &&Segment| {
            let is_too_large = size > self.bytes;
            size = size.saturating_sub(segment.bytes);
            let may_expire = Some(segment.highest_time_ms) <= expires_until_ms;
            size > 0 && (is_too_large || (may_expire && now_ms.saturating_sub(segment.to_ms) > self.age_ms))
        };
        index.finished.iter().take_while(must_go).count()
    }

    /// Returns whether the records after a log time have reached half of the limit on size, or some of them are missing.
    pub(super) fn is_short(self, index: &SegmentIndex, gaps: &[JournalGap], covered_ms: u64) -> bool {
        // A hole in the Raft log ends a replay, and the writer fills all other gaps there.
        let is_loss =
            |kind| kind == Kind::Pruned || (self.is_log && matches!(kind, Kind::Damaged | Kind::Skipped));
        let uncovered = index.segments().skip_while(|segment| segment.highest_time_ms <= covered_ms);
        uncovered.map(|segment| segment.bytes).sum::<u64>() > self.bytes / 2
            || gaps.iter().any(|gap| is_loss(gap.kind()) && gap.covered_after_ms > covered_ms)
    }
}

/// The log times of the states from which a restore can start. Each is 0 if there is none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cover {
    pub(super) backup_ms: u64,
    pub(super) base_ms: u64,
}

impl Cover {
    /// A base is part of the journal, so its own records must stay.
    pub(super) const fn before_base_ms(self) -> u64 {
        self.base_ms.saturating_sub(1)
    }

    /// Returns the log time until which a restore needs no records. An operator who takes backups will restore one of those.
    pub(super) const fn covered_ms(self) -> u64 {
        if self.backup_ms > 0 { self.backup_ms } else { self.before_base_ms() }
    }
}
