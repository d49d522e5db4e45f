//! Tools that inject faults and check that the cluster's guarantees hold: the nemesis (a Jepsen-style fault injector
//! for real processes), the storage suite and the deterministic simulation, with their shared checkers. The crate also
//! contains the benchmark.
//!
//! The test cluster and the simulated LND are in `mux-testbed`, whose modules this crate re-exports.

pub mod bench;
pub mod check;
mod invoice;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod nemesis;
pub mod provenance;
pub mod report;
mod signals;
pub mod sim;
pub mod storage;

use mux_testbed::child;
pub use mux_testbed::{cluster, demo, ledger, lndsim, payer, progress, receiver};
