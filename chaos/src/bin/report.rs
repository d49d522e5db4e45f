//! `cargo run --release --bin report`: renders `chaos/bugs.toml` as `chaos/REPORT.md`. See `--help`.

use std::process::ExitCode;

fn main() -> ExitCode {
    mux_chaos::report::main(std::env::args_os().collect())
}
