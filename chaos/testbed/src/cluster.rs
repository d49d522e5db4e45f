//! A complete cluster of separate processes on loopback: `muxd` replicas and simulated LND nodes.
//!
//! The demo, the chaos test and the end-to-end tests all use it. Every process starts from one executable (`demo __muxd
//! …`, `demo __lndsim …`), which runs the same code as the binaries of those names, so `cargo run --bin demo` needs no
//! other build. The processes listen on free ports and send nothing beyond loopback. Each exits when its parent does,
//! and is only ever signalled by its own pid.

mod client;
mod disaster;
mod faults;
mod leaks;
mod lnd;
mod members;
mod muxd_proxy;
mod operator;
mod options;
pub mod ports;
mod process;
mod quiesce;
mod reads;
mod relay;
mod replica;
mod sending;
mod site;
mod successor;
mod volumes;
mod wait;

pub use client::{CallError, ReplicaClient};
pub use faults::{FaultCounts, RandomFaultInjector};
pub use leaks::{LeakReport, fetch, metric};
pub use lnd::Lnd;
pub use muxd_proxy::{LndEndpoint, ProxyProcess};
pub use operator::CommandOutput;
pub use options::{ClusterOptions, NodeSource};
pub use process::{Executable, Process, ProcessError, die_with_parent};
pub use quiesce::{InvoiceReadResults, read_all};
pub use reads::InvoiceCreator;
pub use relay::{RelayState, TcpRelay};
pub use replica::{Replica, StartOptions};
pub use site::{Host, LoopbackEnvironment, ProcessEnvironment, ProcessPlacement};
pub use volumes::SmallVolumes;
pub use wait::{WaitError, until};

use crate::payer::PeerError;
use muxd_replica::macaroon::Standard;
use muxd_setup::config::{Endpoint, FrontNode};
use muxd_setup::init::{
    ClusterFiles, ClusterPlan, InitError, ReplicaPlan, write_cluster, write_joined_cluster,
};
use replica::ReplicaSetup;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

const START_DEADLINE: Duration = Duration::from_secs(60);

