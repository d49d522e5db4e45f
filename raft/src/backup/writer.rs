use super::format::{
    BackupHeader, BackupLabel, END, EndFrame, HEADER, MAGIC, RECORDS, RecordsFrame, STATE, frame,
};
use crate::archive::Archive;
use crate::consensus::StateCell;
use crate::machine::archive::ArchiveUnreadable;
use crate::types::ReplicaId;
use std::collections::VecDeque;
use std::sync::Arc;

const STATE_PIECE_BYTES: usize = 1 << 20;
const CHUNK_BYTES: usize = 1 << 20;

/// An iterator over the frames of a backup, produced while the replica keeps running. The state is captured when the
/// iterator is created, and later archive records are ignored. Iterating may block on disk I/O.
#[derive(Debug)]
pub struct BackupFrames {
    archive: Arc<dyn Archive>,
    header: BackupHeader,
    waiting: VecDeque<Vec<u8>>,
    next_record: u64,
    state_bytes: u64,
    ended: bool,
}

impl BackupFrames {
    /// Starts a backup of the applied state.
    #[must_use]
    pub fn of(
        cell: &StateCell,
        cluster_id: [u8; 32],
        label: BackupLabel,
        replica: ReplicaId,
        now_ms: u64,
    ) -> Self {
        // Copy the state, so that `apply` does not have to wait for the encoding.
        let state = cell.for_backup();
        let header = BackupHeader {
            cluster_id,
            label,
            replica,
            taken_at_ms: now_ms,
            at: state.applied(),
            log_time_ms: state.time_ms(),
            feature_level: state.feature_level(),
            state_hash: state.chain_hash(),
            archive: *state.archive_tip(),
        };
        let body = state.encode_snapshot();
        let mut waiting = VecDeque::from([MAGIC.to_vec()]);
        let bytes = postcard::to_vec(&header).expect("serializing the backup header should not fail");
        waiting.push_back(frame(HEADER, &bytes));
        waiting.extend(body.chunks(STATE_PIECE_BYTES).map(|piece| frame(STATE, piece)));
        let state_bytes = u64::try_from(body.len()).unwrap_or(u64::MAX);
        let next_record = header.archive.first;
        Self { archive: Arc::clone(cell.archive()), header, waiting, next_record, state_bytes, ended: false }
    }

    /// Returns the backup's metadata.
    #[must_use]
    pub fn header(&self) -> &BackupHeader {
        &self.header
    }

    fn next_records(&mut self) -> Result<Vec<u8>, ArchiveUnreadable> {
        let records = self.archive.chunk(self.next_record, self.header.archive.next, CHUNK_BYTES)?;
        let first = self.next_record;
        self.next_record = first.saturating_add(u64::try_from(records.len()).unwrap_or(u64::MAX));
        let bytes =
            postcard::to_vec(&RecordsFrame { first, records }).expect("encoding records should not fail");
        Ok(frame(RECORDS, &bytes))
    }

    fn end(&mut self) -> Vec<u8> {
        self.ended = true;
        let tip = &self.header.archive;
        let records = tip.next.saturating_sub(tip.first);
        let end = EndFrame { state_bytes: self.state_bytes, records, hash: tip.hash };
        frame(END, &postcard::to_vec(&end).expect("serializing the end frame should not fail"))
    }
}

impl Iterator for BackupFrames {
    type Item = Result<Vec<u8>, ArchiveUnreadable>;

    /// Returns the next frame. An error ends the iteration, for example when the next records have been pruned in the
    /// meantime.
    fn next(&mut self) -> Option<Self::Item> {
        if let Some(bytes) = self.waiting.pop_front() {
            return Some(Ok(bytes));
        }
        if self.ended {
            return None;
        }
        if self.next_record < self.header.archive.next {
            let records = self.next_records();
            self.ended |= records.is_err();
            return Some(records);
        }
        Some(Ok(self.end()))
    }
}
