//! `cargo run --release --bin demo`: runs a cluster, kills replicas, and checks that no money is lost. See `--help`.

use clap::Parser as _;
use mux_testbed::demo;
use std::{path::Path, process::ExitCode};

fn main() -> ExitCode {
    // Core Lightning starts a plugin without arguments, so tests link this executable under the plugin's name.
    if std::env::args_os().next().is_some_and(|name| Path::new(&name).ends_with("mux-cln-plugin")) {
        return muxd_cln::plugin::main(env!("CARGO_PKG_VERSION"));
    }
    demo::main(demo::Arguments::parse())
}
