//! `muxd` creates clusters and runs replicas. Exit codes: 0 success, 64 invalid configuration or command line, 70 fatal error.
//!
//! When invoked under the name `muxcli` or `mux-cln-plugin`, it runs that program instead. The container image ships
//! only this binary, which halves its size.

#[path = "../version.rs"]
mod version;

use muxd::AllFormats;
use muxd_cli::cli::TestOverrides;
use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let called = std::env::args_os().next().unwrap_or_default();
    let (arguments, version) = (std::env::args_os().collect(), version::version());
    match Path::new(&called).file_name().and_then(|name| name.to_str()) {
        Some("muxcli") => muxd_cli::muxcli::main(arguments, version, &AllFormats),
        Some("mux-cln-plugin") => muxd_cln::plugin::main(version),
        _ => muxd_cli::cli::main(arguments, version, TestOverrides::default(), &AllFormats),
    }
}
