use super::format::{
    BackupHeader, BackupLabel, BackupOutline, Cipher, END, EndFrame, HEADER, MAGIC, RECORDS, RecordsFrame,
    SEALED_MAGIC, STATE, frame,
};
use crate::archive::Archive;
use crate::consensus::StateCell;
use crate::machine::level;
use crate::machine::model::archive::{ArchiveUnreadable, roll};
use crate::machine::restore::history::Head;
use crate::types::{BackupKey, ReplicaId};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

const STATE_PIECE_BYTES: usize = 1 << 20;
const CHUNK_BYTES: usize = 1 << 20;

/// An iterator over the frames of a backup, produced while the replica keeps running. The state is captured when the
/// iterator is created, and later archive records are ignored. Iterating may block on disk I/O.
#[derive(Clone, derive_more::Debug)]
pub struct BackupFrames {
    archive: Arc<dyn Archive>,
    outline: BackupOutline,
    pub(super) head: Head,
    /// The magic and the first frame, until they are returned.
    start: Option<Vec<u8>>,
    /// What is left of the encoded state.
    #[debug(skip)]
    state: Bytes,
    /// The state with its waiting settle requests, whose preimages only a sealed backup may have.
    #[debug(skip)]
    whole_state: Bytes,
    state_bytes: u64,
    /// The next archive record, and the archive's hash before it.
    next: (u64, [u8; 32]),
    /// The cipher of a sealed backup, and the hash of its payloads so far.
    seal: Option<(Cipher, Sha256)>,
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
        let mut state = cell.for_backup();
        let header = BackupHeader {
            cluster_id,
            label,
            replica,
            taken_at_ms: now_ms,
            at: state.applied(),
            log_time_ms: state.time_ms(),
            feature_level: state.feature_level(),
            state_hash: state.chain_hash(),
            archive: *state.books.archive_tip(),
        };
        let whole_state = Bytes::from(state.encode_snapshot());
        let body =
            if state.forget_settle_requests() { state.encode_snapshot().into() } else { whole_state.clone() };
        Self {
            archive: Arc::clone(cell.archive()),
            head: state.head(),
            start: Some([MAGIC.as_slice(), &frame(HEADER, &encode(&header))].concat()),
            state_bytes: body.len() as u64,
            state: body,
            whole_state,
            next: (header.archive.first, header.archive.first_hash),
            outline: BackupOutline::of(header, &state),
            seal: None,
            ended: false,
        }
    }

    /// Returns whether the backup may leave the replica only if it is sealed. Below feature level 15, version 0.10.0 must read it.
    #[must_use]
    pub const fn needs_seal(&self) -> bool {
        self.outline.header.feature_level >= level::SINCE.sealed_backups
    }

    /// Seals a backup of which no frame has been taken yet.
    #[must_use]
    pub fn sealed(self, key: &BackupKey) -> Self {
        assert!(self.start.is_some(), "the backup has begun");
        let first = encode(&(&self.outline, rand::random::<[u8; 32]>()));
        Self {
            start: Some([SEALED_MAGIC.as_slice(), &frame(HEADER, &first)].concat()),
            seal: Some((Cipher::new(key, &first), Sha256::new_with_prefix(&first))),
            state_bytes: self.whole_state.len() as u64,
            state: self.whole_state.clone(),
            ..self
        }
    }

    /// Returns the backup's metadata.
    #[must_use]
    pub fn header(&self) -> &BackupHeader {
        &self.outline.header
    }

    fn next_frame(&mut self) -> Result<Vec<u8>, ArchiveUnreadable> {
        let (tip, (first, hash)) = (self.header().archive, self.next);
        let (kind, mut payload) = if !self.state.is_empty() {
            (STATE, self.state.split_to(self.state.len().min(STATE_PIECE_BYTES)).to_vec())
        } else if first < tip.next {
            let records = self.archive.chunk(first, tip.next, CHUNK_BYTES)?;
            let hash = records.iter().fold(hash, |hash, record| roll(&hash, record));
            self.next = (first.saturating_add(records.len() as u64), hash);
            (RECORDS, encode(&RecordsFrame { first, records }))
        } else if hash == tip.hash {
            self.ended = true;
            let hash = self.seal.take().map_or(hash, |(_, digest)| digest.finalize().into());
            let end =
                EndFrame { state_bytes: self.state_bytes, records: tip.next.saturating_sub(tip.first), hash };
            (END, encode(&end))
        } else {
            // Without the key, nobody could notice this later.
            return Err(ArchiveUnreadable("the records do not match the state's hash of them".into()));
        };
        if let Some((cipher, digest)) = &mut self.seal {
            cipher.seal(kind, &mut payload);
            digest.update(&payload);
        }
        Ok(frame(kind, &payload))
    }
}

pub(super) fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("serializing a part of a backup should not fail")
}

impl Iterator for BackupFrames {
    type Item = Result<Vec<u8>, ArchiveUnreadable>;

    /// Returns the next frame. An error ends the iteration, for example when the next records have been pruned in the
    /// meantime.
    fn next(&mut self) -> Option<Self::Item> {
        let next = self.start.take().map(Ok).or_else(|| (!self.ended).then(|| self.next_frame()))?;
        self.ended |= next.is_err();
        Some(next)
    }
}
