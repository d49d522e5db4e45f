//! In-memory test doubles, shared by the tests of all crates.
//!
//! * `engine`: a storage engine for the Raft log.
//! * `fault_points`: a search for the fault points in the sources.
//! * `files`: copies of data directories. `invoices`: sample invoices and HTLCs.
//! * `network`: a network between gRPC clients and services. `time`: simulated time, and waiting.

mod engine;
mod fault_points;
mod files;
mod invoices;
mod network;
mod time;

pub use engine::{EngineCall, FailureMode, LogContents, MemoryEngine};
pub use fault_points::collect_fault_points;
pub use files::copy_dir;
pub use invoices::{NEVER_MS, add_invoice, hash, part};
pub use network::MemoryNetwork;
pub use time::{TokioClock, WAIT_TIMEOUT, eventually, simulate};
