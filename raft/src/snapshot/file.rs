use crate::codec::entry::StoredMembers;
use crate::codec::{CodecError, open, seal};
use crate::damage::{CHECK_DISK, JOIN_ANEW};
use crate::fault;
use crate::machine::{ArchiveTip, State};
use crate::raft_types::{LogId, SnapshotMeta, StoredMembership, log_id};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"MUXSNAP\x01";
/// Maximum accepted header length, in bytes. A valid header has a few hundred bytes.
const HEADER_BYTES_MAX: u32 = 1 << 20;

/// An open, complete snapshot file. It stays readable after a newer snapshot replaces it.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
}

/// The snapshot header. The file layout is `magic | header length u32 | header with checksum | body`. The
/// [`StateDigests`] follow the header fields and are covered by the same checksum.
#[derive(Debug, Serialize, Deserialize)]
struct SnapshotHeader {
    cluster_id: [u8; 32],
    last: Option<(u64, u64)>,
    members_at: Option<(u64, u64)>,
    members: StoredMembers,
    body_bytes: u64,
    body_crc: u32,
}

/// Hashes of the state, computed by the snapshot's creator independently of the file's checksums. Versions before 0.3.0
/// neither write nor read them.
#[derive(Debug, Serialize, Deserialize)]
struct StateDigests {
    /// The rolling hash of the state.
    state_hash: [u8; 32],
    /// SHA-256 of the encoded state.
    digest: [u8; 32],
}

impl StateDigests {
    /// Verifies a state that was decoded from `body`, and returns the mismatch, if any.
    fn contradiction(&self, body: &[u8], state: &State) -> Option<&'static str> {
        if self.digest != <[u8; 32]>::from(Sha256::digest(body)) {
            return Some("the state does not match the SHA-256 digest in the header");
        }
        if self.state_hash != state.chain_hash() {
            return Some("the state does not match the rolling hash in the header");
        }
        // A state that was decoded incorrectly would not encode to the same bytes.
        (state.encode_snapshot() != body)
            .then_some("the decoded state does not encode back to the same bytes")
    }
}

/// The reason why a snapshot file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("snapshot {path}: {source}; {CHECK_DISK}")]
    Io { path: PathBuf, source: io::Error },
    #[error("snapshot {path} is damaged: {reason}; {JOIN_ANEW}")]
    Damaged { path: PathBuf, reason: String },
    #[error("snapshot {0} belongs to another cluster")]
    Foreign(PathBuf),
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        Self::other(error)
    }
}

impl SnapshotFile {
    /// Writes a snapshot and syncs the file, but not its directory entry. Also returns the size of the state in bytes.
    /// Blocks.
    pub(crate) fn write(
        path: &Path,
        cluster_id: [u8; 32],
        meta: &SnapshotMeta,
        state: &State,
    ) -> Result<(Self, usize), SnapshotError> {
        let body = state.encode_snapshot();
        let digests = StateDigests { state_hash: state.chain_hash(), digest: Sha256::digest(&body).into() };
        let position = |id: &LogId| (id.leader_id.term, id.index);
        let header = SnapshotHeader {
            cluster_id,
            last: meta.last_log_id.as_ref().map(position),
            members_at: meta.last_membership.log_id().as_ref().map(position),
            members: meta.last_membership.membership().into(),
            body_bytes: u64::try_from(body.len()).unwrap_or(u64::MAX),
            body_crc: crc32c::crc32c(&body),
        };
        let failed = |source| SnapshotError::Io { path: path.to_path_buf(), source };
        let mut bytes =
            postcard::to_vec(&(header, digests)).map_err(|error| failed(io::Error::other(error)))?;
        seal(&mut bytes);
        let length = u32::try_from(bytes.len()).map_err(|error| failed(io::Error::other(error)))?;
        let write = || -> io::Result<()> {
            let mut file = File::create(path)?;
            file.write_all(MAGIC)?;
            file.write_all(&length.to_le_bytes())?;
            file.write_all(&bytes)?;
            fault::point("snapshot.half");
            file.write_all(&body)?;
            file.sync_all()
        };
        write().map_err(failed)?;
        Ok((Self::open(path)?, body.len()))
    }

