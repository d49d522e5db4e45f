//! `muxcli`, the command-line client.

#[path = "../version.rs"]
mod version;

use std::process::ExitCode;

fn main() -> ExitCode {
    muxd_cli::muxcli::main(std::env::args_os().collect(), version::version(), &muxd::AllFormats)
}
