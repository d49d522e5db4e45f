//! The command line of `muxd`, which creates clusters and runs replicas.
//!
//! This is library code so that another executable can also run a replica. The demo starts its replicas from its own
//! executable in this way.
//!
//! Exit codes: 0 success, 3 a restore from a recovery file or a dry run has gaps, 64 invalid configuration or command line, 70 fatal error at run time.

mod budget_admin;
mod config_on_disk;
mod journal_copy;
mod kubernetes;
mod proxy;
mod restore;
mod setup;

use crate::arguments::parse;
use crate::formats::Formats;
use anyhow::{Context as _, anyhow, bail};
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use futures::FutureExt as _;
use muxd_common::config::{TILDE_REMEDY, is_in_tilde};
use muxd_common::input::address::{Address, host, listener};
use muxd_common::input::mask;
use muxd_common::input::switch::switch;
use muxd_common::output::{self, note};
use muxd_lightning::keys::Network;
use muxd_replica::telemetry;
use muxd_server::server::RunError;
pub use muxd_server::server::TestOverrides;
use muxd_setup::config::{Cluster, Config, FEW_OR_EVEN_REMEDY, Problem, cluster_name, few_or_even, first_id};
use muxd_setup::init::{
    API_PORT, AddReplica, ClusterPlan, FixedPorts, METRICS_PORT, ReplicaPlan, SecretName, add_replica,
    next_steps_of_added, next_steps_of_joined, plan_joins, write_joined_cluster,
};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Exit code for an invalid configuration or command line (`EX_USAGE` in sysexits.h).
const EXIT_USAGE: u8 = 64;

/// Exit code for a fatal error at run time (`EX_SOFTWARE` in sysexits.h).
const EXIT_FATAL: u8 = 70;

#[derive(Debug, Parser)]
#[command(
    name = "muxd",
    version,
    about = "Replicated Lightning multiplexer: receives payments for one virtual node through several LND nodes"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Prepare the LND or Core Lightning node on this machine: write its proxy's files, and a join file for the cluster.
    ///
    /// Run it as the node's user, while the node runs. It is safe to repeat, also while the proxy runs: it adds new
    /// permissions, and keeps your changes to proxy.toml.
    Setup(Box<setup::SetupArgs>),
    /// Create the files of a new cluster: seed, certificates, macaroon and one configuration per replica.
    ///
    /// Repeat a per-replica flag, such as --raft-address or --zone, once for each replica. The first value applies to
    /// replica 1.
    Init(Box<InitArgs>),
    /// Create the files of an additional replica. Then add it to the cluster with `muxcli member add`.
    ///
    /// The cluster must have been created by `muxd init`. Without --raft-address, the replica runs on this machine, on
    /// the ports that `muxd init` would have assigned to it.
    AddReplica(AddReplicaArgs),
    /// Print an existing cluster's Kubernetes Secret for the Helm chart.
    ///
    /// The cluster must have been created by `muxd init`. Run this command again after you add a replica or renew
    /// certificates.
    KubernetesSecret(kubernetes::SecretArgs),
    /// Bake the macaroon that grants budgets for outgoing payments. Reads the seed, and works offline.
    ///
    /// No other credential can create this macaroon. Pass it to `muxcli budget`, `muxcli payment resolve` and
    /// `muxcli payment reconcile`, and keep it away from applications.
    BakeBudgetAdmin(budget_admin::BudgetAdminArgs),
    /// Run a replica.
    ///
    /// With MUXD_FEATURE_LEVEL_HOLD=N in its environment, the feature level does not rise above N, so that an upgrade can be
    /// rolled back.
    Run(ConfigArgs),
    /// Validate a configuration and report all errors, without starting the replica.
    #[command(alias = "check")]
    CheckConfig(CheckArgs),
    /// Create a new cluster from a backup and the proxies' journals, and fence the old one.
    ///
    /// With --recovery-file or --dry-run, the exit code is 3 if the report ends with gaps.
    Restore(Box<restore::RestoreArgs>),
    /// Write the recovery file of an existing cluster, which `muxd restore` needs next to a backup.
    ///
    /// `muxd init` writes the first one. Run this command again after you change a configuration or a certificate.
    RecoveryFile(restore::RecoveryFileArgs),
    /// Run the proxy that holds an LND node's interceptor stream and shares it with clients.
    Proxy(proxy::ProxyArgs),
}

