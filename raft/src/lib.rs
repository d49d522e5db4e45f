//! The replicated half of the multiplexer: the pure state machine of invoices and HTLC sets, and the Raft log, storage
//! and network that replicate it.
//!
//! * [`types`]: domain types (hashes, amounts, circuit keys), shared by every crate.
//! * [`machine`]: commands, state and `apply`. Pure: no IO, no clock, no randomness, no tokio.
//! * [`consensus`]: the interface that the rest of a replica uses to propose, read and watch.
//! * [`replica`]: the Raft implementation of that interface, built on [`store`], [`network`] and [`clock`].
//! * `local`: an in-memory, single-process implementation for tests of the higher layers. Requires the `faults`
//!   feature.
//! * `testing`: an in-memory log engine and network for tests. Requires the `faults` feature.
//! * [`archive`]: records that were moved out of the state. [`backup`]: backup files and restore.
//! * [`members`]: cluster membership and the rules for changing it. [`suspension`]: stops a cluster with outdated data.
//! * [`floor`]: keeps a cluster at an old feature level from taking new work.
//! * [`blocking`]: runs blocking work. [`beat`]: the shared tick of periodic tasks.
//! * [`fault`]: fault injection points. [`mutant`]: deliberate bugs for mutation testing.
//! * [`trace`]: trace context propagation. [`text_file`]: decoding of UTF-8 and UTF-16 text files.
//! * `raft_types`: openraft's types for this crate. `latch`: the fatal error that stops a replica. `damage`: operator
//!   advice for disk failures. `data_files`: detects deleted or replaced files.

pub mod archive;
pub mod backup;
pub mod beat;
pub mod blocking;
pub mod clock;
mod codec;
mod codec_error;
pub mod consensus;
mod damage;
mod data_files;
mod disk_waits;
pub mod fault;
pub mod floor;
mod latch;
#[cfg(feature = "faults")]
pub mod local;
mod log;
mod log_chunk;
pub mod members;
pub mod network;
mod propose_error;
mod raft_types;
pub mod replica;
mod snapshot;
pub mod store;
pub mod suspension;
#[cfg(feature = "faults")]
pub mod testing;
pub mod trace;

pub use mux_machine::invariants;
pub use mux_machine::{machine, mutant, types};
pub use mux_raft_io::text_file;
