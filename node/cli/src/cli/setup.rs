//! `muxd setup`: prepares a front node, says what to do next, and can run the proxy.

use super::{print, warn};
use anyhow::{anyhow, bail};
use clap::Args;
use muxd_proxy::{SetupOptions, SetupOutcome, set_up};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

#[derive(Debug, Args)]
pub(super) struct SetupArgs {
    #[command(flatten)]
    options: SetupOptions,
    /// Then run the proxy, unless it is already running.
    #[arg(long)]
    run: bool,
}

pub(super) fn run(args: &SetupArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let outcome = runtime.block_on(Box::pin(set_up(&args.options, Path::new("."))))?;
    outcome.warnings.iter().for_each(warn);
    let report = report(&outcome, args.run);
    if !args.run || outcome.is_running {
        return print(&report);
    }
    // The proxy must start even if the report cannot be written.
    if let Err(error) = muxd_common::output::print(&report) {
        warn(format_args!("{error:#}"));
    }
    if let Some(unit) = outcome.unit {
        bail!("this proxy's journal is in systemd's state directory: run `systemctl start {unit}`");
    }
    // A new program has no admin macaroon in its memory, and has the command line that a standby and a reload repeat.
    let name = std::env::args_os().next().unwrap_or_else(|| "muxd".into());
    let program = std::env::current_exe()?;
    let leading = std::env::args_os().skip(1).take_while(|argument| argument != "setup");
    let error = Command::new(program)
        .arg0(name)
        .args(leading)
        .args(["proxy", "--config"])
        .arg(&outcome.config)
        .exec();
    Err(anyhow!("cannot start the proxy: {error}"))
}

fn report(outcome: &SetupOutcome, starts_proxy: bool) -> String {
    let mut lines = vec![outcome.summary.clone()];
    lines.extend(outcome.written.iter().map(|path| format!("wrote {}", path.display())));
    if outcome.written.is_empty() {
        lines.push("all files are up to date".into());
    }
    lines.extend(
        (1..).zip(next_steps(outcome, starts_proxy)).map(|(number, step)| format!("\n{number}. {step}")),
    );
    if starts_proxy && outcome.is_running {
        lines.push("\nThe proxy is already running.".into());
    }
    lines.join("\n") + "\n"
}

fn next_steps(outcome: &SetupOutcome, starts_proxy: bool) -> Vec<String> {
    let (config, join) = (outcome.config.display(), outcome.join_file.display());
    let mut steps = Vec::new();
    if outcome.needs_node_restart {
        steps.push(
            "Restart lightningd, so that it loads mux-cln-plugin. The proxy waits for it.\n   \
             Then run this command again, which checks the plugin."
                .to_owned(),
        );
    }
    if outcome.is_running && outcome.needs_reload {
        steps.push("Reload the proxy: send it SIGHUP, or run `systemctl reload` for its unit.".to_owned());
    } else if !outcome.is_running && !starts_proxy {
        steps.push(match outcome.unit {
            Some(unit) => format!("Start the proxy:\n     systemctl start {unit}"),
            None => format!("Start the proxy:\n     muxd proxy --config {config}"),
        });
    }
    steps.extend(outcome.lnd_restart.clone());
    if outcome.written.contains(&outcome.join_file) {
        steps.push(format!(
            "Give {join} to the cluster, and keep it secret. For a new cluster, with one --join for each node:\n     \
             muxd init --dir mux-cluster --join {join}\n   \
             For a running cluster, even if it already has this node:\n     \
             muxcli --config muxd.toml front-node join {join}"
        ));
        if outcome.is_paying {
            steps.push("Grant each application that pays a budget: see docs/sending.md.".to_owned());
        }
    }
    steps
}