#[derive(Debug, Args)]
struct ConfigArgs {
    /// Path of the replica's configuration file.
    #[arg(long, env = "MUXD_CONFIG", value_name = "FILE")]
    config: PathBuf,
    /// Override a configuration key. Can be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    overrides: Vec<String>,
    /// Print the effective configuration and the source of each value, then exit. Secrets are masked.
    #[arg(long)]
    print_config: bool,
}

#[derive(Debug, Args)]
struct CheckArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Report missing files as warnings, and do not run the seed command. For checks that run before the files are
    /// deployed.
    #[arg(long, env = "MUXD_CHECK_BEFORE_DEPLOYMENT", value_parser = switch)]
    before_deployment: bool,
}

/// Arguments of `muxd init`. Lists have one value per replica, starting with replica 1.
#[derive(Debug, Args)]
struct InitArgs {
    /// Directory for the cluster's files. It must be empty or not exist yet. Default with --kubernetes: the Secret's name.
    #[arg(long, value_name = "DIR", required_unless_present = "kubernetes")]
    dir: Option<PathBuf>,
    /// Join file from `muxd setup`, once per front node. The cluster uses the nodes' network, and avoids ports that are
    /// taken. The Helm chart takes join files as a Secret instead.
    #[arg(long, value_name = "FILE", conflicts_with = "kubernetes")]
    join: Vec<PathBuf>,
    /// Also print the Secret for the Helm chart, to pipe into `kubectl create -f -` or to seal.
    #[arg(long)]
    kubernetes: bool,
    /// Namespace in which the chart will be installed. It is used for the Secret and for the Service names in the API
    /// certificate.
    #[arg(long, default_value = "default", requires = "kubernetes", value_parser = kubernetes::parse_namespace)]
    namespace: String,
    /// Name of the Secret. Must match `cluster.existingSecret` in the chart's values.
    #[arg(long, value_name = "NAME", default_value = "mux-cluster", requires = "kubernetes")]
    secret_name: String,
    /// Name of the cluster. Can contain lower-case letters, digits and '-'.
    #[arg(long, default_value = "mux", value_parser = cluster_name)]
    cluster_name: String,
    /// Bitcoin network: mainnet, testnet, testnet4, signet, regtest or simnet. Default: the network of the join files, or
    /// regtest without any.
    #[arg(long)]
    network: Option<Network>,
    /// Number of replicas. Use 3 or 5: a single replica tolerates no failure, and an even number tolerates no more
    /// failures than the odd number below it. With --kubernetes, this is the number of replica certificates, and the
    /// default is the chart's maximum of 7.
    #[arg(long, default_value_t = 3, default_value_if("kubernetes", "true", "7"), value_parser = clap::value_parser!(u16).range(1..=9))]
    replicas: u16,
    /// Replica name to use instead of a numeric id, once per replica. Each name must end in a different number, like
    /// the pods of a StatefulSet: mux-0, mux-1, mux-2.
    #[arg(long, value_name = "NAME")]
    replica_name: Vec<String>,
    /// A replica's Raft address, which the other replicas connect to. Pass it once per replica. Default: consecutive
    /// ports on this machine.
    #[arg(long, value_name = "HOST:PORT")]
    raft_address: Vec<String>,
    /// Raft listen address, once per replica. Default: all interfaces, on the port of --raft-address if that is set.
    #[arg(long, value_name = "IP:PORT", value_parser = listener)]
    raft_listen: Vec<SocketAddr>,
    /// API listen address, once per replica.
    #[arg(long, value_name = "IP:PORT", value_parser = listener)]
    api_listen: Vec<SocketAddr>,
    /// Metrics listen address, once per replica.
    #[arg(long, value_name = "IP:PORT", value_parser = listener)]
    metrics_listen: Vec<SocketAddr>,
    /// Zone label, once per replica.
    #[arg(long, value_name = "ZONE")]
    zone: Vec<String>,
    /// Additional host name or IP address that clients use to reach the API. Can be repeated.
    #[arg(long, value_name = "HOST", value_parser = host)]
    host: Vec<String>,
}

