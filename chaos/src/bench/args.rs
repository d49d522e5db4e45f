//! Command-line arguments of `bench`.

use clap::{Args, Parser, Subcommand};
use std::{num::NonZero, path::PathBuf};

/// Benchmark a cluster of three replica processes with durable writes and two simulated LND nodes on this machine.
/// Everything runs on loopback in a temporary directory. Without a command, all measurements run.
#[derive(Debug, Parser)]
#[command(name = "bench", version)]
pub struct BenchArgs {
    /// The measurement to run.
    #[command(subcommand)]
    pub command: Option<Measurement>,
    /// Options for all measurements.
    #[command(flatten)]
    pub options: BenchOptions,
}

/// Options that control the measurements.
#[derive(Clone, Debug, Args)]
pub struct BenchOptions {
    /// Print the result as a JSON object on the last line.
    #[arg(long, global = true)]
    pub json: bool,
    /// Run a smoke test with small counts, a few seconds per measurement. The figures are not meaningful.
    #[arg(long, global = true)]
    pub quick: bool,
    /// Keep data and logs in this directory, and measure its file system, instead of using a temporary directory.
    #[arg(long, global = true, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Number of payments through each link in `latency`. `compare` makes half as many at low load, and `zones` a tenth.
    /// `offers` makes a fifth per round, and `real-lnd` a fortieth.
    #[arg(long, global = true, value_name = "N", default_value_t = 2_000)]
    pub samples: usize,
    /// Duration of the observation in `idle`, `offers` and `stability`, of each saturation run in `throughput` and `history`, or of the timed
    /// calls in `open`.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 60)]
    pub seconds: u64,
    /// Number of payments in flight in `throughput`, `history` and `real-lnd`. By default, `throughput` tries several
    /// values, and `real-lnd` uses 48.
    #[arg(long, global = true, value_name = "N")]
    pub window: Option<usize>,
    /// Number of failures of each kind in `failover` and `proxy`, or total number of restarts in `restart`.
    #[arg(long, global = true, value_name = "N", default_value_t = 30)]
    pub kills: usize,
    /// Make `failover` measure only this kind of failure: kill-leader, kill-owner, kill-both, stop-leader,
    /// stop-owner or stop-both. Repeatable.
    #[arg(long, global = true, value_name = "KIND")]
    pub kind: Vec<String>,
    /// Make `restart` alternate between killing and pausing the replicas instead of shutting them down gracefully.
    #[arg(long, global = true)]
    pub abruptly: bool,
    /// Run the replicas and proxies with this muxd binary, for example another version, instead of the built-in one.
    #[arg(long, global = true, value_name = "PROGRAM")]
    pub muxd: Option<PathBuf>,
    /// In `receipts`, encrypt the backup to this identity file. Needs `age` on the PATH, and --muxd to decrypt.
    #[arg(long, global = true, value_name = "FILE", requires = "muxd")]
    pub identity: Option<PathBuf>,
    /// Run a `muxd proxy` next to each simulated LND node.
    #[arg(long, global = true)]
    pub proxies: bool,
    /// Number of channels per simulated LND node.
    #[arg(long, global = true, value_name = "N", default_value_t = 24)]
    pub channels: u32,
    /// Number of idle clients in `clients`, or of subscriptions in `api`.
    #[arg(long, global = true, value_name = "N", default_value_t = 5_000)]
    pub clients: usize,
    /// Number of settled invoices in `history`, `lost-disk`, `applications` and `console`, of open invoices in `open`, or of all
    /// invoices in `features`.
    #[arg(long, global = true, value_name = "N", default_value_t = 1_000_000)]
    pub invoices: usize,
    /// Number of payments for each rule and scenario in `hints`. `real-lnd` makes half as many per round and set-up.
    #[arg(long, global = true, value_name = "N", default_value_t = 2_000)]
    pub payments: u32,
    /// Make `compare` measure this server too. It must have lnmux's API, and is started as `PROGRAM --config FILE run`
    /// with a file in lnmux's format.
    #[arg(long, global = true, value_name = "PROGRAM")]
    pub server: Option<PathBuf>,
    /// Append these YAML settings, such as lnmux's `db` section, to the generated configuration of `--server`.
    #[arg(long, global = true, value_name = "FILE", requires = "server")]
    pub server_config: Option<PathBuf>,
    /// Number of rounds in `compare`, `offers` and `real-lnd`.
    #[arg(long, global = true, value_name = "N", default_value = "3")]
    pub rounds: NonZero<usize>,
    /// Make `real-lnd` run the replicas on a core of their own. All other processes share the remaining cores, also
    /// with plain LND. Needs `taskset` on the PATH.
    #[arg(long, global = true)]
    pub separate_cores: bool,
    /// Make `real-lnd` run the front nodes on SQLite instead of bbolt.
    #[arg(long, global = true)]
    pub sqlite: bool,
    /// Make `real-lnd` send all payments over one channel.
    #[arg(long, global = true)]
    pub one_channel: bool,
    /// Make `features` also time the calls of real LND with as many invoices. Needs what `real-lnd` needs.
    #[arg(long, global = true)]
    pub with_lnd: bool,
    /// Make `compare` write a plot of latency against load to this SVG file.
    #[arg(long, global = true, value_name = "FILE")]
    pub plot: Option<PathBuf>,
}

