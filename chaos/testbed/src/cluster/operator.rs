//! Runs `muxd` and `muxcli` commands as separate processes, as an operator would.

use super::{Cluster, ClusterError, Executable, ProcessError};
use std::{ffi::OsStr, net::SocketAddr, path::Path, process::Stdio, time::Duration};
use tokio::process::Command;

/// Timeout for any command. Commands that wait for something are given a shorter timeout of their own.
const COMMAND_MAX: Duration = Duration::from_secs(90);

/// The exit code and output of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandOutput {
    /// The exit code, or `None` if a signal killed the command.
    pub code: Option<i32>,
    /// Standard output: the result.
    pub out: String,
    /// Standard error: warnings, progress and errors.
    pub err: String,
}

impl CommandOutput {
    /// Returns whether the command exited with code 0.
    #[must_use]
    pub fn done(&self) -> bool {
        self.code == Some(0)
    }
}

impl Cluster {
    /// Runs `muxcli --config <that replica's muxd.toml> <arguments>`.
    ///
    /// # Errors
    /// [`ClusterError::Process`] if it cannot be started or does not exit in time.
    pub async fn muxcli<S: AsRef<OsStr>>(
        &self,
        at: usize,
        arguments: &[S],
    ) -> Result<CommandOutput, ClusterError> {
        let config = self.replicas[at].dir.join("muxd.toml");
        let arguments = arguments.iter().map(S::as_ref);
        let target = [OsStr::new("__muxcli"), OsStr::new("--config"), config.as_os_str()];
        self.options.executable.run(target.into_iter().chain(arguments)).await
    }

    /// Runs `muxcli front-node add`.
    ///
    /// # Errors
    /// See [`Cluster::muxcli`].
    pub async fn add_front_node(
        &self,
        pubkey: &str,
        alias: &str,
        endpoint: SocketAddr,
        (cert, macaroon): (&Path, &Path),
    ) -> Result<CommandOutput, ClusterError> {
        let address = endpoint.to_string();
        let node =
            ["front-node", "add", pubkey, "--alias", alias, "--endpoint", address.as_str()].map(OsStr::new);
        let files =
            [OsStr::new("--lnd-cert"), cert.as_os_str(), OsStr::new("--lnd-macaroon"), macaroon.as_os_str()];
        self.muxcli(0, &[&node[..], &files[..]].concat()).await
    }

    /// Runs `muxd <arguments>`, for a subcommand that exits on its own.
    ///
    /// # Errors
    /// See [`Cluster::muxcli`].
    pub async fn muxd<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Result<CommandOutput, ClusterError> {
        let arguments = arguments.iter().map(S::as_ref);
        self.options.executable.run(std::iter::once(OsStr::new("__muxd")).chain(arguments)).await
    }
}

impl Executable {
    /// Runs a command that exits on its own.
    ///
    /// # Errors
    /// See [`Cluster::muxcli`].
    pub async fn run(&self, arguments: impl Iterator<Item = &OsStr>) -> Result<CommandOutput, ClusterError> {
        let name = "command";
        let system = |source| ProcessError::System { name: name.to_owned(), source };
        let mut child = Command::new(self.path())
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(system)?;
        let pid = child.id().unwrap_or(0);
        // Keep stdin open: the child exits when it closes.
        let parent_lives = child.stdin.take();
        let ended = tokio::time::timeout(COMMAND_MAX, child.wait_with_output()).await;
        drop(parent_lives);
        let still = |_| ProcessError::StillRunning { name: name.to_owned(), pid, within: COMMAND_MAX };
        let output = ended.map_err(still)?.map_err(system)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(CommandOutput { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) })
    }
}
