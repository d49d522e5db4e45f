//! A simulated LND that models what an HTLC interceptor client, or a client that sends payments, can observe.
//!
//! * [`core`]: the node as a pure, synchronous state machine: channels, HTLCs moving through the link, the
//!   interceptable switch with its single client slot, the mailbox, the chain and restarts. It uses no tokio, no
//!   clock and only seeded randomness, and maps each input to outputs.
//! * [`payee`]: the receiver of the node's outgoing payments, and its invoices.
//! * [`cli`]: the command-line program.
//! * [`server`]: the gRPC services with LND's TLS and macaroon handling, the control API (`lndsim.v1.Control`),
//!   and the journal that lets a killed process recover as LND would.
//!
//! With [`Config::is_cln`], the node simulates Core Lightning and runs the real plugin: see `core::cln`. Otherwise,
//! the behavior is that of LND 0.22. File names in comments refer to LND's source.

pub mod cli;
pub mod core;
pub mod payee;
pub mod server;

pub use server::{
    Config, ConnId, InProcessNode, MemoryJournal, ReadyInfo, RunningNode, Server, StartError, node_secret,
};
