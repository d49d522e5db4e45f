//! Command-line arguments of the demo.

use crate::lndsim::payee::RouteResult;
use clap::{Args, Parser, Subcommand};
use std::{ffi::OsString, net::SocketAddr, path::PathBuf};

/// Start three replicas and two simulated LND nodes, send payments while killing replicas, and check that the money
/// adds up. Everything runs on localhost in a temporary directory. Exits with 0 only if the ledger balances.
#[derive(Debug, Parser)]
#[command(name = "demo", version, args_conflicts_with_subcommands = true)]
pub struct Arguments {
    /// A subcommand to run instead of the demo.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Options of the demo itself.
    #[command(flatten)]
    pub demo: DemoOptions,
}

/// Options of the demo itself.
#[derive(Clone, Debug, Args)]
pub struct DemoOptions {
    /// Number of payments to send.
    #[arg(long, default_value_t = 120, value_name = "N")]
    pub payments: usize,
    /// Print one JSON object with the result as the last line.
    #[arg(long)]
    pub json: bool,
    /// Leave the cluster running until SIGINT or SIGTERM, and print a link to its console.
    #[arg(long)]
    pub keep: bool,
    /// Start the console with simulated traffic, which includes a jamming peer. The console has a switch for it too.
    #[arg(long, requires = "keep")]
    pub traffic: bool,
    /// Add a simulated Core Lightning node as a third front node.
    #[arg(long)]
    pub cln: bool,
    /// Keep data and logs in this directory instead of a temporary one. It must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Random seed for the payer and the simulated LND nodes.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Subcommands of the demo.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a sandbox for an application's tests: a cluster with simulated LND nodes, a budget and webhooks.
    Run(RunOptions),
    /// Pay an invoice of a cluster that `run` or `--keep` has started.
    Pay(PayOptions),
    /// Print an invoice of a node outside the cluster, which the simulated LND nodes can pay.
    Invoice(InvoiceOptions),
    /// Create and pay invoices at a fixed rate until SIGTERM, then print the results as JSON.
    Shop(ShopOptions),
    /// Run a fixed mix of payments and API calls on a new cluster, for profile-guided optimisation.
    Train(TrainOptions),
    /// Run `muxd` as a child process of the demo.
    #[command(name = "__muxd", hide = true, disable_help_flag = true)]
    Muxd {
        /// Emulate an older version that supports feature levels up to this one.
        #[arg(long, value_name = "LEVEL")]
        feature_level_max: Option<u16>,
        /// Emulate clock skew by adding this many milliseconds to the wall clock.
        #[arg(long, value_name = "MS", default_value_t = 0, allow_hyphen_values = true)]
        wall_offset_ms: i64,
        /// Arguments for `muxd`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Run `muxcli` as a child process of the demo.
    #[command(name = "__muxcli", hide = true, disable_help_flag = true)]
    Muxcli {
        /// Arguments for `muxcli`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Run a simulated LND as a child process of the demo.
    #[command(name = "__lndsim", hide = true, disable_help_flag = true)]
    Lndsim {
        /// Arguments for `lndsim`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

/// Options of `demo run`.
#[derive(Debug, Args)]
pub struct RunOptions {
    /// Keep data and logs in this directory instead of a temporary one. It must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Run this command with the sandbox's environment variables, and exit with its exit code. Without a command, print
    /// the variables and run until SIGINT or SIGTERM.
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

/// Options of `demo pay`.
#[derive(Debug, Args)]
pub struct PayOptions {
    /// The BOLT 11 invoice to pay.
    pub invoice: String,
    /// Control address of a simulated LND to pay through; may be repeated.
    #[arg(long, required = true, value_name = "IP:PORT", env = "MUX_SANDBOX_LND", value_delimiter = ',')]
    pub lnd: Vec<SocketAddr>,
    /// Send a wrong payment secret, so that the payment fails and the invoice stays open.
    #[arg(long)]
    pub fail: bool,
    /// Amount to pay, if the invoice does not specify one.
    #[arg(long, value_name = "MSAT")]
    pub amount_msat: Option<u64>,
    /// Number of parts to split the payment into.
    #[arg(long, default_value_t = 1)]
    pub parts: usize,
}

/// Options of `demo invoice`.
#[derive(Debug, Args)]
pub struct InvoiceOptions {
    /// The amount of the invoice.
    #[arg(long, value_name = "MSAT", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000_000_000))]
    pub amount_msat: u64,
    /// How a payment of the invoice ends.
    #[arg(long, value_enum, default_value = "succeed")]
    pub result: RouteResult,
    /// Time for which the receiver holds a payment before it settles or refuses it.
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub hold_ms: u64,
}

/// Options of `demo shop`.
#[derive(Debug, Args)]
pub struct ShopOptions {
    /// API address of a replica; may be repeated.
    #[arg(long, required = true, value_name = "IP:PORT")]
    pub replica: Vec<SocketAddr>,
    /// Directory with the cluster's `api.pem` and `admin.macaroon`.
    #[arg(long, value_name = "DIR")]
    pub files: PathBuf,
    /// Control address of a simulated LND to pay through; may be repeated.
    #[arg(long, required = true, value_name = "IP:PORT")]
    pub lnd: Vec<SocketAddr>,
    /// Payments per second.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: u32,
}

/// Options of `demo train`.
#[derive(Debug, Args)]
pub struct TrainOptions {
    /// Run the replicas and proxies with this muxd instead of the built-in one.
    #[arg(long, value_name = "PROGRAM")]
    pub muxd: Option<PathBuf>,
    /// Number of payments and groups of calls, at low load and again at high load.
    #[arg(long, default_value_t = 2_000, value_name = "N")]
    pub jobs: usize,
}
