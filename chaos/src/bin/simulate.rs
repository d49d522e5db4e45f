//! The deterministic simulation: `simulate --help`.

// This module derives all randomness in the process from seeds, so only simulation programs may include it.
#[path = "../sim/entropy/symbols.rs"]
mod symbols;

use clap::Parser as _;
use mux_chaos::sim::command::{SimulateArgs, simulate};
use std::process::ExitCode;

/// A faster allocator, because a simulation is a single thread that makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    simulate(&SimulateArgs::parse())
}
