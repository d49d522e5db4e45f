//! The storage engine of the Raft log, which makes entries and metadata records ([`Mark`]s, such as the vote) durable.
//!
//! * `engine`: the interface that the log requires of an engine.
//! * `sled`: the production engine.
//! * `inspect`: decodes a store's contents, for simulations.

mod engine;
#[cfg(any(test, feature = "faults"))]
mod inspect;
mod sled;

pub use self::sled::SledEngine;
pub use engine::{Change, Engine, EngineError, Mark, OpenEngine, Record, StoreContents, StoreOwner};
pub(crate) use engine::{FORMAT_CHECK, OVERWRITE_CHECK};
#[cfg(any(test, feature = "faults"))]
pub use inspect::{InspectedEntry, InspectedMark, InspectedVote, written};
