//! In-memory test doubles, shared by the tests of all crates.
//!
//! * `engine`: a storage engine for the Raft log.
//! * `network`: a network between gRPC clients and services.

mod engine;
mod network;

pub use engine::{EngineCall, FailureMode, LogContents, MemoryEngine};
pub use network::MemoryNetwork;
