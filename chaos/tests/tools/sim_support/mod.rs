//! Support for running a replica and simulated LND nodes in one thread: a network without sockets and a clock
//! that follows tokio's.

#![allow(dead_code, unreachable_pub)] // each test binary uses only part of this module

use async_trait::async_trait;
use mux_chaos::lndsim::ConnId;
use mux_raft::{network::PeerChannel, testing::MemoryNetwork, types::ReplicaId};
use muxd_front_node::{EndpointConfig, LndError, LndListener, LndNet};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::time::timeout;

pub use mux_raft::testing::{TokioClock, WAIT_TIMEOUT as PATIENCE, eventually, simulate};

/// The replica from which all connections originate.
pub const REPLICA: ReplicaId = 1;

/// Awaits a future, and fails the test if it times out.
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    timeout(PATIENCE, what).await.expect("the future timed out")
}

/// An in-memory network with the macaroons and connection IDs that LND needs. Clones share the same network.
#[derive(Clone, Debug, Default)]
pub struct LndNetwork {
    pub net: MemoryNetwork,
    /// The macaroons, by file name.
    macaroons: Arc<Mutex<BTreeMap<PathBuf, Vec<u8>>>>,
    connections: Arc<AtomicU64>,
}

impl LndNetwork {
    pub fn give_macaroon(&self, file: &str, macaroon: &[u8]) {
        self.macaroons.lock().insert(file.into(), macaroon.to_vec());
    }

    /// Opens a new connection.
    pub fn channel(&self, address: &str) -> PeerChannel {
        let connection = ConnId(self.connections.fetch_add(1, Ordering::Relaxed));
        self.net.channel(REPLICA, address, connection)
    }
}

#[async_trait]
impl LndNet for LndNetwork {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        Arc::new(MemoryListener { address: endpoint.address.clone(), wires: self.clone() })
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        self.macaroons.lock().get(file).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct MemoryListener {
    address: String,
    wires: LndNetwork,
}

#[async_trait]
impl LndListener for MemoryListener {
    async fn connect(&self) -> Result<PeerChannel, LndError> {
        Ok(self.wires.channel(&self.address))
    }
}
