//! The macaroons of `muxcli front-node join`. The Raft log has only their fingerprints.
//!
//! Each replica keeps them in its data directory, and fetches those that it lacks from the other replicas.
//!
//! * `reference`: how the Raft log and the links refer to a macaroon.
//! * `store`: the files. `exchange`: the transfer between replicas. `net`: gives the macaroons to the links.

mod exchange;
mod net;
pub mod reference;
mod store;

pub use exchange::JoinedMacaroons;
pub use net::JoinedNet;
pub use store::MacaroonStore;
