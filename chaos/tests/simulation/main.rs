//! Tests of the simulation's building blocks: seeded randomness, hosts and the network.

#![allow(clippy::unwrap_used, reason = "helpers of tests")]

// These tests need the same randomness overrides as the `simulate` program.
#[path = "../../src/sim/entropy/symbols.rs"]
mod symbols;

mod bench;
mod entropy;
mod hosts;
mod network;
mod network_faults;
mod toy;
