//! The Raft log: kept in memory for reads and on disk for durability.
//!
//! `append` adds entries to memory, where they are readable immediately, and returns. One thread (a task in inline
//! mode) owns the [engine](crate::store). It drains its queue, writes one batch, syncs it, and only then completes the
//! callbacks, in append order. Votes, truncations and purges use the same queue, so writes are never reordered: a vote
//! is durable before any entry of its term.
//!
//! A truncation reaches the disk only together with its replacement: either the new entries, or a durable snapshot that
//! covers the truncated range. (A long truncation deletes its last entries in earlier batches. The leader's log lacks
//! those entries, so this replica no longer needs them.) The delay matters when openraft installs a snapshot: it first
//! truncates everything after the last entry that it knows to be committed, which may include entries that this replica
//! has acknowledged.
//!
//! Any error stops the replica, and the thread never calls the engine again.
//!
//! * `memory`: the unpurged entries, which serve all reads.
//! * `writer`: the writer thread.
//! * `log_store`: implements openraft's storage traits with both.

mod log_store;
mod memory;
mod writer;

pub(crate) use log_store::LogStore;

#[cfg(test)]
mod tests;
