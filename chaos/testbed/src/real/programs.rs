//! Finds the nodes' programs in the environment.

use super::{NodeError, Result};
use std::path::PathBuf;

/// A release of LND or CLN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The environment variable with the program's path.
    pub variable: &'static str,
    /// The program's name on the PATH, which applies without that variable.
    pub command: &'static str,
    /// The start of the version that the node must report.
    pub version: &'static str,
}

/// The release of all LND nodes, unless a scenario chooses another for its front nodes.
pub const LND_0_22: Release = Release { variable: "MUX_TEST_LND_0_22", command: "lnd", version: "0.22." };

impl Release {
    /// Returns the program's path.
    pub fn program(self) -> Result<PathBuf> {
        match std::env::var_os(self.variable).map(PathBuf::from) {
            Some(given) if given.is_file() => Ok(std::path::absolute(given)?),
            Some(given) => Err(self.missing(&format!("{given:?} is not a file"))),
            None => on_path(self.command)
                .ok_or_else(|| self.missing(&format!("{} is not on the PATH", self.command))),
        }
    }

    /// Checks the version that a node reports, so that a result says what ran.
    pub fn check(self, version: &str) -> Result<()> {
        if version.trim_start_matches('v').starts_with(self.version) {
            Ok(())
        } else {
            Err(self.missing(&format!("found version {version}")))
        }
    }

    fn missing(self, cause: &str) -> NodeError {
        let Self { variable, command, version } = self;
        NodeError::MissingProgram(format!("{cause}: set {variable} to the path of {command} {version}"))
    }
}

/// Looks for a program on the PATH.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())
}
