//! Reads a running journal's files again and again, so that damage raises an alarm before a restore needs them.

use super::Journal;
use super::disk::{Disk, run_blocking};
use super::manifest::{MANIFEST, Manifest, Segment, SegmentIndex};
use super::reader::read_segment;
use super::startup::is_cut;
use mux_proto::mux::proxy::v1::UpdateJournalRequest;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Each round checks the size of every segment, and the contents of one. A journal of 1 GiB takes 21 minutes.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Findings {
    damaged: Vec<Segment>,
    is_manifest_damaged: bool,
}

/// Never returns.
pub(super) async fn verify(journal: &Journal) {
    let mut next = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(index) = journal.queue.lock().index() else { continue };
        let written = || index.segments().filter(|segment| segment.bytes > 0);
        let chosen = written().find(|segment| segment.number >= next).or_else(|| written().next());
        next = chosen.map_or(0, |segment| segment.number.saturating_add(1));
        let disk = Arc::clone(&journal.disk);
        // A directory that cannot be listed cannot be written either, which has its own alarm.
        let Ok(Ok(findings)) =
            run_blocking(&*journal.disk, false, move || examine(&*disk, &index, chosen)).await
        else {
            continue;
        };
        if findings.is_manifest_damaged || !findings.damaged.is_empty() {
            // Wait for the batch in flight, which may have pruned a segment that seemed to be missing.
            let _ = journal.update(UpdateJournalRequest::default()).await;
            journal.change(|queue| {
                findings.damaged.iter().for_each(|segment| queue.add_damage(segment));
                if findings.is_manifest_damaged {
                    queue.save_again();
                }
            });
        }
    }
}

fn examine(disk: &dyn Disk, index: &SegmentIndex, chosen: Option<Segment>) -> io::Result<Findings> {
    let files = disk.list()?;
    let mut damaged: Vec<_> = index.segments().filter(|segment| is_cut(segment, &files)).collect();
    let is_intact =
        |segment: &Segment| read_segment(disk, segment, u64::MAX).is_ok_and(|(_, damaged)| !damaged);
    damaged.extend(chosen.filter(|segment| !is_intact(segment)));
    let manifest = disk.read(MANIFEST).and_then(|file| Manifest::from_file(&file));
    Ok(Findings { damaged, is_manifest_damaged: !matches!(manifest, Ok(Some(_))) })
}