/// The measurement that a `bench` subcommand selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
pub enum Measurement {
    /// Measure the CPU and memory usage of idle replicas.
    Idle,
    /// Measure the time from HTLC interception to SETTLE at low load, with the leader and with a follower as link
    /// owner.
    Latency,
    /// Measure payments per second at saturation, and the invoice creation rate.
    Throughput,
    /// Measure the time from SIGKILL or SIGSTOP of a replica to the next settled HTLC.
    Failover,
    /// Measure interceptor downtime and failed payments during a rolling restart under load.
    Restart,
    /// Measure one replica with thousands of clients that are idle, send nothing, or connect in a burst.
    Clients,
    /// Measure invoice creation and lookup rates, and event latency with thousands of subscribers.
    Api,
    /// Measure memory, disk usage, restart time and throughput after many settled invoices.
    History,
    /// Measure how long a replica that lost its disk takes to become a voter again, after many settled invoices.
    LostDisk,
    /// Measure memory, disk usage, restart time, call latency and invoice creation with many unpaid invoices.
    Open,
    /// Measure the proxy's memory with many pending HTLCs, and how long LND's interceptor slot is empty when the proxy
    /// restarts.
    Proxy,
    /// Compare throughput and latency with and without receipt journals, and restore --invoices payments from them.
    Receipts,
    /// Measure the firewall's time per decision with 2,000 peers, and its memory under forwards to invented scids.
    Firewall,
    /// Compare the replica's route hints with hints for all nodes, by success rate and attempts at LDK's router.
    Hints,
    /// Prepare a cluster with many settled invoices and 2,000 peers for `chaos/console/measure.js`, and keep it running.
    Console,
    /// Run all measurements except `console` and `real-lnd`.
    All,
    /// Measure invoices and their payments over lnmux's API at several loads, alternately with another server.
    Compare,
    /// Measure payments through 20 front nodes with three and five replicas that are 1 ms and 30 ms apart.
    Zones,
    /// Count elections and link moves while other threads keep every core busy.
    Stability,
    /// Measure an application's first page and resumed subscriptions among many invoices of others, and a ledger export.
    Applications,
    /// Measure the time to answer an invoice request, and payments during 1,000 junk requests per second at one proxy.
    Offers,
    /// Time every feature through each of its interfaces with 10,000 invoices and with --invoices, and print the growth.
    Features,
    /// Compare the cluster with plain LND on real nodes. Needs btcd on the PATH, and LND 0.22 there or in
    /// `MUX_TEST_LND_0_22`. Exits with code 3 without them.
    RealLnd,
}
