//! In-memory test doubles, shared by the tests of all crates.
//!
//! * `engine`: a storage engine for the Raft log.
//! * `fault_points`: a search for the fault points in the sources.
//! * `network`: a network between gRPC clients and services.

mod engine;
mod fault_points;
mod network;

pub use engine::{EngineCall, FailureMode, LogContents, MemoryEngine};
pub use fault_points::collect_fault_points;
pub use network::MemoryNetwork;
