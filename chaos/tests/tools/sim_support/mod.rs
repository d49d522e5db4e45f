//! Support for running a replica and simulated LND nodes in one thread: a network without sockets, an in-memory disk,
//! and a clock that follows tokio's.

#![allow(dead_code, unreachable_pub, missing_docs)] // each test binary uses only part of this module

use async_trait::async_trait;
use mux_chaos::lndsim::ConnId;
use mux_raft::{
    clock::Clock,
    network::{ChannelError, PeerChannel, PeerNetwork, TrafficClass},
    store::{Change, Engine, EngineError, Mark, OpenEngine, Record, StoreContents, StoreOwner},
    types::ReplicaId,
};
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
use tonic::{ConnectError, Status, body::Body, service::Routes};
use tower::Service as _;

/// The time limit for any wait, in simulated time.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The one-way latency of a call's first message.
const LATENCY: Duration = Duration::from_millis(1);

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

/// An in-memory network that maps addresses to services. Clones share the same network.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    listening: Arc<Mutex<BTreeMap<String, Routes>>>,
    /// The macaroons, by file name.
    macaroons: Arc<Mutex<BTreeMap<PathBuf, Vec<u8>>>>,
    connections: Arc<AtomicU64>,
    /// The response delay for each gRPC path.
    late: Arc<Mutex<BTreeMap<&'static str, Duration>>>,
}

impl MemoryNetwork {
    pub fn listen(&self, address: &str, routes: Routes) {
        self.listening.lock().insert(address.to_owned(), routes);
    }

    pub fn give_macaroon(&self, file: &str, macaroon: &[u8]) {
        self.macaroons.lock().insert(file.into(), macaroon.to_vec());
    }

    /// Delays all further responses for this gRPC path.
    pub fn delay(&self, call: &'static str, by: Duration) {
        self.late.lock().insert(call, by);
    }

    /// Opens a new connection.
    pub fn channel(&self, address: &str) -> PeerChannel {
        let connection = ConnId(self.connections.fetch_add(1, Ordering::Relaxed));
        let (listening, address) = (Arc::clone(&self.listening), address.to_owned());
        let late = Arc::clone(&self.late);
        PeerChannel::new(tower::service_fn(move |mut request: http::Request<Body>| {
            request.extensions_mut().insert(connection);
            let (listening, address) = (Arc::clone(&listening), address.clone());
            let late = late.lock().get(request.uri().path()).copied();
            async move {
                sleep(LATENCY).await;
                let routes = listening.lock().get(&address).cloned();
                let refused = || ChannelError::new(ConnectError("no listener at this address".into()));
                let answer = routes.ok_or_else(refused)?.call(request).await.map_err(ChannelError::new);
                if let Some(late) = late {
                    sleep(late).await;
                }
                answer
            }
        }))
    }
}

#[async_trait]
impl LndNet for MemoryNetwork {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        Arc::new(MemoryListener { address: endpoint.address.clone(), wires: self.clone() })
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        self.macaroons.lock().get(file).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct MemoryListener {
    address: String,
    wires: MemoryNetwork,
}

#[async_trait]
impl LndListener for MemoryListener {
    async fn connect(&self) -> Result<PeerChannel, LndError> {
        Ok(self.wires.channel(&self.address))
    }
}

/// The Raft network of a single-replica cluster, which has no peers.
#[derive(Debug)]
pub struct SingleReplicaNetwork;

impl PeerNetwork for SingleReplicaNetwork {
    fn channel(&self, target: ReplicaId, _: &str, _: TrafficClass) -> Result<PeerChannel, Status> {
        Err(Status::unavailable(format!("there is no replica {target}")))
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

/// In-memory storage for a Raft log. Clones share the same content.
#[derive(Clone, Default)]
pub struct MemoryLog(Arc<Mutex<LogContents>>);

#[derive(Default)]
struct LogContents {
    records: BTreeMap<u64, Record>,
    marks: BTreeMap<Mark, Vec<u8>>,
}

impl OpenEngine for MemoryLog {
    fn open(&self, _: &Path, _: StoreOwner) -> Result<(Box<dyn Engine>, StoreContents), EngineError> {
        let content = self.0.lock();
        let records = content.records.values().cloned().collect();
        let marks = content.marks.iter().map(|(mark, bytes)| (*mark, bytes.clone())).collect();
        Ok((Box::new(self.clone()), StoreContents { store_id: [1; 16], records, marks }))
    }
}

impl Engine for MemoryLog {
    fn write(&mut self, changes: &[Change]) -> Result<(), EngineError> {
        let mut content = self.0.lock();
        for change in changes.iter().cloned() {
            match change {
                Change::Put(record) => drop(content.records.insert(record.index, record)),
                Change::Delete { index, .. } => drop(content.records.remove(&index)),
                Change::Mark(mark, bytes) => drop(content.marks.insert(mark, bytes)),
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), EngineError> {
        Ok(())
    }
}
