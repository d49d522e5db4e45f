//! The `lndsim` program: a simulated LND as a separate process, which can be killed, paused, and restarted in the same
//! directory.
//!
//! It writes `tls.cert`, `paying.macaroon` (outgoing payments), `admin.macaroon` (all other calls) and
//! `multiplexer.macaroon` (the same without closing channels) to its directory. Once it is serving, it writes
//! `ready.json` and prints that file's content as one line.

use super::{Config, Server};
use std::{ffi::OsString, io::Write as _, net::SocketAddr, path::PathBuf, process::ExitCode, time::Duration};

use clap::Parser;
use futures::FutureExt as _;
use tokio::signal::unix::{SignalKind, signal};

/// A simulated LND node.
#[derive(Parser)]
struct Arguments {
    /// Directory for the node's data.
    #[arg(long)]
    dir: PathBuf,
    /// Node name. A new node's key is derived from the name and the seed.
    #[arg(long, default_value = "lndsim")]
    alias: String,
    /// TLS address for LND's gRPC services. Port 0 reuses the port of the previous run in this directory, or picks a
    /// free one.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Plaintext address for the control API.
    #[arg(long, default_value = "127.0.0.1:0")]
    control: SocketAddr,
    /// mainnet, testnet, signet, regtest or simnet.
    #[arg(long, default_value = "regtest")]
    network: String,
    /// Initial block height of a new node.
    #[arg(long, default_value_t = 800)]
    height: u32,
    /// Seed for all randomness.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of channels that a new node starts with.
    #[arg(long, default_value_t = 1)]
    channels: u32,
    /// Capacity of each channel. The peer holds the whole balance.
    #[arg(long, default_value_t = 1_000_000_000)]
    channel_capacity_sat: u64,
    /// Maximum number of concurrent HTLCs per channel.
    #[arg(long, default_value_t = 483)]
    max_accepted_htlcs: u32,
    /// Ping a connection after it has been idle for this long.
    #[arg(long, default_value_t = 5_000)]
    ping_interval_ms: u64,
    /// Close a connection that does not respond to a ping within this time.
    #[arg(long, default_value_t = 5_000)]
    ping_timeout_ms: u64,
    /// Stay in WAITING_TO_START until the control API changes the state.
    #[arg(long)]
    standby: bool,
    /// Write no journal, for load tests. If killed, the node loses its channels and HTLCs.
    #[arg(long)]
    ephemeral: bool,
    /// Simulate Core Lightning with the plugin, instead of LND.
    #[arg(long)]
    cln: bool,
    /// The plugin's socket, relative to the directory.
    #[arg(long, default_value = "mux.sock")]
    plugin_socket: PathBuf,
}

/// Runs `lndsim`. The first argument is the program name.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    let arguments = Arguments::parse_from(arguments);
    tracing_subscriber::fmt()
        .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
        .with_writer(std::io::stderr)
        .init();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = runtime
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(serve(arguments).boxed_local()));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            muxd_common::output::note(format_args!("lndsim: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Serves until SIGINT or SIGTERM.
async fn serve(arguments: Arguments) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let running = Server::start(Config {
        dir: Some(arguments.dir),
        alias: arguments.alias,
        listen: arguments.listen,
        control: arguments.control,
        network: arguments.network,
        height: arguments.height,
        seed: arguments.seed,
        channels: arguments.channels,
        channel_capacity_sat: arguments.channel_capacity_sat,
        max_accepted_htlcs: arguments.max_accepted_htlcs,
        ping_interval: Duration::from_millis(arguments.ping_interval_ms),
        ping_timeout: Duration::from_millis(arguments.ping_timeout_ms),
        stream_window_bytes: None,
        standby: arguments.standby,
        ephemeral: arguments.ephemeral,
        no_macaroons: false,
        is_cln: arguments.cln,
        plugin_socket: arguments.plugin_socket,
    })
    .await?;
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(running.ready())?)?;
    out.flush()?;
    drop(out);
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = running.failed() => anyhow::bail!("the journal cannot be written"),
    }
    running.stop().await;
    Ok(())
}
