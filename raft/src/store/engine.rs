use crate::types::{LogIndex, ReplicaId};
use bytes::Bytes;
use std::path::Path;

/// Stores the Raft log on disk. Only one thread uses an engine, and every call may block.
///
/// After any error the contents of the disk are unknown. The caller must stop and never call the engine again.
pub trait Engine: Send + 'static {
    /// Writes changes in order. They are not durable until [`Engine::sync`]: a crash keeps only a prefix of the changes
    /// written since the last sync.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError>;

    /// Makes everything written so far survive a power cut.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn sync(&mut self) -> Result<(), EngineError>;

    /// Permanently allows a write-ahead file, which makes syncs faster. Versions before 0.9.0 then refuse the store.
    /// Further calls do nothing.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn write_ahead(&mut self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Opens an engine and reads everything it holds.
pub trait OpenEngine: Send + Sync + 'static {
    /// Opens the store in this directory (created if absent), which must belong to `identity` or be new, and
    /// scans it in full.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn open(&self, dir: &Path, identity: StoreOwner)
    -> Result<(Box<dyn Engine>, StoreContents), EngineError>;
}

/// The cluster and replica that own a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreOwner {
    /// The cluster's id.
    pub cluster_id: [u8; 32],
    /// The replica's id.
    pub replica: ReplicaId,
}

/// One change to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes an entry at its index.
    Put(Record),
    /// Deletes an entry.
    Delete {
        /// The entry's index.
        index: LogIndex,
        /// The length of the entry when it was written, in bytes.
        bytes: usize,
    },
    /// Writes a metadata record.
    Mark(Mark, Vec<u8>),
}

/// An encoded Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The entry's index.
    pub index: LogIndex,
    /// The encoded entry, including its checksum.
    pub bytes: Bytes,
}

/// A small metadata record that is stored next to the entries. The log encodes each one with a checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// The replica's latest Raft vote.
    Vote,
    /// The last entry known to be committed.
    Committed,
    /// The last purged entry. Entries up to it may still be on disk and are ignored.
    Purged,
    /// The index that this replica must apply before it may vote. Empty if it may already vote.
    Probation,
}

/// The complete contents of a store when it was opened.
#[derive(Debug, Default)]
pub struct StoreContents {
    /// The store's unique id, generated randomly when the store was created.
    pub store_id: [u8; 16],
    /// The entries in index order, without gaps after the last purged entry.
    pub records: Vec<Record>,
    /// The metadata records that have been written.
    pub marks: Vec<(Mark, Vec<u8>)>,
}

/// The operation of the [`EngineError::Io`] for a file that another program has overwritten.
pub(crate) const OVERWRITE_CHECK: &str = "checking that the Raft log was not overwritten";

/// The operation of the [`EngineError::Io`] for a store in the format of a later version.
pub(crate) const FORMAT_CHECK: &str = "checking the store's format";

/// A fatal error of the storage engine.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The operating system or the engine failed.
    #[error("{doing}: {reason}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The underlying error message.
        reason: String,
    },
    /// The stored data is damaged.
    #[error("the log store is damaged: {0}")]
    Damaged(String),
    /// The store belongs to another cluster or replica.
    #[error("{0}")]
    Foreign(String),
}
