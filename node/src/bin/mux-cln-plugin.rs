//! `mux-cln-plugin` runs inside Core Lightning and holds a cluster's HTLCs. See docs/core-lightning.md.

#[path = "../version.rs"]
mod version;

use std::process::ExitCode;

fn main() -> ExitCode {
    muxd_cln::plugin::main(version::version())
}
