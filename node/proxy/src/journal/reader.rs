//! Reads a journal's records, with one segment in memory at a time.

use super::Journal;
use super::disk::{Directory, Disk, run_blocking};
use super::gaps::Gaps;
use super::manifest::{Segment, SegmentIndex};
use super::segment::{self, FRAME_HEADER_BYTES, file_name};
use super::startup::{self, StoredJournal};
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{
    Decision, JournalStatus, ReadJournalResponse, SealedRecord, UpdateJournalRequest,
};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::Status;

/// A message ends with the record that reaches this size.
const MESSAGE_BYTES: usize = 1 << 20;

const RETRY: std::time::Duration = std::time::Duration::from_millis(500);

/// Passes the records from `since_ms` on to `take`, without changing the directory. The status includes the gaps that a
/// proxy would add if it started there.
///
/// # Errors
/// The directory is not a journal, a file cannot be read, or `take` failed.
pub fn read_journal_directory(
    dir: &Path,
    since_ms: u64,
    take: &mut dyn FnMut(Vec<SealedRecord>) -> io::Result<()>,
) -> io::Result<JournalStatus> {
    let disk = Directory::new(dir.to_owned());
    let StoredJournal { index, gaps: stored, cover } = startup::load(&disk)?.ok_or_else(|| {
        let remedy = "use the directory that contains `manifest` and the `.segment` files";
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("{} is not a receipt journal: {remedy}", dir.display()),
        )
    })?;
    let mut gaps = Gaps::default();
    gaps.extend(stored);
    for segment in segments_since(&index, since_ms) {
        let (messages, is_damaged) = read_segment(&disk, &segment, since_ms)?;
        gaps.extend(is_damaged.then(|| segment.gap(Kind::Damaged)));
        messages.into_iter().try_for_each(&mut *take)?;
    }
    let size_bytes = index.size_bytes();
    Ok(JournalStatus {
        gaps: gaps.list(),
        cursor: index.cursor,
        backup_time_ms: cover.backup_ms,
        size_bytes,
        ..JournalStatus::default()
    })
}

/// Reads the copy of the Raft log in a journal's directory, like [`read_journal_directory`]. Returns `None` if there is none.
///
/// # Errors
/// A file cannot be read, or `take` failed.
pub fn read_log_directory(
    dir: &Path,
    since_ms: u64,
    take: &mut dyn FnMut(Vec<SealedRecord>) -> io::Result<()>,
) -> io::Result<Option<JournalStatus>> {
    match read_journal_directory(&dir.join(super::log_copy::DIRECTORY), since_ms, take) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Sends the records of a running journal, and returns the status that follows them.
pub(crate) async fn send_records(
    journal: &Journal,
    since_ms: u64,
    to: &mpsc::Sender<Result<ReadJournalResponse, Status>>,
) -> Result<JournalStatus, Status> {
    journal.update(UpdateJournalRequest::default()).await?;
    let (index, mut gaps) = (journal.queue.lock().index(), Gaps::default());
    let index = match index {
        Some(index) => index,
        // A directory that cannot be locked may still be readable. Either way, the status has an unbounded gap.
        None => {
            let disk = Arc::clone(&journal.disk);
            let stored = run_blocking(&*journal.disk, false, move || startup::load(&*disk)).await?;
            stored.ok().flatten().unwrap_or_default().index
        }
    };
    let mut damaged = Vec::new();
    for segment in segments_since(&index, since_ms) {
        let disk = Arc::clone(&journal.disk);
        let read =
            run_blocking(&*journal.disk, false, move || read_segment(&*disk, &segment, since_ms)).await?;
        let (messages, is_damaged) = read.unwrap_or_else(|error| {
            // The error may be temporary, so only this call reports the gap.
            tracing::warn!(%error, "cannot read a segment of the receipt journal");
            gaps.add(segment.gap(Kind::Damaged));
            (Vec::new(), false)
        });
        damaged.extend(is_damaged.then_some(segment));
        for records in messages {
            let sent = to.send(Ok(ReadJournalResponse { records, status: None })).await;
            sent.map_err(|_| Status::cancelled("the client has disconnected"))?;
        }
    }
    // Wait for the batch in flight, which may have pruned a segment that seemed to be missing.
    journal.update(UpdateJournalRequest::default()).await?;
    journal.change(|queue| damaged.iter().for_each(|segment| queue.add_damage(segment)));
    let mut status = journal.queue.lock().status();
    status.gaps.extend(gaps.list());
    // A later cursor would vouch for records that this call did not send.
    Ok(JournalStatus { cursor: index.cursor, ..status })
}

impl Journal {
    /// Returns the decisions in the last two segments, oldest first. Each segment repeats those that were kept at its start.
    /// Waits until the directory is readable.
    pub(crate) async fn read_decisions(&self) -> Vec<Decision> {
        loop {
            let _ = self.update(UpdateJournalRequest::default()).await;
            let (disk, index) = (Arc::clone(&self.disk), self.queue.lock().index());
            let read = move || {
                let (segments, mut decisions) = (segments_since(&index?, 0), Vec::new());
                for segment in &segments[segments.len().saturating_sub(2)..] {
                    let contents = segment::parse(&disk.read(&file_name(segment.number)).ok()?, 0);
                    decisions.extend(contents.records.iter().filter_map(segment::decision_in));
                }
                Some(decisions)
            };
            if let Ok(Some(decisions)) = run_blocking(&*self.disk, false, read).await {
                return decisions;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

fn segments_since(index: &SegmentIndex, since_ms: u64) -> Vec<Segment> {
    index.segments().filter(|segment| segment.bytes > 0 && segment.highest_time_ms >= since_ms).collect()
}

/// Returns a segment's records, grouped into messages, and whether it is damaged.
pub(super) fn read_segment(
    disk: &dyn Disk,
    segment: &Segment,
    since_ms: u64,
) -> io::Result<(Vec<Vec<SealedRecord>>, bool)> {
    let mut file = disk.read(&file_name(segment.number))?;
    file.truncate(usize::try_from(segment.bytes).unwrap_or(usize::MAX));
    let contents = segment::parse(&file, segment.bytes);
    let (mut messages, mut message, mut bytes) = (Vec::new(), Vec::new(), 0);
    for record in contents
        .records
        .into_iter()
        .filter(|record| record.time_ms >= since_ms && segment::decision_in(record).is_none())
    {
        bytes += FRAME_HEADER_BYTES + record.ciphertext.len();
        message.push(record);
        if bytes >= MESSAGE_BYTES {
            messages.push(std::mem::take(&mut message));
            bytes = 0;
        }
    }
    messages.extend((!message.is_empty()).then_some(message));
    Ok((messages, contents.is_damaged))
}