/// Arguments of `muxd add-replica`.
#[derive(Debug, Args)]
struct AddReplicaArgs {
    /// Cluster directory created by `muxd init`. It must contain ca.key.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Id of the new replica. It must never have been used in this cluster, so that old data cannot vote.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    id: u16,
    /// Address at which the other replicas reach the new replica. With the address of an earlier replica, the new one
    /// replaces it, and gets its ports, names, zone and settings.
    #[arg(long, value_name = "HOST:PORT")]
    raft_address: Option<String>,
    /// Raft listen address.
    #[arg(long, value_name = "IP:PORT", value_parser = listener)]
    raft_listen: Option<SocketAddr>,
    /// API listen address.
    #[arg(long, value_name = "IP:PORT", value_parser = listener)]
    api_listen: Option<SocketAddr>,
    /// Metrics listen address.
    #[arg(long, value_name = "IP:PORT", value_parser = listener)]
    metrics_listen: Option<SocketAddr>,
    /// Zone label.
    #[arg(long, value_name = "ZONE", default_value = "")]
    zone: String,
    /// Additional host name or IP address that clients use to reach the API. Can be repeated.
    #[arg(long, value_name = "HOST", value_parser = host)]
    host: Vec<String>,
    /// Configuration of a running replica to use as a template, including its front nodes. Default: the configuration
    /// of the first replica in DIR.
    #[arg(long, value_name = "FILE")]
    like: Option<PathBuf>,
}

/// Returns the clap definition of `muxd`, so that callers can validate a command line without running it.
#[must_use]
pub fn definition() -> clap::Command {
    Cli::command()
}

/// Runs `muxd` with `arguments`, which start with the program name. `--version` prints `version`.
pub fn main(
    arguments: Vec<OsString>,
    version: &'static str,
    disguise: TestOverrides,
    formats: &dyn Formats,
) -> ExitCode {
    dispatch(parse(definition(), arguments, version), disguise, formats)
}

fn dispatch(cli: Result<Cli, clap::Error>, disguise: TestOverrides, formats: &dyn Formats) -> ExitCode {
    let cli = match cli {
        Ok(cli) => cli,
        Err(error) => {
            let code = if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS };
            let rendered = error.render().to_string();
            match mask::message(&rendered) {
                // A failed write to the terminal cannot be reported.
                masked if masked == rendered => drop(error.print()),
                masked => note(masked.trim_end()),
            }
            return code;
        }
    };
    let outcome = match cli.command {
        Command::Init(args) => init(&args),
        Command::AddReplica(args) => create_replica_files(&args),
        Command::KubernetesSecret(args) => kubernetes::print_secret(&args),
        Command::BakeBudgetAdmin(args) => budget_admin::bake(&args),
        Command::CheckConfig(args) => check(&args.config, args.before_deployment),
        Command::Restore(args) => return restore::run(&args, disguise, formats),
        Command::RecoveryFile(args) => restore::save_recovery_file(&args),
        Command::Run(args) if args.print_config => check(&args, false),
        Command::Run(args) => return as_daemon(|| run(&args, disguise)),
        Command::Setup(args) => setup::run(&args),
        Command::Proxy(args) => return proxy::run(&args),
    };
    outcome.map_or_else(|why| usage_error(&format!("{why:#}")), |()| ExitCode::SUCCESS)
}

/// Runs a replica or a proxy, which must never wait for the reader of its standard error.
fn as_daemon(run: impl FnOnce() -> ExitCode) -> ExitCode {
    match output::never_block() {
        Ok(_flush) => run(),
        Err(error) => fatal_error(&format!("cannot start the thread for the log output: {error}")),
    }
}

/// Returns the absolute path of a daemon's configuration file. The paths in that file then become absolute too, which
/// [`muxd_common::server_paths`] relies on.
fn absolute(config: &Path) -> PathBuf {
    std::path::absolute(config).ok().filter(|path| path.exists()).unwrap_or_else(|| config.to_owned())
}

/// Prints a command's result. Call it after the last change, so that a failure cannot interrupt the command.
fn print(text: &str) -> anyhow::Result<()> {
    output::print(text).map(drop).map_err(|why| anyhow!("the command has finished, but {why:#}"))
}

fn warn(warning: impl std::fmt::Display) {
    note(format_args!("warning: {warning}"));
}

