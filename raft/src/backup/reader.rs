use super::format::{
    BackupHeader, BackupOutline, Cipher, END, EndFrame, FRAME_HEAD_BYTES, HEADER, MAGIC, PAYLOAD_BYTES_MAX,
    RECORDS, RecordsFrame, SEALED_MAGIC, STATE,
};
use crate::machine::model::archive::{ArchiveRecord, ArchiveUnreadable, NewRecord, roll};
use crate::machine::{SnapshotError, State};
use crate::types::BackupKey;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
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
    /// The backup was sealed with another key, or was changed since.
    #[error(
        "{path} was altered, or sealed with another seed. It claims to be a backup of virtual node {node_pubkey}: use the seed of \
         the cluster that made the backup"
    )]
    Sealed { path: PathBuf, node_pubkey: String },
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

/// Reads and verifies a whole backup. A sealed one needs its key. Blocks.
///
/// # Errors
/// See [`BackupError`].
pub fn inspect(path: &Path, key: Option<&BackupKey>) -> Result<BackupSummary, BackupError> {
    read((&path.to_owned(), key), |_| Ok(()))
}

/// Checks that a backup is complete and undamaged, which needs no key. `path` is for messages. Blocks.
///
/// # Errors
/// See [`BackupError`].
pub fn verify(path: &Path, file: impl Read) -> Result<BackupOutline, BackupError> {
    Ok(BackupReader { path, file }.read_all(None, |_| Ok(()))?.0)
}

/// A backup with its key.
pub(super) type KeyedSource<'a> = (&'a dyn BackupSource, Option<&'a BackupKey>);

/// Reads and verifies a whole backup, and passes its archive records to `take` in order. Blocks.
pub(super) fn read(
    (source, key): KeyedSource<'_>,
    take: impl FnMut(Vec<NewRecord>) -> Result<(), ArchiveUnreadable>,
) -> Result<BackupSummary, BackupError> {
    let path = source.path();
    let file = source.open().map_err(|source| BackupError::Io { path: path.to_path_buf(), source })?;
    let mut reader = BackupReader { path, file: BufReader::with_capacity(1 << 20, file) };
    let (BackupOutline { header, .. }, state) = reader.read_all(key, take)?;
    let state = state.ok_or_else(|| reader.sealed(&header))?;
    Ok(BackupSummary { records: header.archive.next.saturating_sub(header.archive.first), header, state })
}

struct BackupReader<'path, R> {
    path: &'path Path,
    file: R,
}

impl<R: Read> BackupReader<'_, R> {
    /// Returns no state for a sealed backup without its key.
    fn read_all(
        &mut self,
        key: Option<&BackupKey>,
        mut take: impl FnMut(Vec<NewRecord>) -> Result<(), ArchiveUnreadable>,
    ) -> Result<(BackupOutline, Option<State>), BackupError> {
        let mut magic = [0; MAGIC.len()];
        self.fill(&mut magic)?;
        if &magic != MAGIC && &magic != SEALED_MAGIC {
            return Err(self.damaged("the file does not start with the backup signature"));
        }
        let (HEADER, first) = self.frame()? else { return Err(self.damaged("the header is missing")) };
        let sealed = (&magic == SEALED_MAGIC).then(|| self.decode::<(BackupOutline, [u8; 32])>(&first));
        let sealed = sealed.transpose()?.map(|(outline, _salt)| outline);
        let header: BackupHeader = match &sealed {
            Some(outline) => outline.header.clone(),
            None => self.decode(&first)?,
        };
        let mut cipher = key.filter(|_| sealed.is_some()).map(|key| Cipher::new(key, &first));
        let (mut state, mut digest) = (Vec::new(), Sha256::new_with_prefix(&first));
        let (mut next, mut hash) = (header.archive.first, header.archive.first_hash);
        let end: EndFrame = loop {
            let (kind, mut stored) = self.frame()?;
            if kind == END {
                break self.decode(&stored)?;
            }
            digest.update(&stored);
            let payload = match &mut cipher {
                Some(cipher) => cipher.open(kind, &mut stored).ok_or_else(|| self.sealed(&header))?,
                None if sealed.is_some() => continue,
                None => &mut stored,
            };
            match kind {
                STATE => state.extend_from_slice(payload),
                RECORDS => {
                    let chunk: RecordsFrame = self.decode(payload)?;
                    if chunk.first != next {
                        return Err(self.damaged("archive records are missing"));
                    }
                    let records = self.records(chunk, &mut next, &mut hash)?;
                    take(records).map_err(|error| self.damaged(&error.to_string()))?;
                }
                _ => return Err(self.damaged(&format!("unknown frame kind {kind}"))),
            }
        };
        if self.file.read(&mut [0]).map_err(|source| self.failed(source))? > 0 {
            return Err(self.damaged("unexpected data follows the end of the backup"));
        }
        let incomplete = || self.damaged("the archive records or the state are incomplete");
        if end.hash != if sealed.is_some() { digest.finalize().into() } else { hash } {
            return Err(incomplete());
        }
        if let Some(outline) = sealed.filter(|_| cipher.is_none()) {
            return Ok((outline, None));
        }
        if (next, hash) != (header.archive.next, header.archive.hash)
            || (end.records, end.state_bytes)
                != (next.saturating_sub(header.archive.first), state.len() as u64)
        {
            return Err(incomplete());
        }
        let state = State::decode_snapshot(&state)
            .map_err(|source| BackupError::State { path: self.path.to_path_buf(), source })?;
        if state.applied() != header.at || state.books.archive_tip() != &header.archive {
            return Err(self.damaged("the state does not match the header"));
        }
        Ok((BackupOutline::of(header, &state), Some(state)))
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

    fn sealed(&self, header: &BackupHeader) -> BackupError {
        BackupError::Sealed {
            path: self.path.to_path_buf(),
            node_pubkey: header.label.node_pubkey.escape_default().to_string(),
        }
    }

    fn failed(&self, source: io::Error) -> BackupError {
        BackupError::Io { path: self.path.to_path_buf(), source }
    }

    fn damaged(&self, reason: &str) -> BackupError {
        BackupError::Damaged { path: self.path.to_path_buf(), reason: reason.to_owned() }
    }
}
