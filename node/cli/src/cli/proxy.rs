//! The `muxd proxy` subcommand: its arguments, startup, signal handling and shutdown.

use super::{absolute, as_daemon, fatal_error, print, usage_error, warn};
use anyhow::Context as _;
use clap::Args;
use metrics_exporter_prometheus::PrometheusHandle;
use muxd_common::output;
use muxd_proxy::{
    FILES_OF_LND, HandoverChannel, ParentProcess, Proxy, ProxyConfig, SignalRelay, StandbyMode,
    become_active, check_connection, hand_over, own_command, serve_liveness, supervise,
};
use muxd_replica::shutdown;
use muxd_replica::telemetry;
use muxd_setup::config::{ConfigError, Problem};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use sd_notify::NotifyState;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::Signal;

/// Interval between updates of the process metrics.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between checks for missing LND files.
const FILES_INTERVAL: Duration = Duration::from_secs(1);

const DETACHED: &str = "cannot relay signals, so the reloaded proxy continues in the background";

#[derive(Debug, Args)]
pub(super) struct ProxyArgs {
    /// Path of the proxy's configuration file.
    #[arg(long, env = "MUXD_PROXY_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Override a configuration key. Can be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    overrides: Vec<String>,
    /// Validate the configuration and report all errors, without starting the proxy.
    #[arg(long)]
    check: bool,
    /// With --check, also contact the node to check its address, certificate, flags and macaroons. A running proxy is
    /// unaffected.
    #[arg(long, requires = "check")]
    connect: bool,
    /// Make the proxy with this configuration forget all restores, so that an earlier cluster can use it again. Stop the
    /// restored cluster first, or both clusters can settle and pay.
    #[arg(long, conflicts_with = "check")]
    reset_fence: bool,
    /// How to run the standby process that takes over when the active proxy dies.
    #[arg(long, value_enum, value_name = "MODE", default_value = "spawn")]
    standby: StandbyMode,
    /// Serve /livez for this process on IP:PORT, even while it is the standby. For use with `--standby peer`.
    #[arg(long, value_name = "ADDRESS")]
    livez_listen: Option<SocketAddr>,
}

pub(super) fn run(args: &ProxyArgs) -> ExitCode {
    if args.check || args.reset_fence {
        let outcome = if args.check { check(args) } else { reset(args) };
        return outcome.map_or_else(|why| usage_error(&format!("{why:#}")), |()| ExitCode::SUCCESS);
    }
    as_daemon(|| run_daemon(args))
}

fn run_daemon(args: &ProxyArgs) -> ExitCode {
    // Disable core dumps. A dump would contain LND's TLS key and delay the standby's takeover, and systemd ignores
    // SuccessExitStatus for a process that dumped core.
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        warn(format_args!("cannot disable core dumps, which would contain LND's TLS key: {error}"));
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fatal_error(&error.to_string()),
    };
    let outcome = runtime.block_on(serve(args));
    runtime.shutdown_background();
    match outcome {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(relay)) => match relay.wait() {
            Ok(code) => ExitCode::from(code),
            Err(error) => fatal_error(&format!("{DETACHED}: {error}")),
        },
        Err(StartError::Config(error)) => usage_error(&error),
        Err(StartError::Start(error)) => fatal_error(&error.to_string()),
    }
}

fn reset(args: &ProxyArgs) -> anyhow::Result<()> {
    let (config, _) = ProxyConfig::load(&args.config, &args.overrides)?;
    let is_done = muxd_proxy::reset_fence(&config.fence_dir()).context("cannot reset the fence")?;
    print(if is_done {
        "The fence is reset.\n"
    } else {
        "The proxy is not running. It resets its fence when it starts.\n"
    })
}

fn check(args: &ProxyArgs) -> anyhow::Result<()> {
    let (config, warnings) = ProxyConfig::load(&args.config, &args.overrides)?;
    warnings.iter().for_each(warn);
    let (file, node) =
        (args.config.display(), if config.lnd.cln.is_some() { "Core Lightning" } else { "LND" });
    if args.connect {
        let runtime = tokio::runtime::Runtime::new()?;
        let warnings =
            runtime.block_on(Box::pin(check_connection(&config))).with_context(|| file.to_string())?;
        warnings.iter().for_each(warn);
    }
    let contact = if args.connect {
        "answers, and the proxy can use it"
    } else {
        "was not contacted: add --connect to check it too"
    };
    print(&format!(
        "{file}: valid proxy configuration for {node} at {}\n{node} {contact}\n",
        config.lnd.address
    ))
}