fn run(args: &ConfigArgs, disguise: TestOverrides) -> ExitCode {
    let mut examined = match Config::examine(&absolute(&args.config), &args.overrides) {
        Ok(examined) => examined,
        Err(error) => return usage_error(&error.to_string()),
    };
    examined.examine_machine(true);
    let warnings = std::mem::take(&mut examined.warnings);
    let (config, security) = match examined.into_parts() {
        Ok(parts) => parts,
        // A VPN's address or the data's volume may not be up yet, so the supervisor must try again.
        Err(error)
            if error.is_only_missing(&[
                "raft.data_dir",
                "raft.listen",
                "api.listen",
                "metrics.listen",
                "lnurl.listen",
            ]) =>
        {
            return fatal_error(&error.to_string());
        }
        Err(error) => return usage_error(&error.to_string()),
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fatal_error(&error.to_string()),
    };
    let started = {
        let _runtime = runtime.enter();
        muxd_setup::logs::init_logs(&config)
    };
    let telemetry = match started {
        Ok(telemetry) => telemetry,
        Err(error) => return usage_error(&error),
    };
    telemetry::exit_on_panic();
    for Problem { place, key, wrong, remedy, .. } in &warnings {
        tracing::warn!(place, config_key = key, remedy, "{wrong}");
    }
    let load = config_on_disk::of_replica(&config, &args.overrides);
    runtime.spawn(config_on_disk::watch(absolute(&args.config), load, |_| ()));
    // Boxing the future reduces compile time: `block_on` compiles a future of a concrete type three times.
    let outcome = runtime.block_on(muxd_server::server::run(config, security, disguise).boxed_local());
    telemetry.end();
    // Tasks that are still running must not delay the exit.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(RunError::Config(why)) => usage_error(&why),
        Err(RunError::Fatal(why)) => fatal_error(&why),
        Err(RunError::Again(why)) => {
            tracing::info!("{why}");
            fatal_error(&reexec().to_string())
        }
    }
}

/// Re-executes this program, which discards all in-memory state. Returns only if that fails.
fn reexec() -> std::io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "muxd".into());
    output::flush();
    std::process::Command::new("/proc/self/exe").arg0(name).args(arguments).exec()
}

fn usage_error(why: &str) -> ExitCode {
    note(format_args!("muxd: {why}"));
    ExitCode::from(EXIT_USAGE)
}

fn fatal_error(why: &str) -> ExitCode {
    tracing::error!("{why}");
    // The log filter may drop the line above, so also print the error directly.
    note(format_args!("muxd: {why}"));
    ExitCode::from(EXIT_FATAL)
}

fn check(args: &ConfigArgs, before_deployment: bool) -> anyhow::Result<()> {
    muxd_server::server::level_hold().map_err(anyhow::Error::msg)?;
    let mut examined = Config::examine(&args.config, &args.overrides)?;
    kubernetes::check_recorded_level(&mut examined.problems)?;
    examined.examine_machine(false);
    if before_deployment {
        let missing = examined.problems.extract_if(.., |problem| problem.is_missing);
        examined.warnings.extend(missing);
    } else {
        examined.examine_seed_command();
    }
    examined.warnings.iter().for_each(warn);
    if args.print_config {
        // Print even an invalid configuration, because the output shows the source of each value.
        print(&examined.print())?;
    }
    let (config, _) = examined.into_parts()?;
    if !args.print_config {
        let Cluster { replica_id, name, .. } = &config.cluster;
        print(&format!(
            "{}: valid configuration for replica {replica_id} of {name:?}\n",
            args.config.display()
        ))?;
    }
    Ok(())
}

fn init(args: &InitArgs) -> anyhow::Result<()> {
    let mut plan = plan(args)?;
    if let Some(wrong) = few_or_even(plan.replicas.len()) {
        warn(format_args!("--replicas: {wrong}\n    -> {FEW_OR_EVEN_REMEDY}"));
    }
    if args.kubernetes {
        let name = SecretName { name: args.secret_name.clone(), namespace: Some(args.namespace.clone()) };
        return kubernetes::init(plan, &name);
    }
    let fixed = FixedPorts {
        raft: !args.raft_address.is_empty() || !args.raft_listen.is_empty(),
        api: !args.api_listen.is_empty(),
        metrics: !args.metrics_listen.is_empty(),
    };
    let joins = plan_joins(&mut plan, &args.join, args.network, fixed).map_err(anyhow::Error::msg)?;
    let written = write_joined_cluster(&plan, &joins).map_err(anyhow::Error::msg)?;
    print(&next_steps_of_joined(&plan, &written, &joins))
}

