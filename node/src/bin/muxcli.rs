//! `muxcli`, the command-line client. See [`muxd::muxcli`].

#[path = "../version.rs"]
mod version;

use std::process::ExitCode;

fn main() -> ExitCode {
    muxd::muxcli::main(std::env::args_os().collect(), version::version())
}
