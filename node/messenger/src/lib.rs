//! The proxy's transport of onion messages between its front node and the replicas. It cannot read them.
//!
//! * `messenger` serves the replicas' calls, and starts a `transport` when the first one attaches.
//! * `queue` decides which replica gets each message, and `pace` limits rates. Both are pure.
//! * `upkeep` connects to a [`node`], and sends probe requests through it. `lnd` is such a node, reached as a BOLT 8 [`peer`].
//! * [`routes`] finds the nodes that relay a message to the start of a blinded path.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod lnd;
mod messenger;
pub mod node;
mod pace;
pub mod peer;
mod queue;
pub mod routes;
#[cfg(test)]
mod testing;
mod transport;
mod upkeep;

pub use lnd::LndNode;
pub use messenger::{ExchangeStream, Messenger};
