//! The HTLC firewall that `muxd proxy` applies to forwards.
//!
//! * [`rules`] has the limits and settings. [`raft_log`] converts them to and from the replicated state, and
//!   [`text`] to and from what operators type.
//! * [`Firewall`] decides on each forward and counts the outcomes. It does no I/O and has no clock.
//! * [`Channel`] is what the firewall needs from LND's channel list.
//! * [`score`] rates peers, and [`peer_list`] searches them.
//! * [`store`] keeps the last known rules and the forwarding history on disk.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod channel;
mod counts;
mod firewall;
pub mod peer_list;
pub mod raft_log;
pub mod rules;
pub mod score;
pub mod store;
pub mod text;

pub use channel::{Channel, IncomingHtlc};
pub use firewall::{
    Action, Cause, ChannelRefusal, Decision, Firewall, ForwardRequest, Outcome, Release, Resolved, Totals,
};
