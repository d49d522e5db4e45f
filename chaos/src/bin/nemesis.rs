//! `cargo run --release --bin nemesis`: injects faults into a cluster of real processes. See `--help`.

use std::process::ExitCode;

fn main() -> ExitCode {
    mux_chaos::nemesis::main(std::env::args_os().collect())
}
