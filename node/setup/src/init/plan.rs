//! The parameters of a new cluster.

use super::{InitError, render};
use crate::config::{FrontNode, first_id};
use mux_raft::replica::TlsPaths;
use muxd_lightning::keys::Network;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

/// Default Raft port. If all replicas run on one machine, replica *n* adds *n* − 1 to each default port.
const RAFT_PORT: u16 = 7_401;

/// Default API port, the same as LND's.
pub const API_PORT: u16 = 10_009;

/// Default HTTP port for metrics and probes.
pub const METRICS_PORT: u16 = 9_101;

/// The parameters of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPlan {
    /// The output directory. It is created if missing, and must otherwise be empty.
    pub dir: PathBuf,
    /// The cluster name.
    pub name: String,
    /// The Bitcoin network.
    pub network: Network,
    /// The initial members.
    pub replicas: Vec<ReplicaPlan>,
    /// Additional host names and IP addresses for every certificate.
    pub hosts: Vec<String>,
    /// The front nodes. Their paths are written to the configuration unchanged.
    pub front_nodes: Vec<FrontNode>,
    /// Additional keys and TOML values for every configuration, e.g. `("raft.heartbeat_ms", "50")`.
    pub settings: Vec<(String, String)>,
}

/// The parameters of a new replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaPlan {
    /// The replica id.
    pub id: u64,
    /// The replica name, if configurations should use it instead of the id. `id` must be the id derived from this name.
    pub name: Option<String>,
    /// The `host:port` at which the other replicas reach this one.
    pub raft_address: String,
    /// Listen address for Raft.
    pub raft_listen: SocketAddr,
    /// Listen address for the client API.
    pub api_listen: SocketAddr,
    /// Listen address for metrics and probes.
    pub metrics_listen: SocketAddr,
    /// The replica's zone. May be empty.
    pub zone: String,
}

impl ClusterPlan {
    /// Returns a plan for `replicas` replicas on this machine, with consecutive ports.
    #[must_use]
    pub fn loopback(dir: PathBuf, replicas: u16) -> Self {
        let replica = |at: u16| ReplicaPlan {
            id: u64::from(at) + 1,
            name: None,
            raft_address: format!("127.0.0.1:{}", RAFT_PORT.saturating_add(at)),
            raft_listen: loopback(RAFT_PORT.saturating_add(at)),
            api_listen: loopback(API_PORT.saturating_add(at)),
            metrics_listen: loopback(METRICS_PORT.saturating_add(at)),
            zone: String::new(),
        };
        Self {
            dir,
            name: "mux".into(),
            network: Network::Regtest,
            replicas: (0..replicas).map(replica).collect(),
            hosts: Vec::new(),
            front_nodes: Vec::new(),
            settings: Vec::new(),
        }
    }

    pub(super) fn check(&self) -> Result<(), InitError> {
        let ids: BTreeSet<_> = self.replicas.iter().map(|replica| replica.id).collect();
        let addresses: BTreeSet<_> = self.replicas.iter().map(|replica| &replica.raft_address).collect();
        if self.replicas.is_empty() || ids.contains(&0) {
            return Err(InitError::Plan("a cluster needs at least one replica, numbered from 1".into()));
        }
        if ids.len() != self.replicas.len() || addresses.len() != self.replicas.len() {
            return Err(InitError::Plan("every replica needs a unique id and Raft address".into()));
        }
        for replica in &self.replicas {
            match replica.name.as_deref().map(first_id) {
                Some(Err(wrong)) => return Err(InitError::Plan(wrong.to_string())),
                Some(Ok(id)) if id != replica.id => {
                    return Err(InitError::Plan(format!(
                        "{} is replica {id}, not {}",
                        replica.key(),
                        replica.id
                    )));
                }
                Some(Ok(_)) | None => {}
            }
        }
        let unsound =
            self.replicas.iter().find(|replica| !replica.raft_address.contains(':')).map(|r| &r.raft_address);
        if let Some(address) = unsound {
            return Err(InitError::Plan(format!("{address:?} is not a valid host:port address")));
        }
        let unknown = self.settings.iter().find(|(key, _)| !render::is_key(key));
        match unknown {
            Some((key, _)) => Err(InitError::Plan(format!("{key:?} is not a configuration key"))),
            None => Ok(()),
        }
    }

    /// Returns the host names that the shared API certificate must cover.
    pub(super) fn api_hosts(&self) -> Vec<String> {
        let mut hosts = self.hosts.clone();
        hosts.extend(["localhost".into(), "127.0.0.1".into(), "::1".into()]);
        for replica in &self.replicas {
            hosts.push(host(&replica.raft_address));
            let ip = replica.api_listen.ip();
            if !ip.is_unspecified() {
                hosts.push(ip.to_string());
            }
        }
        hosts
    }
}

impl ReplicaPlan {
    /// Returns the name of the replica's subdirectory in the cluster directory.
    pub(super) fn dir_name(&self) -> String {
        format!("replica-{}", self.id)
    }

    /// Returns the key for this replica in configuration tables: its name, or else its id.
    pub(super) fn key(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.id.to_string())
    }

    /// Returns the host names for this replica's Raft certificate.
    pub(super) fn raft_hosts(&self, further: &[String]) -> Vec<String> {
        let mut hosts = further.to_vec();
        hosts.push(host(&self.raft_address));
        hosts.extend(
            self.name.iter().flat_map(|name| [name.clone(), format!("{name}.{}", TlsPaths::DEFAULT_DOMAIN)]),
        );
        hosts
    }

    /// Returns the API address for clients. Uses the Raft host if the API listens on all interfaces.
    #[must_use]
    pub(crate) fn api_address(&self) -> String {
        let ip = self.api_listen.ip();
        let host = if ip.is_unspecified() { host(&self.raft_address) } else { ip.to_string() };
        if host.contains(':') {
            format!("[{host}]:{}", self.api_listen.port())
        } else {
            format!("{host}:{}", self.api_listen.port())
        }
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// Returns the host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').to_owned()
}
