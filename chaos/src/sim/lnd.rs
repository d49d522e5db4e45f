//! Simulated LND nodes as hosts in the simulation.
//!
//! * `host`: a node's process and database, and the chain that all nodes share.
//! * `net`: the connections from replicas to a node.
//! * `peer`: the interface for payers. Payers act as the node's channel peers and bypass the simulated network.
//! * `sidecar`: a proxy and a third-party interceptor, present in some runs.

mod host;
mod net;
mod peer;
mod sidecar;

pub use host::{FORWARD_CHANNEL, LndHost, RunningLnd, SimChain};
pub use net::SimLndConnector;
pub use peer::{PeerQueue, SimPeer};
