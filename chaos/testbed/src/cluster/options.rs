//! Options for starting a cluster.

use super::{Executable, LoopbackEnvironment, ProcessEnvironment, StartOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How the replicas' configuration names the front nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeSource {
    /// In `[[front_nodes]]` blocks.
    Blocks,
    /// By join files that take precedence, as `muxd init` of version 0.8.0 wrote them. They have no paying macaroon.
    JoinFiles,
    /// By such files that are applied to the Raft log once.
    InitialJoinFiles,
}

/// The size, location and non-default settings of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The executable that every process is started from.
    pub executable: Executable,
    /// A real `muxd` for the proxies.
    pub proxy_muxd: Option<PathBuf>,
    /// Number of replicas.
    pub replicas: u16,
    /// Number of initial members, counted from the last, that never start.
    pub absent_replicas: u16,
    /// Number of simulated LND nodes.
    pub lnds: u32,
    /// Number of channels per LND node.
    pub channels: u32,
    /// Base fee of the hop to the virtual node, as given in route hints.
    pub fee_base_msat: u32,
    /// Proportional fee of the hop to the virtual node, in parts per million.
    pub fee_ppm: u32,
    /// The directory for data and logs. `None` uses a temporary directory that is removed at the end.
    pub dir: Option<PathBuf>,
    /// Additional settings for every replica, as `("section.key", TOML value)`.
    pub settings: Vec<(String, String)>,
    /// Whether replicas reach LND nodes through TCP relays ([`super::TcpRelay`]) that can be cut.
    pub proxied: bool,
    /// Whether each LND has a `muxd proxy` that the replicas connect to.
    pub lnd_proxies: bool,
    /// Whether the last node simulates Core Lightning. It always has a proxy, and never pays.
    pub cln: bool,
    /// Whether replicas are given each LND's own address in addition to its proxy's.
    pub lnds_directly_too: bool,
    /// Number of LND nodes, counted from the last, that are left out of the replicas' configuration.
    pub spare_lnds: u32,
    /// How the configuration names the other nodes.
    pub node_source: NodeSource,
    /// Whether the replicas may pay through every configured LND node. Each node gets one more channel, which it has
    /// funded. Callers need a [budget](super::Cluster::grant_budget).
    pub paying_nodes: bool,
    /// Each LND proxy's cap on the replicas' payments, for one payment and for a day.
    pub proxy_cap_sat: Option<u64>,
    /// Random seed for the simulated LND nodes.
    pub seed: u64,
    /// The version and clock offset of the replicas, until they are [upgraded](super::Cluster::upgrade_replica).
    pub start_as: StartOptions,
    /// Where the processes run, and the network between them.
    pub site: Arc<dyn ProcessEnvironment>,
    /// Load-test mode: the LND nodes keep no journal, and the payer does not subscribe to individual outcomes.
    pub for_load: bool,
}

impl ClusterOptions {
    /// Returns whether the node with this number, counted from 1, simulates Core Lightning.
    #[must_use]
    pub fn is_cln(&self, number: u32) -> bool {
        self.cln && number == self.lnds
    }

    /// Makes the replicas and the proxies run this real `muxd`, or else the built-in one.
    pub fn run_muxd(&mut self, muxd: Option<&Path>) {
        self.start_as.binary = muxd.map(Path::to_owned);
        self.proxy_muxd = muxd.map(Path::to_owned);
    }

    /// Returns the executable of the proxies.
    #[must_use]
    pub fn proxy_executable(&self) -> Executable {
        self.proxy_muxd.as_ref().map_or_else(|| self.executable.clone(), Executable::muxd)
    }

    /// Returns the defaults: three replicas and two LND nodes.
    #[must_use]
    pub fn new(executable: Executable) -> Self {
        Self {
            executable,
            proxy_muxd: None,
            replicas: 3,
            absent_replicas: 0,
            lnds: 2,
            channels: 2,
            fee_base_msat: 100,
            fee_ppm: 10,
            dir: None,
            settings: Vec::new(),
            proxied: false,
            lnd_proxies: false,
            cln: false,
            lnds_directly_too: false,
            spare_lnds: 0,
            node_source: NodeSource::Blocks,
            paying_nodes: false,
            proxy_cap_sat: None,
            seed: 1,
            start_as: StartOptions::default(),
            site: Arc::new(LoopbackEnvironment),
            for_load: false,
        }
    }
}
