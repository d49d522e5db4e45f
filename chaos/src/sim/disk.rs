//! A simulated disk, which tracks what was written, what is durable, and what survives a crash.
//!
//! * `log`: the storage below the Raft log, written in batches and synced.
//! * `archive`: the storage below the archive.
//! * `state`: the disk that holds both, its health, and the effects of a crash.
//!
//! Snapshots are real files in a temporary directory. They are written once, synced and renamed, and fault points
//! (`mux_raft::fault`) inject crashes between those steps.

mod archive;
mod log;
mod state;

pub use log::{LogEvent, UnsyncedWrites};
pub use state::{DiskHealth, DiskImage, DiskLatency, SimDisk};

#[cfg(test)]
mod tests;
