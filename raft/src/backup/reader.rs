use super::format::{
    BackupHeader, END, EndFrame, FRAME_HEAD_BYTES, HEADER, MAGIC, PAYLOAD_BYTES_MAX, RECORDS, RecordsFrame,
    STATE,
};
use crate::machine::archive::{ArchiveRecord, ArchiveUnreadable, NewRecord, roll};
use crate::machine::{SnapshotError, State};
use serde::de::DeserializeOwned;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

/// The reason why a file cannot be used as a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file cannot be read.
    #[error("backup {path}: {source}")]
    Io {
        /// The path of the backup file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file is not a backup, or it is incomplete or corrupted.
    #[error("{path} is not a complete, valid backup: {reason}")]
    Damaged {
        /// The path of the backup file.
        path: PathBuf,
        /// A description of the defect.
        reason: String,
    },
    /// The state in the backup is from a newer version or cannot be decoded.
    #[error("backup {path}: {source}")]
    State {
        /// The path of the backup file.
        path: PathBuf,
        /// The decoding error.
        source: SnapshotError,
    },
}

/// The contents of a fully verified backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The backup's metadata.
    pub header: BackupHeader,
    /// The state in the backup.
    pub state: State,
    /// The number of archive records in the backup.
    pub records: u64,
    /// The file size in bytes.
    pub bytes: u64,
}

/// A backup that can be read more than once, such as a file that is decrypted while it is read.
pub trait BackupSource: Sync {
    /// Returns the path that messages show.
    fn path(&self) -> &Path;

    /// Starts reading at the first byte.
    ///
    /// # Errors
    /// The backup cannot be opened.
    fn open(&self) -> io::Result<Box<dyn Read>>;
}

impl BackupSource for PathBuf {
    fn path(&self) -> &Path {
        self
    }

    fn open(&self) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(self)?))
    }
}

/// Reads and verifies a whole backup. Blocks.
///
/// # Errors
/// See [`BackupError`].
pub fn inspect(path: &Path) -> Result<BackupSummary, BackupError> {
    inspect_source(&path.to_owned())
}

/// Like [`inspect`], for any source.
///
/// # Errors
/// See [`BackupError`].
pub fn inspect_source(source: &dyn BackupSource) -> Result<BackupSummary, BackupError> {
    read(source, |_| Ok(()))
}

/// Reads and verifies a whole backup, and passes its archive records to `take` in order. Blocks.
pub(super) fn read(
    source: &dyn BackupSource,
    take: impl FnMut(Vec<NewRecord>) -> Result<(), ArchiveUnreadable>,
) -> Result<BackupSummary, BackupError> {
    let path = source.path();
    let failed = |source| BackupError::Io { path: path.to_path_buf(), source };
    let file = BufReader::with_capacity(1 << 20, source.open().map_err(failed)?);
    let bytes = std::fs::metadata(path).map_err(failed)?.len();
    BackupReader { path, file }.read_all(bytes, take)
}

struct BackupReader<'path> {
    path: &'path Path,
    file: BufReader<Box<dyn Read>>,
}

impl BackupReader<'_> {
    fn read_all(
        &mut self,
        bytes: u64,
        mut take: impl FnMut(Vec<NewRecord>) -> Result<(), ArchiveUnreadable>,
    ) -> Result<BackupSummary, BackupError> {
        let mut magic = [0; MAGIC.len()];
        self.fill(&mut magic)?;
        if &magic != MAGIC {
            return Err(self.damaged("the file does not start with the backup signature"));
        }
        let header: BackupHeader = match self.frame()? {
            (HEADER, payload) => self.decode(&payload)?,
            _ => return Err(self.damaged("the header is missing")),
        };
        let mut state = Vec::new();
        let (mut next, mut hash) = (header.archive.first, header.archive.first_hash);
        let end: EndFrame = loop {
            match self.frame()? {
                (STATE, piece) => state.extend(piece),
                (RECORDS, payload) => {
                    let chunk: RecordsFrame = self.decode(&payload)?;
                    if chunk.first != next {
                        return Err(self.damaged("archive records are missing"));
                    }
                    let records = self.records(chunk, &mut next, &mut hash)?;
                    take(records).map_err(|error| self.damaged(&error.to_string()))?;
                }
                (END, payload) => break self.decode(&payload)?,
                (kind, _) => return Err(self.damaged(&format!("unknown frame kind {kind}"))),
            }
        };
        let records = next.saturating_sub(header.archive.first);
        let whole = end.hash == hash
            && end.records == records
            && (next, hash) == (header.archive.next, header.archive.hash);
        if !whole || u64::try_from(state.len()).ok() != Some(end.state_bytes) {
            return Err(self.damaged("the archive records or the state are incomplete"));
        }
        let mut rest = [0; 1];
        match self.file.read(&mut rest) {
            Ok(0) => {}
            Ok(_) => return Err(self.damaged("unexpected data follows the end of the backup")),
            Err(source) => return Err(self.failed(source)),
        }
        let state = State::decode_snapshot(&state)
            .map_err(|source| BackupError::State { path: self.path.to_path_buf(), source })?;
        if state.applied() != header.at || state.archive_tip() != &header.archive {
            return Err(self.damaged("the state does not match the header"));
        }
        Ok(BackupSummary { header, state, records, bytes })
    }

    /// Decodes a chunk of records and advances the rolling hash.
    fn records(
        &self,
        chunk: RecordsFrame,
        next: &mut u64,
        hash: &mut [u8; 32],
    ) -> Result<Vec<NewRecord>, BackupError> {
        let mut records = Vec::with_capacity(chunk.records.len());
        for bytes in chunk.records {
            let (record, _) = ArchiveRecord::decode(&bytes).map_err(|_| self.undecodable())?;
            *hash = roll(hash, &bytes);
            records.push(NewRecord { number: *next, bytes, hash_after: *hash, record });
            *next = next.saturating_add(1);
        }
        Ok(records)
    }

    fn frame(&mut self) -> Result<(u8, Vec<u8>), BackupError> {
        let mut head = [0; FRAME_HEAD_BYTES];
        self.fill(&mut head)?;
        let [kind, length @ ..] = head;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > PAYLOAD_BYTES_MAX {
            return Err(self.damaged("a frame exceeds the maximum length"));
        }
        let mut payload = vec![0; length];
        self.fill(&mut payload)?;
        let mut written = [0; 4];
        self.fill(&mut written)?;
        let found = crc32c::crc32c_append(crc32c::crc32c(&head), &payload);
        if found != u32::from_le_bytes(written) {
            return Err(self.damaged("a checksum does not match"));
        }
        Ok((kind, payload))
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), BackupError> {
        match self.file.read_exact(bytes) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged("the file is truncated"))
            }
            Err(source) => Err(self.failed(source)),
        }
    }

    fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, BackupError> {
        postcard::from_bytes_exact(bytes).map_err(|_| self.undecodable())
    }

    fn undecodable(&self) -> BackupError {
        self.damaged("a frame cannot be decoded; a newer version may have written it")
    }

    fn failed(&self, source: io::Error) -> BackupError {
        BackupError::Io { path: self.path.to_path_buf(), source }
    }

    fn damaged(&self, reason: &str) -> BackupError {
        BackupError::Damaged { path: self.path.to_path_buf(), reason: reason.to_owned() }
    }
}
