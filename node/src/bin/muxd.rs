//! `muxd` creates clusters and runs replicas. See [`muxd::cli`].
//!
//! When invoked under the name `muxcli`, it runs the client instead. The container image ships one binary under both
//! names, which halves its size.

#[path = "../version.rs"]
mod version;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let called = std::env::args_os().next();
    if called.is_some_and(|name| Path::new(&name).file_name() == Some("muxcli".as_ref())) {
        return muxd::muxcli::main(std::env::args_os().collect(), version::version());
    }
    muxd::cli::main(std::env::args_os(), version::version())
}