enum StartError {
    /// The configuration is invalid, so a restart does not help.
    Config(String),
    /// Startup failed, but a restart may succeed.
    Start(Box<dyn std::error::Error>),
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for StartError {
    fn from(error: E) -> Self {
        Self::Start(error.into())
    }
}

/// Runs the proxy. After a reload, returns the relay if this process must stay for its shell or supervisor.
async fn serve(args: &ProxyArgs) -> Result<Option<SignalRelay>, StartError> {
    let mut signal = pin!(shutdown::on_signal()?);
    let relayed_signal = Box::pin(shutdown::on_signal()?);
    let (config, warnings) = tokio::select! {
        loaded = load(args) => loaded.map_err(|error| StartError::Config(error.to_string()))?,
        _ = &mut signal => return Ok(None),
    };
    telemetry::init_lines(&config.log).map_err(StartError::Config)?;
    telemetry::exit_on_panic();
    for Problem { place, key, wrong, remedy, .. } in &warnings {
        tracing::warn!(place, config_key = key, remedy, "{wrong}");
    }
    let metrics = telemetry::install_metrics()?;
    let mut hangup = shutdown::on_hangup()?;
    let _liveness = args.livez_listen.map(serve_liveness).transpose()?;
    let parent = ParentProcess::from_environment();
    let proxy = match HandoverChannel::to_predecessor()? {
        Some(handover) => Some(Proxy::start(&config, metrics.clone(), Some(handover)).await?),
        None => tokio::select! {
            biased;
            _ = &mut signal => None,
            proxy = Box::pin(become_active(&config, metrics.clone(), args.standby, parent.as_ref())) => proxy?,
            never = reload_peer(args, &mut hangup), if args.standby == StandbyMode::Peer => never,
        },
    };
    let Some(proxy) = proxy else { return Ok(None) };
    tracing::info!(lnd = config.lnd.address, listeners = %muxd_common::logs::list(proxy.addresses()), http = %proxy.http(), "proxy started");
    if parent.is_some() {
        set_main_pid(std::process::id());
    }
    // systemd follows a change of the main process. Without it, a standby that has taken over is an orphan.
    let is_under_systemd = std::env::var_os("NOTIFY_SOCKET").is_some();
    let overrides = args.overrides.clone();
    let load = move |file: &std::path::Path| Ok(ProxyConfig::load(file, &overrides).map(drop)?);
    let report = |error: &str| proxy.set_config_error(error);
    let (has_successor, child) = tokio::select! {
        () = super::config_on_disk::watch(absolute(&args.config), load, report) => (false, None),
        signal = &mut signal => {
            tracing::info!(signal, "stopping");
            (false, None)
        }
        pid = run_until_reloaded(&proxy, &metrics, &mut hangup) => (true, Some(pid)),
        () = supervise(&proxy, args.standby, parent.is_some() && !is_under_systemd) => {
            tracing::info!("stopping, because the service manager started a new proxy that takes over from this one");
            (true, None)
        }
    };
    let mut relay = None;
    if let Some(pid) = child.filter(|_| !is_under_systemd) {
        match SignalRelay::start(pid, relayed_signal, hangup).await {
            Ok(started) => relay = started,
            Err(error) => tracing::warn!(%error, "{DETACHED}"),
        }
    }
    if has_successor {
        tokio::select! {
            () = proxy.stop_after_handover() => {}
            signal = &mut signal => tracing::info!(signal, "no longer waiting for outgoing payments"),
        }
    } else {
        proxy.stop().await;
    }
    Ok(relay)
}

/// On SIGHUP, reloads a `--standby peer` process by re-executing the program. A standby has no state to hand over.
async fn reload_peer(args: &ProxyArgs, hangup: &mut Signal) -> ! {
    loop {
        hangup.recv().await;
        let error = match ProxyConfig::load(&args.config, &args.overrides) {
            Ok(_) => {
                output::flush();
                own_command().map_or_else(|error| error, |mut command| command.exec()).to_string()
            }
            Err(error) => error.to_string(),
        };
        tracing::error!(error, "SIGHUP: cannot reload; the standby keeps its previous configuration");
    }
}

/// Returns the id of the process that has taken over.
async fn run_until_reloaded(proxy: &Proxy, metrics: &PrometheusHandle, hangup: &mut Signal) -> u32 {
    let sampling = async {
        let mut sampled = tokio::time::interval(SAMPLE_INTERVAL);
        loop {
            sampled.tick().await;
            telemetry::record_process();
            metrics.run_upkeep();
        }
    };
    let succeeded = async {
        loop {
            hangup.recv().await;
            match hand_over(proxy).await {
                Ok(pid) => return pid,
                Err(error) => {
                    telemetry::count_failed_reload();
                    tracing::error!(%error, "SIGHUP: hot restart failed; this proxy keeps running")
                }
            }
        }
    };
    tokio::select! {
        pid = succeeded => {
            tracing::info!(pid, "another proxy has taken over");
            set_main_pid(pid);
            pid
        }
        () = sampling => unreachable!("the sampling loop never returns"),
    }
}

fn set_main_pid(pid: u32) {
    if let Err(error) = sd_notify::notify(&[NotifyState::MainPid(pid)]) {
        tracing::warn!(%error, "cannot report the new main process to systemd");
    }
}

/// Loads the configuration, and waits for missing LND files because LND may be starting at the same time.
async fn load(args: &ProxyArgs) -> Result<(ProxyConfig, Vec<Problem>), ConfigError> {
    let mut retry_stage = 0_u32;
    loop {
        let loaded = ProxyConfig::load(&absolute(&args.config), &args.overrides);
        let Err(error) = &loaded else { return loaded };
        // A file that has just appeared may be partly written, so retry once more.
        if !error.is_only_missing(&FILES_OF_LND) && retry_stage != 1 {
            return loaded;
        }
        if retry_stage == 0 {
            output::note(format_args!("muxd: {error}\n  waiting for LND to create the missing files"));
        }
        retry_stage = if error.is_only_missing(&FILES_OF_LND) { 1 } else { 2 };
        tokio::time::sleep(FILES_INTERVAL).await;
    }
}