/// Why a cluster could not be started or used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// An operating system call failed, such as allocating a port or creating a directory.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// A child process could not be started or stopped.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The replicas' files could not be written.
    #[error(transparent)]
    Init(#[from] InitError),
    /// A call to a simulated LND failed.
    #[error(transparent)]
    Lnd(#[from] PeerError),
    /// A call to a replica failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A condition was not met in time.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// A simulated LND exited before it was ready. Holds the path of its log file and the reason.
    #[error("{0}: {1}")]
    LndExited(PathBuf, String),
    /// A command that should have succeeded failed.
    #[error("{0}")]
    Refused(String),
}

/// A running cluster; see the [module](self). Dropping it kills every process and removes the directory, unless the
/// caller asked to keep the files.
pub struct Cluster {
    /// The replicas. The index is the replica ID minus 1, until a replica is removed.
    pub replicas: Vec<Replica>,
    /// The simulated LND nodes.
    pub lnds: Vec<Lnd>,
    /// The API's TLS certificate, for clients.
    pub tls_cert: PathBuf,
    /// The admin macaroon, for clients.
    pub macaroon: PathBuf,
    /// The TCP relays between replicas and LND nodes, indexed by replica and then LND. Empty unless
    /// [`ClusterOptions::proxied`].
    pub ways: Vec<Vec<TcpRelay>>,
    options: ClusterOptions,
    /// This field is declared last, so that the directory is removed after the processes are killed.
    dir: ClusterDir,
}

impl Cluster {
    /// Starts all processes and waits until every replica knows the leader and every link is up.
    ///
    /// # Errors
    /// [`ClusterError`]. The processes already started are killed, and the directory is kept for inspection.
    pub async fn start(options: ClusterOptions) -> Result<Self, ClusterError> {
        let mut dir = ClusterDir::new(options.dir.clone())?;
        dir.keep = true;
        let mut lnds = Vec::new();
        for number in 1..=options.lnds {
            lnds.push(Lnd::start(&options, &dir.path, number).await?);
        }
        let (mut plan, placed) = plan(&options, &dir.path, &lnds).await?;
        let files = write_files(options.node_source, &mut plan, &lnds)?;
        if options.paying_nodes {
            for replica in &files.replicas {
                sending::add_paying_nodes(&replica.config, &lnds[..plan.front_nodes.len()])?;
            }
        }
        let mut ways = Vec::new();
        if options.proxied {
            for replica in &files.replicas {
                ways.push(put_proxies(&replica.config, &lnds).await?);
            }
        }
        let mut replicas = Vec::new();
        let started =
            placed.into_iter().take(options.replicas.saturating_sub(options.absent_replicas).into());
        for ((plan, files), (spot, reached)) in plan.replicas.into_iter().zip(files.replicas).zip(started) {
            let start_as = options.start_as.clone();
            let placed = ReplicaSetup { plan, files, reached, spot, site: Arc::clone(&options.site) };
            replicas.push(Replica::start(&options.executable, start_as, placed, &dir.path)?);
        }
        let mut cluster = Self {
            replicas,
            lnds,
            tls_cert: files.api_cert,
            macaroon: files.admin_macaroon,
            ways,
            options,
            dir,
        };
        cluster.wait_ready(START_DEADLINE).await?;
        cluster.dir.keep = cluster.options.dir.is_some();
        Ok(cluster)
    }

    /// Returns the path of a macaroon that `muxd init` wrote for LND clients. Older versions did not write these files.
    #[must_use]
    pub fn lnd_macaroon(&self, of: Standard) -> PathBuf {
        self.macaroon.with_file_name(of.file_name())
    }

    /// Returns the directory with the cluster's data and logs.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    /// Returns the options that the cluster was started with.
    #[must_use]
    pub fn options(&self) -> &ClusterOptions {
        &self.options
    }

    /// Keeps the directory for inspection after the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.dir.keep = true;
    }

    /// Restarts a replica that was killed or stopped.
    ///
    /// # Errors
    /// [`ClusterError::Process`] if it cannot be started.
    pub fn restart_replica(&mut self, at: usize) -> Result<(), ClusterError> {
        Ok(self.replicas[at].restart(&self.options.executable)?)
    }

    /// Restarts a stopped replica as a version that supports feature levels up to the given one (`None`: the newest).
    ///
    /// # Errors
    /// [`ClusterError::Process`] if it cannot be started.
    pub fn upgrade_replica(&mut self, at: usize, feature_level_max: Option<u16>) -> Result<(), ClusterError> {
        self.replicas[at].start_as.feature_level_max = feature_level_max;
        self.restart_replica(at)
    }

    /// Restarts a simulated LND's process, in the same directory and on the same ports.
    ///
    /// # Errors
    /// [`ClusterError`] if it does not become ready.
    pub async fn restart_lnd(&mut self, at: usize) -> Result<(), ClusterError> {
        let dir = self.dir.path.clone();
        self.lnds[at].restart(&self.options, &dir).await
    }

    /// Restarts a simulated LND's `muxd proxy`, if it has one.
    ///
    /// # Errors
    /// [`ClusterError::Process`] if it cannot be started.
    pub async fn restart_proxy(&mut self, at: usize) -> Result<(), ClusterError> {
        match &mut self.lnds[at].proxy {
            Some(proxy) => Ok(proxy.restart().await?),
            None => Ok(()),
        }
    }
}

/// Builds the cluster plan with free ports. Also returns where each replica runs and the address its peers dial.
async fn plan(
    options: &ClusterOptions,
    dir: &Path,
    lnds: &[Lnd],
) -> Result<(ClusterPlan, Vec<(ProcessPlacement, SocketAddr)>), ClusterError> {
    let count = usize::from(options.replicas);
    let ports = ports::free(count * 3)?;
    let mut plan = ClusterPlan::loopback(dir.join("cluster"), options.replicas);
    plan.replicas.clear();
    let mut placed = Vec::new();
    for (ports, id) in ports.as_chunks::<3>().0.iter().zip(1..) {
        let (replica, place) = place(options.site.as_ref(), id, ports).await?;
        plan.replicas.push(replica);
        placed.push(place);
    }
    let configured = lnds.len().saturating_sub(options.spare_lnds as usize);
    plan.front_nodes = lnds.iter().take(configured).map(|lnd| front_node(options, lnd)).collect();
    plan.settings.clone_from(&options.settings);
    Ok((plan, placed))
}