fn plan(args: &InitArgs) -> anyhow::Result<ClusterPlan> {
    let mut plan =
        ClusterPlan::loopback(args.dir.clone().unwrap_or_else(|| (&args.secret_name).into()), args.replicas);
    plan.name.clone_from(&args.cluster_name);
    plan.network = args.network.unwrap_or(plan.network);
    if is_in_tilde(&plan.dir) {
        bail!("--dir {}: {TILDE_REMEDY}", plan.dir.display());
    }
    plan.hosts.clone_from(&args.host);
    let count = plan.replicas.len();
    for (flag, given) in [
        ("--replica-name", args.replica_name.len()),
        ("--raft-address", args.raft_address.len()),
        ("--raft-listen", args.raft_listen.len()),
        ("--api-listen", args.api_listen.len()),
        ("--metrics-listen", args.metrics_listen.len()),
        ("--zone", args.zone.len()),
    ] {
        if given != 0 && given != count {
            bail!(
                "{flag} was given {given} times for {count} replicas: pass it once per replica, or omit it"
            );
        }
    }
    for (at, replica) in plan.replicas.iter_mut().enumerate() {
        if let Some(name) = args.replica_name.get(at) {
            replica.id = first_id(name).context("--replica-name")?;
            replica.name = Some(name.clone());
        }
        if let Some(address) = args.raft_address.get(at) {
            set_addresses(replica, address)?;
        }
        replica.raft_listen = args.raft_listen.get(at).copied().unwrap_or(replica.raft_listen);
        replica.api_listen = args.api_listen.get(at).copied().unwrap_or(replica.api_listen);
        replica.metrics_listen = args.metrics_listen.get(at).copied().unwrap_or(replica.metrics_listen);
        replica.zone = args.zone.get(at).cloned().unwrap_or_default();
    }
    Ok(plan)
}

fn raft_address(text: &str) -> anyhow::Result<Address> {
    let address = Address::parse(text, None)?;
    address.doubt().map_or(Ok(address), |(wrong, remedy)| Err(anyhow!("{wrong}: {remedy}")))
}

/// Sets a replica's Raft address and listeners. Unless the address is a loopback address, the replica is assumed to
/// have its own machine and uses the default API and metrics ports.
fn set_addresses(replica: &mut ReplicaPlan, address: &str) -> anyhow::Result<()> {
    let address = raft_address(address).context("--raft-address")?;
    replica.raft_listen = address.listening();
    replica.raft_address = address.to_string();
    if !address.is_loopback() {
        replica.api_listen = SocketAddr::new(replica.raft_listen.ip(), API_PORT);
        replica.metrics_listen = SocketAddr::new(replica.raft_listen.ip(), METRICS_PORT);
    }
    Ok(())
}

fn create_replica_files(args: &AddReplicaArgs) -> anyhow::Result<()> {
    let last = ClusterPlan::loopback(args.dir.clone(), args.id).replicas.pop();
    let mut replica = last.context("--id must be at least 1")?;
    if let Some(address) = &args.raft_address {
        set_addresses(&mut replica, address)?;
    }
    replica.raft_listen = args.raft_listen.unwrap_or(replica.raft_listen);
    replica.api_listen = args.api_listen.unwrap_or(replica.api_listen);
    replica.metrics_listen = args.metrics_listen.unwrap_or(replica.metrics_listen);
    replica.zone.clone_from(&args.zone);
    let mut plan =
        AddReplica { dir: args.dir.clone(), like: args.like.clone(), replica, hosts: args.host.clone() };
    let fixed = FixedPorts {
        raft: args.raft_address.is_some() || args.raft_listen.is_some(),
        api: args.api_listen.is_some(),
        metrics: args.metrics_listen.is_some(),
    };
    let replaces =
        args.raft_address.is_some() && plan.inherit(FixedPorts { raft: args.raft_listen.is_some(), ..fixed });
    if !replaces {
        plan.fit_to_join_files(fixed).map_err(anyhow::Error::msg)?;
    }
    if let Some(id) = plan.replaced().filter(|_| args.raft_address.is_none()) {
        let address = &plan.replica.raft_address;
        bail!(
            "replica {id} has the default address {address}: pass another as --raft-address, or this one to replace it"
        );
    }
    let added = add_replica(&plan).map_err(anyhow::Error::msg)?;
    print(&next_steps_of_added(&added))
}
