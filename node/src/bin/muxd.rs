//! `muxd` creates clusters and runs replicas. See [`muxd::cli`].
//!
//! When invoked under the name `muxcli` or `mux-cln-plugin`, it runs that program instead. The container image ships
//! only this binary, which halves its size.

#[path = "../version.rs"]
mod version;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let called = std::env::args_os().next().unwrap_or_default();
    match Path::new(&called).file_name().and_then(|name| name.to_str()) {
        Some("muxcli") => muxd::muxcli::main(std::env::args_os().collect(), version::version()),
        Some("mux-cln-plugin") => muxd::cln::plugin::main(version::version()),
        _ => muxd::cli::main(std::env::args_os(), version::version()),
    }
}
