//! Mutation tests: checks that the test tools detect deliberate bugs. See `mutants --help`.

// This module derives all randomness in the process from seeds, so only simulation programs may include it.
#[path = "../sim/entropy/symbols.rs"]
mod symbols;

use clap::Parser as _;
use mux_chaos::mutants::{MutantsArgs, STORAGE, mutants};
use std::process::ExitCode;

/// A faster allocator, because a simulation is a single thread that makes many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = std::env::args_os();
    match std::env::args_os().nth(1).as_deref().and_then(std::ffi::OsStr::to_str) {
        // Run as the storage suite. This covers the suite itself, its re-execution in a mount namespace, and its child
        // processes.
        Some(STORAGE) => mux_chaos::storage::main(arguments.skip(1).collect()),
        Some("--inside" | "write" | "read") => mux_chaos::storage::main(arguments.collect()),
        _ => mutants(&MutantsArgs::parse()),
    }
}
