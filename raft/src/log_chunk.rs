//! The record in which a proxy keeps committed Raft log entries.
//!
//! This is a stored format, encoded by position. From feature level 14 on, the writer's last command follows the chunk.

use crate::codec_error::CodecError;
use crate::machine::restore::history::RecordOrigin;
use crate::machine::restore::history::{Head, TermEntry};
use crate::machine::{Envelope, LogPosition, State};
use crate::raft_types::{Entry, LoggedCommand, position};
use crate::types::{LogIndex, LogTimeMs};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Consecutive committed entries of one generation.
#[derive(Clone, derive_more::Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogChunk {
    /// The cluster's [generation](crate::machine::restore::Restore::generation).
    pub generation: u64,
    /// The generation from which the cluster was restored, and the last entry that the restore had.
    pub(crate) parent: Option<(u64, LogIndex)>,
    #[debug(skip)]
    pub(crate) entries: Vec<CopiedEntry>,
    /// The state hash after the last entry, if the replica still had it.
    pub(crate) state_hash: Option<[u8; 32]>,
    /// The digest of the cluster's definition after the last entry, if the state had gone no further. The state hash
    /// covers only the entries, so it does not show that a backup was edited.
    pub(crate) definition: Option<[u8; 32]>,
    /// The last command that the writer had applied.
    #[serde(skip)]
    pub(crate) last_command: Option<TermEntry>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedEntry {
    pub(crate) at: LogPosition,
    /// The encoded command. A blank entry and a membership change have none.
    pub(crate) command: Option<Vec<u8>>,
}

impl CopiedEntry {
    pub(crate) fn envelope(&self) -> Result<Option<Arc<Envelope>>, CodecError> {
        let command = self.command.clone().map(|bytes| LoggedCommand::from_bytes(bytes.into()));
        command.map(|command| command.decode()).transpose()
    }
}

impl LogChunk {
    /// The maximum size of the entries. A proxy takes records of 1 MiB.
    pub(crate) const BYTES_MAX: usize = 512 << 10;

    /// `entries` must be applied in `state`.
    pub(crate) fn new(state: &State, entries: &[Entry], state_hash: Option<[u8; 32]>) -> Self {
        let copy = |entry: &Entry| CopiedEntry {
            at: position(entry.log_id),
            command: match &entry.payload {
                EntryPayload::Normal(command) => Some(command.bytes().to_vec()),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            },
        };
        let is_at_end = entries.last().is_some_and(|last| last.log_id.index == state.applied().index);
        Self {
            generation: state.restore.generation(),
            parent: state.restore.parent_origin().map(|parent| (parent.generation, parent.index)),
            entries: entries.iter().map(copy).collect(),
            state_hash,
            definition: is_at_end.then(|| state.cluster.definition().digest()),
            last_command: state.head().last_command,
        }
    }

    /// Returns the indexes of the first and the last entry.
    #[must_use]
    pub fn indexes(&self) -> (LogIndex, LogIndex) {
        let index = |entry: Option<&CopiedEntry>| entry.map_or(0, |entry| entry.at.index);
        (index(self.entries.first()), index(self.entries.last()))
    }

    /// Returns how far the writer's history had come. `time_ms` is the log time with which the chunk was sealed.
    #[must_use]
    pub fn head(&self, time_ms: LogTimeMs) -> Head {
        let origin = RecordOrigin { time_ms, generation: self.generation, index: self.indexes().1 };
        Head { origin, last_command: self.last_command }
    }

    /// Returns whether more entries may have been left for the next chunk.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let bytes = |entry: &CopiedEntry| entry.command.as_ref().map_or(0, Vec::len);
        self.entries.iter().map(bytes).sum::<usize>() >= Self::BYTES_MAX / 4
    }

    /// Returns the log time of the first command.
    #[must_use]
    pub fn first_time_ms(&self) -> Option<LogTimeMs> {
        self.entries.iter().find_map(|entry| Some(entry.envelope().ok()??.time_ms))
    }

    /// Encodes the chunk.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match self.last_command {
            Some(last_command) => postcard::to_vec(&(self, last_command)),
            None => postcard::to_vec(self),
        };
        encoded.expect("serializing log entries should not fail")
    }

    /// Decodes a chunk. Returns `None` if a newer version wrote it.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (chunk, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        if rest.is_empty() {
            return Some(chunk);
        }
        let (last_command, rest) = postcard::take_from_bytes(rest).ok()?;
        rest.is_empty().then_some(Self { last_command: Some(last_command), ..chunk })
    }
}
