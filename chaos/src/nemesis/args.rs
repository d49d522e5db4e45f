//! Command-line arguments of `nemesis`.

use clap::{Parser, ValueEnum};
use std::path::PathBuf;

/// The default of `--all-at-once`.
pub(super) const USUAL_PERCENT: u8 = 15;

/// Inject faults into a cluster of real processes, with each replica in its own network namespace, while clients pay,
/// settle, cancel and look up invoices. Then check the clients' observations against the cluster's guarantees.
///
/// Exit codes: 0 all guarantees held; 1 a guarantee was violated; 2 invalid command line; 4 the run could not be
/// executed; 5 no violation, but the run does not count, because a fault kind that this machine supports never occurred
/// or there was no activity to check.
#[derive(Clone, Debug, Parser)]
#[command(name = "nemesis", version)]
pub struct Arguments {
    /// Duration of fault injection, in minutes.
    #[arg(long, default_value_t = 3.0, value_name = "M")]
    pub minutes: f64,
    /// Seed for all random choices. By default, a random seed is chosen and printed.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Print the result as a JSON object on the last line.
    #[arg(long)]
    pub json: bool,
    /// Inject only these fault kinds, named as in the report.
    #[arg(long, value_delimiter = ',', value_name = "KIND,…")]
    pub kinds: Vec<String>,
    /// The percentage of the faults that hit all replicas, proxies or front nodes at once. Without a value, all do.
    #[arg(long, value_name = "PERCENT", num_args = 0..=1, default_missing_value = "100")]
    #[arg(default_value_t = USUAL_PERCENT, value_parser = clap::value_parser!(u8).range(..=100))]
    pub all_at_once: u8,
    /// Seconds of fault injection per round. After each round, all faults are lifted and the cluster must recover.
    /// Rounds rotate through three modes: auto-settle, settlement by an application, and one fault at a time.
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    pub round: u64,
    /// How to connect the processes.
    #[arg(long, value_enum, default_value_t = NetworkMode::Auto)]
    pub network: NetworkMode,
    /// Run a `muxd proxy` next to each LND node.
    #[arg(long)]
    pub proxies: bool,
    /// Make the last front node a simulated Core Lightning node with its proxy.
    #[arg(long, conflicts_with_all = ["previous", "build_previous"])]
    pub cln: bool,
    /// An older `muxd` binary for the mixed-version faults. By default, this build is used, limited to the first
    /// feature level.
    #[arg(long, value_name = "PATH")]
    pub previous: Option<PathBuf>,
    /// The commit of the --previous binary, for the report. The binary does not report its own commit.
    #[arg(long, value_name = "COMMIT", requires = "previous")]
    pub previous_commit: Option<String>,
    /// Build the older binary from the last commit of the previous version.
    #[arg(long, conflicts_with = "previous")]
    pub build_previous: bool,
    /// Keep data and logs here instead of in a temporary directory. Must be empty or absent.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Falsify these observations before checking them, to test that the checkers detect it.
    #[arg(long, value_enum, value_delimiter = ',', hide = true)]
    pub doctor: Vec<RecordToFalsify>,
    /// Internal: marks a process that already runs inside the namespaces. The value is the id of the run that created
    /// them.
    #[arg(long, hide = true, value_name = "RUN")]
    pub inside: Option<u32>,
    /// Internal: only test whether network namespaces can be created.
    #[arg(long, hide = true)]
    pub probe: bool,
}

/// How the processes are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum NetworkMode {
    /// Use network namespaces if possible, otherwise loopback.
    Auto,
    /// Run each process in its own network namespace (zone), and fail if that is not possible.
    Zones,
    /// Run all processes on loopback, connected through relays.
    Loopback,
}

/// An observation that can be falsified to test a checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RecordToFalsify {
    /// Add a lookup that does not find an existing invoice.
    History,
    /// Remove the settled parts from a settled payment.
    Ledger,
    /// Remove an event from one subscriber's stream.
    Events,
    /// Remove a delivery from the webhook receiver's records.
    Webhooks,
}
