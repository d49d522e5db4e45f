//! Backups: a consistent copy of the state and the archive in one file, and restoring a new cluster from that file.
//!
//! The file layout is `magic | frame…`. Each frame is `kind u8 | length u32 LE | payload | CRC-32C u32 LE`, with the
//! checksum covering the rest of the frame. The frames are a header, the state (in pieces), the archive's records (in
//! chunks), and an end frame, without which the file is invalid. The reader also recomputes the archive's rolling hash
//! over all records and compares it with the header, so an accepted backup matches the cluster's archive.
//!
//! Like the Raft log, a backup contains payment requests, webhook addresses and the preimages of hold invoices, but neither
//! the seed nor macaroons. A *sealed* backup has another magic, and encrypts the state and the records. Its first frame is a
//! [`BackupOutline`] with a salt, and its end frame has the SHA-256 of the payloads, so it can be verified without the key.
//!
//! * `format`: the frames, the header and the cipher. `writer`: produces the frames. `reader`: verifies and reads them.
//! * `base`: a sealed backup as records of a proxy's copy of the Raft log.
//! * `restore`: creates the data directory of a new cluster's first replica. `staging`: makes that directory appear
//!   atomically.
//! * `books`: merges the receipts from the proxies' journals, in `scratch`. `recover`: applies them to the backup.
//! * `replay`: applies the proxies' copies of the Raft log, before the receipts.

mod base;
mod books;
mod branches;
mod format;
mod reader;
mod recover;
mod replay;
mod restore;
mod scratch;
mod staging;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::log_chunk::LogChunk;
pub use base::{BasePiece, NewestBase};
pub use books::OVERLAP_MS;
pub use books::RecoveredBooks;
pub use branches::{ABANDONED_BRANCH, Branches, CopyScan};
pub use format::{BackupHeader, BackupLabel, BackupOutline};
pub use reader::{BackupError, BackupSource, BackupSummary, inspect, verify};
pub use recover::RecoveryReport;
pub use replay::{LogReplay, ReplayLimit};
#[cfg(feature = "faults")]
pub(crate) use restore::void_open;
pub use restore::{
    RestoreError, RestorePlan, RestoreSummary, RestoredMember, VerifiedBackup, restore_members,
};
pub use writer::BackupFrames;