    /// Opens a snapshot file without verifying its contents.
    pub(crate) fn open(path: &Path) -> Result<Self, SnapshotError> {
        let file =
            File::open(path).map_err(|source| SnapshotError::Io { path: path.to_path_buf(), source })?;
        Ok(Self { path: path.to_path_buf(), file: Arc::new(file) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the whole file, e.g. to send it to a peer. Blocks.
    pub(crate) fn read_all(&self) -> Result<Vec<u8>, SnapshotError> {
        // Use a positional read: clones of the handle share one offset, and the file may be sent to two peers at once.
        let read = || -> io::Result<Vec<u8>> {
            let length = usize::try_from(self.file.metadata()?.len()).map_err(io::Error::other)?;
            let mut bytes = vec![0; length];
            self.file.read_exact_at(&mut bytes, 0)?;
            Ok(bytes)
        };
        read().map_err(|source| SnapshotError::Io { path: self.path.clone(), source })
    }

    /// Fully verifies a received snapshot before it is passed to openraft. Returns its metadata and the end of the
    /// archive that it references. Blocks.
    pub(crate) fn verify(&self, cluster_id: &[u8; 32]) -> Result<(SnapshotMeta, ArchiveTip), SnapshotError> {
        self.load(cluster_id).map(|(meta, state)| (meta, *state.books.archive_tip()))
    }

    /// Returns the snapshot's metadata without decoding the state. Blocks.
    pub(crate) fn meta(&self, cluster_id: &[u8; 32]) -> Result<SnapshotMeta, SnapshotError> {
        let bytes = self.read_all()?;
        let (header, ..) = self.split(&bytes, cluster_id)?;
        self.meta_of(header)
    }

    /// Fully verifies the snapshot and decodes the state. Blocks.
    pub(super) fn load(&self, cluster_id: &[u8; 32]) -> Result<(SnapshotMeta, State), SnapshotError> {
        let bytes = self.read_all()?;
        let (header, digests, body) = self.split(&bytes, cluster_id)?;
        let found = crc32c::crc32c(body);
        if header.body_crc != found {
            let written = header.body_crc;
            return Err(self.damaged(CodecError::Checksum { written, found }));
        }
        let state = State::decode_snapshot(body).map_err(|error| self.damaged(error))?;
        if let Some(why) = digests.and_then(|digests| digests.contradiction(body, &state)) {
            return Err(self.damaged(why));
        }
        Ok((self.meta_of(header)?, state))
    }

    fn split<'bytes>(
        &self,
        bytes: &'bytes [u8],
        cluster_id: &[u8; 32],
    ) -> Result<(SnapshotHeader, Option<StateDigests>, &'bytes [u8]), SnapshotError> {
        let truncated = || self.damaged(CodecError::Truncated(bytes.len()));
        let rest = bytes.strip_prefix(MAGIC).ok_or_else(|| self.damaged(CodecError::Malformed("magic")))?;
        let (length, rest) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
        let length = u32::from_le_bytes(*length);
        if length > HEADER_BYTES_MAX {
            return Err(self.damaged(CodecError::Malformed("header length")));
        }
        let length = usize::try_from(length).map_err(|_| truncated())?;
        let (header, body) = rest.split_at_checked(length).ok_or_else(truncated)?;
        let header = open(header).map_err(|error| self.damaged(error))?;
        let malformed = |_| self.damaged(CodecError::Malformed("header"));
        let (header, rest) = postcard::take_from_bytes::<SnapshotHeader>(header).map_err(malformed)?;
        let digests =
            if rest.is_empty() { None } else { Some(postcard::from_bytes(rest).map_err(malformed)?) };
        if &header.cluster_id != cluster_id {
            return Err(SnapshotError::Foreign(self.path.clone()));
        }
        if u64::try_from(body.len()).ok() != Some(header.body_bytes) {
            return Err(truncated());
        }
        Ok((header, digests, body))
    }

    fn meta_of(&self, header: SnapshotHeader) -> Result<SnapshotMeta, SnapshotError> {
        let position = |(term, index): (u64, u64)| log_id(term, index);
        let membership = header.members.try_into().map_err(|error| self.damaged(error))?;
        Ok(SnapshotMeta {
            last_log_id: header.last.map(position),
            last_membership: StoredMembership::new(header.members_at.map(position), membership),
        })
    }

    fn damaged(&self, error: impl std::fmt::Display) -> SnapshotError {
        SnapshotError::Damaged { path: self.path.clone(), reason: error.to_string() }
    }
}