/// Writes the cluster's files. With join files, it removes the front nodes from the plan.
fn write_files(
    source: NodeSource,
    plan: &mut ClusterPlan,
    lnds: &[Lnd],
) -> Result<ClusterFiles, ClusterError> {
    if source == NodeSource::Blocks {
        return Ok(write_cluster(plan)?);
    }
    let configured = lnds.iter().take(std::mem::take(&mut plan.front_nodes).len());
    let joins = configured.map(|lnd| lnd.join_file(false)).collect::<Result<Vec<_>, _>>()?;
    let files = write_joined_cluster(plan, &joins)?;
    for replica in files.replicas.iter().filter(|_| source == NodeSource::JoinFiles) {
        std::fs::write(
            &replica.config,
            std::fs::read_to_string(&replica.config)?.replace("\ninitial = true", ""),
        )?;
    }
    Ok(files)
}

/// Builds one replica's plan from its Raft, API and metrics ports. Also returns where the replica runs and the address
/// that its peers dial.
async fn place(
    site: &dyn ProcessEnvironment,
    id: u64,
    ports: &[SocketAddr],
) -> Result<(ReplicaPlan, (ProcessPlacement, SocketAddr)), ClusterError> {
    let host = Host::Replica(id);
    let spot = site.spot(host).await?;
    let at = |port: usize| SocketAddr::new(spot.ip, ports[port].port());
    let reached = site.reached(host, at(0)).await?;
    let replica = ReplicaPlan {
        name: None,
        id,
        raft_address: reached.to_string(),
        raft_listen: at(0),
        api_listen: at(1),
        metrics_listen: at(2),
        zone: spot.zone.clone(),
    };
    Ok((replica, (spot, reached)))
}

/// Rewrites a replica's configuration so that it reaches each LND through a separate TCP relay.
async fn put_proxies(config: &Path, lnds: &[Lnd]) -> Result<Vec<TcpRelay>, ClusterError> {
    let mut text = std::fs::read_to_string(config)?;
    let mut proxies = Vec::new();
    for lnd in lnds {
        let proxy = TcpRelay::start(lnd.reached).await?;
        text = text.replace(&format!("\"{}\"", lnd.reached), &format!("\"{}\"", proxy.address()));
        proxies.push(proxy);
    }
    std::fs::write(config, text)?;
    Ok(proxies)
}

fn front_node(options: &ClusterOptions, lnd: &Lnd) -> FrontNode {
    let directly = lnd.proxy.as_ref().filter(|_| options.lnds_directly_too && !lnd.is_cln).map(|_| lnd.grpc);
    let endpoint =
        |address: SocketAddr| Endpoint { address: address.to_string(), tls_cert: lnd.tls_cert.clone() };
    FrontNode {
        pubkey: lnd.node,
        alias: lnd.alias.clone(),
        endpoints: [lnd.reached].into_iter().chain(directly).map(endpoint).collect(),
        zone: String::new(),
        macaroon: lnd.macaroon.clone(),
        fee_base_msat: options.fee_base_msat,
        fee_ppm: options.fee_ppm,
        cltv_delta: 80,
    }
}

/// The cluster's directory; removed when dropped, unless kept.
struct ClusterDir {
    path: PathBuf,
    keep: bool,
}

impl ClusterDir {
    fn new(given: Option<PathBuf>) -> Result<Self, std::io::Error> {
        let keep = given.is_some();
        let path = match given {
            Some(path) => {
                std::fs::create_dir_all(&path)?;
                std::fs::canonicalize(path)?
            }
            None => tempfile::Builder::new().prefix("mux-").tempdir()?.keep(),
        };
        Ok(Self { path, keep })
    }
}

impl Drop for ClusterDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            muxd_common::output::note(format_args!(
                "the cluster's data and logs are kept in {}",
                self.path.display()
            ));
            return;
        }
        if !self.keep {
            // Leftover files in the temporary directory are harmless.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
