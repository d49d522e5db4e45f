//! A test environment on one machine: the simulated LND, the simulated payer with its ledger, a webhook receiver, a
//! cluster of real processes, and the demo that uses them.
//!
//! This is a separate package so that building the demo does not compile the fault-injection tools in `mux-chaos`.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod bolt4;
mod call_error;
pub mod child;
pub mod cluster;
pub mod demo;
pub mod ledger;
pub mod lndsim;
pub mod offer_wallet;
pub mod payer;
pub mod real;
pub mod receiver;

pub mod progress;
