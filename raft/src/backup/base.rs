//! A *base* is a sealed backup inside a proxy's copy of the Raft log, so that the copy alone can restore the cluster.
//!
//! Its pieces are a stored format, encoded by position. Chunks of the Raft log, and pieces of another base, can lie between them.

use super::writer::{BackupFrames, encode};
use crate::machine::ArchiveUnreadable;
use crate::machine::restore::history::Head;
use crate::machine::restore::history::RecordOrigin;
use crate::types::LogTimeMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// A proxy takes records of 1 MiB.
const PIECE_BYTES: usize = 512 << 10;

/// A part of a base.
#[derive(Serialize, Deserialize)]
pub struct BasePiece {
    /// The head of the base's state.
    pub head: Head,
    offset: u64,
    /// Empty in the piece that ends the base.
    bytes: Vec<u8>,
}

impl BasePiece {
    /// Splits a backup. Iterating may block, and must stop at an error.
    pub fn split(frames: BackupFrames) -> impl Iterator<Item = Result<Self, ArchiveUnreadable>> + Send {
        let (head, mut written) = (frames.head, 0);
        let parts = frames.flat_map(|frame| match frame {
            Ok(frame) => frame.chunks(PIECE_BYTES).map(|part| Ok(part.to_vec())).collect(),
            Err(error) => vec![Err(error)],
        });
        parts.chain([Ok(Vec::new())]).map(move |part| {
            let (bytes, offset) = (part?, written);
            written += bytes.len() as u64;
            Ok(Self { head, offset, bytes })
        })
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes_exact(bytes).ok()
    }
}

/// Puts pieces together in a directory, and keeps the newest base that is complete.
pub struct NewestBase {
    dir: PathBuf,
    until_ms: LogTimeMs,
    unfinished: BTreeMap<RecordOrigin, (u64, File)>,
    newest: Option<RecordOrigin>,
}

impl NewestBase {
    /// Ignores the bases after the log time `until_ms`.
    #[must_use]
    pub fn new(dir: &Path, until_ms: LogTimeMs) -> Self {
        Self { dir: dir.to_owned(), until_ms, unfinished: BTreeMap::new(), newest: None }
    }

    /// Adds the next piece of a copy. A base that lacks a piece stays unfinished. Blocks.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn add(
        &mut self,
        BasePiece { head: Head { origin, .. }, offset, bytes }: BasePiece,
    ) -> io::Result<()> {
        if origin.time_ms > self.until_ms || Some(origin) <= self.newest {
            return Ok(());
        }
        let path = self.path_of(origin);
        if offset == 0 {
            self.unfinished.insert(origin, (0, File::create(path)?));
        }
        let Some((size, file)) = self.unfinished.get_mut(&origin).filter(|(size, _)| *size == offset) else {
            return Ok(());
        };
        *size += bytes.len() as u64;
        file.write_all(&bytes)?;
        let older = if bytes.is_empty() { self.newest.replace(origin) } else { None };
        older.map_or(Ok(()), |older| fs::remove_file(self.path_of(older)))
    }

    /// Returns the file and the generation of the newest base.
    #[must_use]
    pub fn finish(self) -> Option<(PathBuf, u64)> {
        self.newest.map(|origin| (self.path_of(origin), origin.generation))
    }

    fn path_of(&self, RecordOrigin { time_ms, generation, index }: RecordOrigin) -> PathBuf {
        self.dir.join(format!("base-{generation}-{index}-{time_ms}"))
    }
}
