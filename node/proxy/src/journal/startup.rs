//! Finds out what a journal's directory contains and what it lacks, without changing it.

use super::disk::Disk;
use super::gaps::open_gap;
use super::manifest::{MANIFEST, MARKER, Manifest, Segment, SegmentIndex};
use super::retention::Cover;
use super::segment::{self, file_name, number_of};
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The interval at which an idle journal saves its manifest, so that the next start can tell when its process ended.
pub(super) const IDLE_SAVE_INTERVAL_MS: u64 = 1_000;

/// The longest time without a process that counts as a restart. Another proxy and a cluster cannot start, receive a
/// payment and be lost in this time.
const RESTART_MAX_MS: u64 = 3_000;

#[derive(Default)]
pub(super) struct StoredJournal {
    pub(super) index: SegmentIndex,
    /// The stored gaps, and those that follow from how the last process ended.
    pub(super) gaps: Vec<JournalGap>,
    pub(super) cover: Cover,
}

/// Returns `None` if the directory has no journal. Reads only the last segment, unless the manifest is lost.
pub(super) fn load(disk: &dyn Disk) -> io::Result<Option<StoredJournal>> {
    let (files, now_ms) = (disk.list()?, disk.now_ms());
    let written: BTreeSet<_> =
        files.iter().filter(|(_, size)| **size > 0).filter_map(|(name, _)| number_of(name)).collect();
    if written.is_empty() && !files.contains_key(MANIFEST) {
        return Ok(None);
    }
    let Manifest { mut segments, mut gaps, cursor, backup_time_ms, is_idle, saved_ms, base_time_ms } =
        Manifest::from_file(&disk.read(MANIFEST)?)?.unwrap_or_else(|| Manifest {
            gaps: vec![open_gap(Kind::Damaged, 0, now_ms)],
            ..Manifest::default()
        });
    // An open gap may have grown since it was saved.
    gaps.iter_mut().filter(|gap| gap.covered_after_ms == 0).for_each(|gap| gap.to_ms = now_ms);

    let current = segments.pop().unwrap_or_default();
    let mut index = SegmentIndex { finished: Arc::new(segments), current, cursor };
    let mut is_damaged = scan_current(disk, &mut index, saved_ms)?;
    is_damaged |= !files.contains_key(&file_name(current.number));
    for number in written.into_iter().filter(|number| *number > current.number) {
        index.rotate();
        index.current.number = number;
        scan_current(disk, &mut index, saved_ms)?;
        // A segment is listed before it is written to, so the manifest is outdated and may lack gaps.
        is_damaged = true;
    }
    if is_damaged {
        gaps.push(open_gap(
            Kind::Damaged,
            if current.bytes > 0 { current.from_ms } else { saved_ms },
            now_ms,
        ));
        index.rotate();
    }
    gaps.extend(
        index.segments().filter(|segment| is_cut(segment, &files)).map(|segment| segment.gap(Kind::Damaged)),
    );

    let last_write_ms = saved_ms.max(index.current.to_ms);
    let causes = [
        (Kind::WriteFailed, !files.contains_key(MARKER)),
        (Kind::Crashed, !is_idle),
        (Kind::Unused, is_idle && now_ms.abs_diff(saved_ms) > RESTART_MAX_MS),
        (Kind::SlotNotHeld, true),
    ];
    gaps.extend(
        causes.iter().filter(|(_, applies)| *applies).map(|(kind, _)| open_gap(*kind, last_write_ms, now_ms)),
    );
    Ok(Some(StoredJournal { index, gaps, cover: Cover { backup_ms: backup_time_ms, base_ms: base_time_ms } }))
}

/// Returns whether a segment's file is missing or too short.
pub(super) fn is_cut(segment: &Segment, files: &BTreeMap<String, u64>) -> bool {
    files.get(&file_name(segment.number)).copied().unwrap_or(0) < segment.bytes
}

/// Adds what was written to the current segment after `saved_ms` to the index. Returns whether the segment is damaged.
fn scan_current(disk: &dyn Disk, index: &mut SegmentIndex, saved_ms: u64) -> io::Result<bool> {
    let current = &mut index.current;
    let contents = segment::parse(&disk.read(&file_name(current.number))?, current.bytes);
    let times = contents.records.iter().map(|record| record.time_ms);
    current.highest_time_ms = times.fold(current.highest_time_ms, u64::max);
    if contents.end > current.bytes {
        if current.bytes == 0 {
            current.from_ms = saved_ms;
        }
        // The time of the last write is not stored, but the log time is close to it.
        current.to_ms = current.highest_time_ms.max(saved_ms).min(disk.now_ms());
    }
    current.bytes = contents.end;
    if let Some(cursor) = contents.cursor {
        index.cursor = cursor;
    }
    Ok(contents.is_damaged)
}
