//! Abstracts where a cluster's processes run and how they reach each other. By default they connect directly on
//! loopback.

use async_trait::async_trait;
use std::{
    ffi::OsString,
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
};

/// Identifies a process of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub enum Host {
    /// A replica, by its ID.
    #[display("replica-{_0}")]
    Replica(u64),
    /// A simulated LND, numbered from 1.
    #[display("lnd-{_0}")]
    Lnd(u32),
}

/// Where one process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessPlacement {
    /// The IP address to listen on.
    pub ip: IpAddr,
    /// The zone for the replicas' configuration; may be empty.
    pub zone: String,
    /// A wrapper command to put in front of the command line, for example to enter a network namespace. The wrapper
    /// must `exec` the process, so that the pid and standard input are preserved.
    pub enter: Vec<OsString>,
}

impl ProcessPlacement {
    /// Returns the default placement: loopback, without a wrapper command.
    #[must_use]
    pub fn here() -> Self {
        Self { ip: Ipv4Addr::LOCALHOST.into(), zone: String::new(), enter: Vec::new() }
    }
}

/// Decides where a cluster's processes run and provides the network between them.
#[async_trait]
pub trait ProcessEnvironment: fmt::Debug + Send + Sync {
    /// Returns where this process should run.
    ///
    /// # Errors
    /// The process cannot be placed.
    async fn spot(&self, host: Host) -> std::io::Result<ProcessPlacement>;

    /// Returns the address at which other processes reach this listener. Called once per listener.
    ///
    /// # Errors
    /// The route to the listener cannot be set up.
    async fn reached(&self, host: Host, listener: SocketAddr) -> std::io::Result<SocketAddr>;

    /// Prepares the data directory of a replica, or of an LND node's proxy, before its first start.
    ///
    /// # Errors
    /// The data directory cannot be created.
    fn prepare(&self, host: Host, data_dir: &Path) -> std::io::Result<()>;

    /// Called after a process has started or restarted.
    fn started(&self, host: Host, pid: u32);
}

/// The default [`ProcessEnvironment`]: all processes connect directly on loopback.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoopbackEnvironment;

#[async_trait]
impl ProcessEnvironment for LoopbackEnvironment {
    async fn spot(&self, _host: Host) -> std::io::Result<ProcessPlacement> {
        Ok(ProcessPlacement::here())
    }

    async fn reached(&self, _host: Host, listener: SocketAddr) -> std::io::Result<SocketAddr> {
        Ok(listener)
    }

    fn prepare(&self, _host: Host, _data_dir: &Path) -> std::io::Result<()> {
        Ok(())
    }

    fn started(&self, _host: Host, _pid: u32) {}
}
