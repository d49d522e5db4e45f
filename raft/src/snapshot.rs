//! Snapshot files, and the adapter between the state machine and openraft's traits.
//!
//! The state lives in memory only. A restart installs the latest snapshot and re-applies the log up to the last entry
//! known to be committed. If the stored commit index is outdated, the leader sends the current one.
//!
//! A snapshot file gets its final name only when it is complete. It is written under a temporary name, synced and
//! renamed; then the directory is synced, and only then are older snapshots deleted. Header and body have checksums.
//!
//! * `file`: the file format.
//! * `directory`: manages the snapshot files.
//! * `machine`: applies entries, and builds and installs snapshots.
//! * `journal`: log output for applied entries.

mod directory;
mod file;
mod journal;
mod machine;
#[cfg(feature = "mutants")]
mod mutants;

pub(crate) use directory::SnapshotDirectory;
pub(crate) use file::{SnapshotError, SnapshotFile};
pub(crate) use machine::StateMachineAdapter;

use crate::raft_types::TypeConfig;

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachineAdapter>;
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

#[cfg(test)]
mod tests;
