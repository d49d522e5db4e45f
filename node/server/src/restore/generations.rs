//! Decides whether a gap's log time can be compared with the backup's.
//!
//! A backup covers no gap of a later generation. Those gaps normally have later times, but not if that generation was
//! restored from an older backup on a host whose clock was behind.

use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_raft::machine::restore::history::RecordOrigin;
use mux_raft::types::LogTimeMs;

/// What the records of one front node show about the generations that wrote them.
#[derive(Clone, Copy)]
pub(super) struct GenerationsSeen {
    backup: RecordOrigin,
    /// Whether a record precedes every later generation, so that none of their records was pruned.
    has_earlier_record: bool,
    /// Whether a later generation wrote a record with a time before the backup's.
    was_clock_behind: bool,
}

impl GenerationsSeen {
    pub(super) const fn new(backup: RecordOrigin) -> Self {
        Self { backup, has_earlier_record: false, was_clock_behind: false }
    }

    pub(super) const fn add(&mut self, record: RecordOrigin) {
        let is_later = record.generation > self.backup.generation;
        self.has_earlier_record |= !is_later;
        self.was_clock_behind |= is_later && record.time_ms <= self.backup.time_ms;
    }

    /// Returns the log time before which the gap must have ended for the backup to cover it. `has_later_cursor` says
    /// whether a later generation has written to the journal.
    pub(super) fn covered_until_ms(self, gap: &JournalGap, has_later_cursor: bool) -> LogTimeMs {
        let may_hide_evidence = match gap.kind() {
            Kind::Pruned => !self.has_earlier_record,
            kind => kind == Kind::Damaged,
        };
        if self.was_clock_behind || (has_later_cursor && may_hide_evidence) { 0 } else { self.backup.time_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_covers_no_gap_that_a_later_generation_may_have_dated_before_it() {
        let origin = |generation, time_ms| RecordOrigin { time_ms, generation, index: 1 };
        let (own, later, behind) = (origin(0, 400), origin(9, 600), origin(9, 400));
        for (records, has_later_cursor, kind, expected_ms) in [
            (vec![own], false, Kind::Damaged, 500),
            (vec![], false, Kind::Pruned, 500),
            (vec![own, later], true, Kind::WriteFailed, 500),
            (vec![own, behind, later], true, Kind::WriteFailed, 0),
            (vec![own, later], true, Kind::Pruned, 500),
            (vec![later], true, Kind::Pruned, 0),
            (vec![own, later], true, Kind::Damaged, 0),
        ] {
            let mut seen = GenerationsSeen::new(origin(0, 500));
            records.iter().for_each(|record| seen.add(*record));
            let gap = JournalGap { kind: kind.into(), covered_after_ms: 450, ..Default::default() };
            assert_eq!(seen.covered_until_ms(&gap, has_later_cursor), expected_ms, "{kind:?} {records:?}");
        }
    }
}
