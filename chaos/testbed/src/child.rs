//! Entry points of a cluster's child processes. `muxd`, `muxcli` and `lndsim` run from the demo's or the benchmark's
//! own executable, so their binaries need not be built.

use crate::{cluster::die_with_parent, lndsim};
use muxd::cli::TestOverrides;
use std::{ffi::OsString, process::ExitCode};

/// Runs `muxd` for `<executable> __muxd ...`, optionally emulating an older version or clock skew.
pub fn muxd(arguments: Vec<OsString>, disguise: TestOverrides) -> ExitCode {
    child("muxd", arguments, |arguments| muxd::cli::main_as(arguments, disguise))
}

/// Runs `muxcli` for `<executable> __muxcli ...`.
pub fn muxcli(arguments: Vec<OsString>) -> ExitCode {
    child("muxcli", arguments, |arguments| muxd::muxcli::main(arguments, env!("CARGO_PKG_VERSION")))
}

/// Runs `lndsim` for `<executable> __lndsim ...`.
pub fn lndsim(arguments: Vec<OsString>) -> ExitCode {
    child("lndsim", arguments, lndsim::cli::main)
}

fn child(name: &str, arguments: Vec<OsString>, main: impl FnOnce(Vec<OsString>) -> ExitCode) -> ExitCode {
    if let Err(error) = die_with_parent() {
        eprintln!("{name}: {error}");
        return ExitCode::FAILURE;
    }
    main(std::iter::once(name.into()).chain(arguments).collect())
}
