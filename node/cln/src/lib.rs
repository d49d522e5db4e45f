//! Core Lightning (CLN) as a front node.
//!
//! `lightningd` exits when an `important-plugin` dies. The work is therefore split between two processes:
//!
//! * [`plugin`] runs inside CLN and only holds HTLCs. It lives as long as `lightningd` does.
//! * [`backend`] runs in `muxd proxy`, which may crash or be upgraded at any time. It serves the calls that the proxy
//!   and the replicas make to an LND, so they handle both kinds of node with the same code.
//!
//! `protocol` has the messages between the two, `rpc` has CLN's own types, and [`frames`] reads and writes both.
//! [`inspect`] reads a node's settings for `muxd setup`.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod backend;
pub mod frames;
pub mod inspect;
pub mod plugin;
mod protocol;
mod rpc;

pub use rpc::Scid;
