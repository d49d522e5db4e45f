//! Support for running a replica and simulated LND nodes in one thread: a network without sockets and a clock
//! that follows tokio's.

#![allow(dead_code, unreachable_pub, missing_docs)] // each test binary uses only part of this module

use async_trait::async_trait;
use mux_chaos::lndsim::ConnId;
use mux_raft::{clock::Clock, network::PeerChannel, testing::MemoryNetwork, types::ReplicaId};
use muxd::lnd::{EndpointConfig, LndError, LndListener, LndNet};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// The time limit for any wait, in simulated time.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The replica from which all connections originate.
pub const REPLICA: ReplicaId = 1;

/// Runs a future on one thread, with a clock that advances only when all tasks are idle. Panics if the runtime started
/// a thread.
pub fn simulate<T>(body: impl Future<Output = T>) -> T {
    let threads = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&threads);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .on_thread_start(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        })
        .build()
        .unwrap();
    let result = runtime.block_on(body);
    assert_eq!(threads.load(Ordering::Relaxed), 0, "threads were started");
    result
}

/// Waits until a condition holds.
pub async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < PATIENCE, "never: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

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

/// A clock that follows tokio's time.
#[derive(Clone, Copy)]
pub struct TokioClock(Instant);

impl TokioClock {
    pub fn new() -> Self {
        Self(Instant::now())
    }
}

impl Clock for TokioClock {
    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap()
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}
