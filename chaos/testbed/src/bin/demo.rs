//! `cargo run --release --bin demo`: runs a cluster, kills replicas, and checks that no money is lost. See `--help`.

use clap::Parser as _;
use mux_testbed::demo;
use std::process::ExitCode;

fn main() -> ExitCode {
    demo::main(demo::Arguments::parse())
}
