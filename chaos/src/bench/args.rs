//! The command line.

use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;

/// Measures a cluster of three replica processes with durable writes and two simulated LND nodes, all on this
/// machine. Everything runs on loopback in a temporary directory. Without a command: all of them.
#[derive(Debug, Parser)]
#[command(name = "bench", version)]
pub struct Arguments {
    /// What to measure.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// How.
    #[command(flatten)]
    pub options: Options,
}

/// How it is measured.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Print one JSON object with the result as the last line.
    #[arg(long, global = true)]
    pub json: bool,
    /// Small counts, a few seconds each: shows that it works, measures nothing.
    #[arg(long, global = true)]
    pub quick: bool,
    /// Keep data and logs below this directory (and measure its file system) instead of in a temporary one.
    #[arg(long, global = true, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// latency: payments through each link.
    #[arg(long, global = true, value_name = "N", default_value_t = 2_000)]
    pub samples: usize,
    /// idle: for how long; throughput, history: how long each measurement at saturation lasts; open: for how long calls are
    /// timed.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 60)]
    pub seconds: u64,
    /// throughput, history: payments under way at a time; by default several are tried.
    #[arg(long, global = true, value_name = "N")]
    pub window: Option<usize>,
    /// failover, proxy: how often each kind; restart: how often in all.
    #[arg(long, global = true, value_name = "N", default_value_t = 30)]
    pub kills: usize,
    /// failover: only these kinds (see the report for their names).
    #[arg(long, global = true, value_name = "KIND")]
    pub kind: Vec<String>,
    /// restart: replicas are killed, and every second time stand still for a while, instead of being asked to end.
    #[arg(long, global = true)]
    pub abruptly: bool,
    /// Measure replicas of this muxd, of another version for instance, instead of the one built with the benchmark.
    #[arg(long, global = true, value_name = "PROGRAM")]
    pub muxd: Option<PathBuf>,
    /// A `muxd proxy` stands beside each simulated LND node.
    #[arg(long, global = true)]
    pub proxies: bool,
    /// Channels of each simulated LND node.
    #[arg(long, global = true, value_name = "N", default_value_t = 24)]
    pub channels: u32,
    /// clients: idle ones; api: subscriptions.
    #[arg(long, global = true, value_name = "N", default_value_t = 5_000)]
    pub clients: usize,
    /// history, lost-disk: settled invoices; open: open ones.
    #[arg(long, global = true, value_name = "N", default_value_t = 1_000_000)]
    pub invoices: usize,
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
pub enum Command {
    /// What replicas use while nobody pays.
    Idle,
    /// Offered → SETTLE at low load, the link owner being leader and follower.
    Latency,
    /// Payments a second at saturation, and the making of invoices.
    Throughput,
    /// From SIGKILL or SIGSTOP of a replica to the next HTLC that is settled.
    Failover,
    /// One replica after the other is restarted in order, under load: how long streams have no owner, and what fails.
    Restart,
    /// Thousands of clients at one replica: idle, silent, at once.
    Clients,
    /// Invoices made and looked up a second, and events for thousands of subscribers.
    Api,
    /// Memory, disk, restart and throughput after many settled invoices.
    History,
    /// From the start of a replica that has lost its disk until it votes, after many settled invoices.
    LostDisk,
    /// Memory, disk, restart, calls and the making of invoices with many open ones that nobody pays.
    Open,
    /// Memory of a proxy beside LND with many open HTLCs, and how long LND's seat is empty when it is restarted.
    Proxy,
    /// All of these.
    All,
}
