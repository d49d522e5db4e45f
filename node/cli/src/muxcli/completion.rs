//! `muxcli completion`: prints a shell completion script.

use super::args::Cli;
use super::failure::Failure;
use super::output;
use clap::CommandFactory as _;
use clap_complete::Shell;
use serde_json::json as value;

pub(super) fn run(shell: Shell, as_json: bool) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "muxcli", &mut script);
    let script = String::from_utf8_lossy(&script);
    if as_json {
        return output::print(&output::json(&value!({ "shell": shell.to_string(), "script": script })));
    }
    // Print without escaping, to preserve the script's tabs.
    output::print_own(&script)
}
