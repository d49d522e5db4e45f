use super::peer::{PeerQueue, SimPeer};
use super::sidecar::{self, ProxyAddresses, SeenForwards};
use crate::lndsim::core::Command;
use crate::lndsim::{Config, ConnId, InProcessNode, MemoryJournal};
use crate::payer::FrontPeer;
use crate::sim::host::{CrashKind, Host, HostClock, HostId};
use crate::sim::net::{ConnectionId, NetConditions, NetEndpoint, Network};
use crate::sim::swarm::SimLndConfig;
use crate::sim::time::SimTime;
use crate::sim::trace::TraceColumn;
use mux_proto::lndsim::v1::{OpenChannelRequest, SetFlagsRequest, SetHeightRequest};
use mux_raft::clock::Clock as _;
use mux_raft::types::NodePubkey;
use muxd_proxy::MemoryJournalDisk;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The ID of each node's outgoing channel for forwards, which is funded by the node.
pub const FORWARD_CHANNEL: u64 = (700 << 40) | (9 << 16);

const FORWARD_SAT: i64 = 100_000_000;

/// The chain tip, which every running node sees. Clones share the same chain.
#[derive(Clone, Debug)]
pub struct SimChain(Arc<AtomicU32>);

impl SimChain {
    /// Creates a chain at this height.
    #[must_use]
    pub fn at(height: u32) -> Self {
        Self(Arc::new(AtomicU32::new(height)))
    }

    /// Returns the height of the tip.
    #[must_use]
    pub fn height(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    /// Mines blocks.
    pub fn grow(&self, blocks: u32) {
        self.0.fetch_add(blocks, Ordering::Relaxed);
    }

    /// Removes blocks from the tip, as in a reorganization.
    pub fn shrink(&self, blocks: u32) {
        self.0.fetch_sub(blocks, Ordering::Relaxed);
    }
}

/// A running LND node.
pub type RunningLnd = Arc<InProcessNode>;

/// A node's host, with the database that outlives its processes.
pub struct LndHost {
    host: Host,
    config: Config,
    journal: MemoryJournal,
    node: NodePubkey,
    macaroon: Vec<u8>,
    /// Whether a standby LND waits at a second address. The active node and the standby swap addresses at every start.
    standby: bool,
    proxied: bool,
    /// The proxy's host, if the proxy can crash without the node.
    proxy_host: Option<Host>,
    /// Whether `proxy_host` starts, pauses and crashes with the node.
    is_proxy_sidecar: bool,
    receipts: MemoryJournalDisk,
    seen: SeenForwards,
    commitment_ms: u32,
    starts: usize,
    chain: SimChain,
    peers: PeerQueue,
    running: Arc<Mutex<Option<RunningLnd>>>,
    /// The control commands that the running process has yet to execute.
    commands: Arc<Mutex<VecDeque<Command>>>,
}

impl LndHost {
    /// Creates a node that has not been started yet.
    ///
    /// # Panics
    /// Panics if the alias and seed do not hash to a valid key, which is practically impossible.
    #[must_use]
    pub fn new(
        host: HostId,
        config: Config,
        like: &SimLndConfig,
        chain: SimChain,
        network: &Network,
    ) -> Self {
        let (pubkey, macaroon) =
            InProcessNode::identity(&config).expect("the hash should be a valid secret key");
        let node = pubkey.parse().expect("the public key should be valid hex");
        let this = Self {
            host: Host::new(host, network.clone()),
            journal: MemoryJournal::default(),
            node,
            macaroon,
            standby: like.standbys && !config.is_cln,
            proxied: like.proxies,
            proxy_host: None,
            is_proxy_sidecar: false,
            receipts: MemoryJournalDisk::default(),
            seen: SeenForwards::default(),
            commitment_ms: like.commitment_ms,
            starts: 0,
            chain,
            peers: PeerQueue::default(),
            running: Arc::default(),
            commands: Arc::default(),
            config,
        };
        let ProxyAddresses { cluster, other } = this.proxy();
        let listeners = this.addresses().into_iter().chain([cluster, other]);
        listeners.for_each(|address| network.name(&address, host));
        this
    }

    pub(in crate::sim) fn secret_key(&self) -> secp256k1::SecretKey {
        crate::lndsim::node_secret(&self.config.alias, self.config.seed)
    }

    /// Returns the node's gRPC addresses, including that of its standby, if any.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        (0..=usize::from(self.standby)).map(|at| format!("{}-{at}:10009", self.config.alias)).collect()
    }

    fn proxy(&self) -> ProxyAddresses {
        let alias = &self.config.alias;
        ProxyAddresses { cluster: format!("{alias}-proxy:10019"), other: format!("{alias}-proxy:10029") }
    }

    /// Returns the addresses that replicas connect to.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        if self.proxied { vec![self.proxy().cluster] } else { self.addresses() }
    }

    /// Returns the node's alias.
    #[must_use]
    pub fn alias(&self) -> &str {
        &self.config.alias
    }

    /// Returns whether the node simulates Core Lightning.
    #[must_use]
    pub fn is_cln(&self) -> bool {
        self.config.is_cln
    }

    /// Returns the node's public key.
    #[must_use]
    pub fn node(&self) -> NodePubkey {
        self.node
    }

    /// Returns the node's admin macaroon.
    #[must_use]
    pub fn macaroon(&self) -> &[u8] {
        &self.macaroon
    }

    /// Returns the node's macaroon for outgoing payments.
    #[must_use]
    pub fn paying_macaroon(&self) -> Vec<u8> {
        InProcessNode::paying_macaroon(&self.config)
    }

    /// Returns the ID of the node's host.
    #[must_use]
    pub fn host_id(&self) -> HostId {
        self.host.id()
    }

    /// Returns the ID of the host that the replicas connect to.
    pub(in crate::sim) fn proxy_host_id(&self) -> HostId {
        self.proxy_host.as_ref().unwrap_or(&self.host).id()
    }

    /// Returns whether the node or its proxy runs on this host.
    pub(in crate::sim) fn is_at(&self, host: HostId) -> bool {
        self.host_id() == host || self.proxy_host.as_ref().is_some_and(|proxy| proxy.id() == host)
    }

    /// Returns the node's column in the trace.
    #[must_use]
    pub fn column(&self) -> TraceColumn {
        self.host.id().0
    }

    /// Returns the interface through which payers send HTLCs to the node.
    #[must_use]
    pub fn peer(&self) -> Arc<dyn FrontPeer> {
        Arc::new(SimPeer { node: self.node, peers: self.peers.clone() })
    }

    /// Returns whether the node's process exists, even if it is paused.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.host.is_up()
    }

    /// Returns whether the node is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.host.is_paused()
    }

    /// Pauses or resumes the node.
    pub fn pause(&mut self, paused: bool) {
        let sidecar = self.proxy_host.as_mut().filter(|_| self.is_proxy_sidecar);
        for host in sidecar.into_iter().chain([&mut self.host]) {
            if paused { host.pause() } else { host.resume() }
        }
    }

    /// Returns the node if it is running.
    #[must_use]
    pub fn running(&self) -> Option<RunningLnd> {
        self.running.lock().clone()
    }

    /// Starts a process from the node's database.
    pub fn start(&mut self, now: SimTime) {
        let mut addresses = self.addresses();
        let active = self.starts % addresses.len();
        self.starts += 1;
        let start = LndProcess {
            address: addresses.swap_remove(active),
            standby: addresses.pop(),
            receipts: self.receipts.clone(),
            proxy: (self.proxied && self.proxy_host.is_none())
                .then(|| (self.proxy(), self.macaroon.clone(), Arc::clone(&self.seen))),
            commitment_ms: self.commitment_ms,
            config: self.config.clone(),
            journal: self.journal.clone(),
            chain: self.chain.clone(),
            peers: self.peers.clone(),
            running: Arc::clone(&self.running),
        };
        self.host.start(now, 0, |port, clock| start.run(port, clock));
        if self.is_proxy_sidecar {
            self.start_proxy(now);
        }
    }

    /// Crashes the node's process.
    pub fn end(&mut self, how: CrashKind) {
        // Stop the writers first, so that nothing is written after the crash.
        let running = self.running.lock().take();
        self.peers.close();
        if let Some(running) = &running {
            // A command may end a fault that the node has stored. If it were lost, the fault would never end.
            for command in std::mem::take(&mut *self.commands.lock()) {
                drop(running.command(command));
            }
            running.kill();
        }
        self.host.crash(how);
        if how == CrashKind::PowerCut && self.proxy_host.is_none() {
            self.receipts.power_cut();
        }
        if self.is_proxy_sidecar {
            self.end_proxy(how);
        }
    }

    /// Runs the node from `now` to `until`.
    pub fn step(&mut self, now: SimTime, until: SimTime) {
        self.host.step(now, until);
        self.proxy_host.iter_mut().for_each(|host| host.step(now, until));
    }

    /// Sends a control command to the node, if it is running. The node executes it in its next step, or before a crash.
    pub fn command(&self, command: Command) {
        let Some(node) = self.running() else { return };
        self.commands.lock().push_back(command);
        let commands = Arc::clone(&self.commands);
        self.host.spawn(async move {
            let command = commands.lock().pop_front();
            // A command that cannot be executed at that moment is dropped.
            drop(command.map(|command| node.command(command)));
        });
    }
}

/// The faults of the proxy and its receipt journal.
impl LndHost {
    /// Makes replicas connect to the node directly. The node must not have started yet.
    pub(in crate::sim) fn remove_proxy(&mut self) {
        self.proxied = false;
    }

    /// Moves an LND node's proxy to its own host, so that either can crash alone. The node must not have started yet.
    pub(in crate::sim) fn separate_proxy(&mut self, host: HostId, network: &Network, link: &NetConditions) {
        if !self.proxied || self.is_cln() {
            return;
        }
        let ProxyAddresses { cluster, other } = self.proxy();
        network.name(&cluster, host);
        network.name(&other, host);
        network.set_conditions(host, self.host_id(), Some(link.clone()));
        network.set_conditions(self.host_id(), host, Some(link.clone()));
        self.proxy_host = Some(Host::new(host, network.clone()));
    }

    /// Moves the proxy to its own process on the node's machine. The node must not have started yet.
    pub(in crate::sim) fn run_proxy_as_sidecar(
        &mut self,
        host: HostId,
        network: &Network,
        link: &NetConditions,
    ) {
        self.separate_proxy(host, network, link);
        self.is_proxy_sidecar = self.proxy_host.is_some();
        network.add_sidecar(host, self.host_id());
    }

    pub(in crate::sim) fn has_running_proxy(&self) -> bool {
        let host = self.proxy_host.as_ref().unwrap_or(&self.host);
        self.proxied && host.is_up() && !host.is_paused()
    }

    /// Returns whether the node has a proxy that is down or paused.
    pub(in crate::sim) fn has_stopped_proxy(&self) -> bool {
        self.proxied && !self.has_running_proxy()
    }

    /// Pauses the proxy, and with it a node in the same process, such as Core Lightning.
    pub(in crate::sim) fn pause_proxy(&mut self) {
        self.proxy_host.as_mut().unwrap_or(&mut self.host).pause();
    }

    /// Kills the proxy, and with it a node in the same process, such as Core Lightning.
    pub(in crate::sim) fn kill_proxy(&mut self) {
        if self.proxy_host.is_some() {
            self.end_proxy(CrashKind::Killed)
        } else {
            self.end(CrashKind::Killed)
        }
    }

    pub(in crate::sim) fn is_proxy_down(&self) -> bool {
        self.proxy_host.as_ref().is_some_and(|host| !host.is_up())
    }

    /// Starts a separate proxy if it is down.
    pub(in crate::sim) fn start_proxy(&mut self, now: SimTime) {
        let mut addresses = self.addresses();
        let active = self.starts.saturating_sub(1) % addresses.len();
        let (lnd, listeners) = (addresses.swap_remove(active), self.proxy());
        let Some(host) = self.proxy_host.as_mut().filter(|host| !host.is_up()) else { return };
        let (macaroon, seen, receipts) =
            (self.macaroon.clone(), Arc::clone(&self.seen), self.receipts.clone());
        host.start(now, 0, |port, _| async move {
            sidecar::start(&port, &lnd, macaroon, &listeners, seen, receipts)
        });
    }

    /// Crashes a separate proxy.
    pub(in crate::sim) fn end_proxy(&mut self, how: CrashKind) {
        let Some(host) = &mut self.proxy_host else { return };
        host.crash(how);
        if how == CrashKind::PowerCut {
            self.receipts.power_cut();
        }
    }

    pub(in crate::sim) fn receipts(&self) -> &MemoryJournalDisk {
        &self.receipts
    }

    /// Kills a separate proxy, and replaces its disk with an empty one.
    pub(in crate::sim) fn lose_receipts(&mut self) {
        self.end_proxy(CrashKind::Killed);
        self.receipts = MemoryJournalDisk::default();
    }
}

struct LndProcess {
    address: String,
    standby: Option<String>,
    /// The addresses of the proxy that starts with the node, the node's macaroon, and the third-party interceptor's
    /// state.
    proxy: Option<(ProxyAddresses, Vec<u8>, SeenForwards)>,
    receipts: MemoryJournalDisk,
    commitment_ms: u32,
    config: Config,
    journal: MemoryJournal,
    chain: SimChain,
    peers: PeerQueue,
    running: Arc<Mutex<Option<RunningLnd>>>,
}

impl LndProcess {
    async fn run(self, port: NetEndpoint, clock: HostClock) {
        let node = InProcessNode::start(&self.config, &self.journal, clock.wall_ms());
        // An in-memory node cannot fail to start, and a panic is reported as a violation.
        let node = Arc::new(node.expect("an in-memory node should start"));
        if node.state().channels.iter().all(|channel| channel.chan_id != FORWARD_CHANNEL) {
            let forward = OpenChannelRequest {
                chan_id: FORWARD_CHANNEL,
                capacity_sat: FORWARD_SAT,
                local_sat: FORWARD_SAT,
                ..OpenChannelRequest::default()
            };
            drop(node.command(Command::OpenChannel(forward)));
        }
        let commitment_ms = Some(self.commitment_ms);
        drop(
            node.command(Command::SetFlags(SetFlagsRequest { commitment_ms, ..SetFlagsRequest::default() })),
        );
        let height = self.chain.height();
        // The chain may also have become shorter while the node was down.
        if height != node.state().chain.unwrap_or_default().tip_height {
            drop(node.command(Command::SetHeight(SetHeightRequest { height })));
        }
        port.listen(
            &self.address,
            node.routes(),
            Arc::new(|_, extensions| {
                if let Some(ConnectionId(id)) = extensions.get().copied() {
                    extensions.insert(ConnId(id));
                }
            }),
        );
        // The standby only reports that it is waiting to become the leader.
        let waiting = Config { standby: true, ..self.config.clone() };
        let waiting = self.standby.map(|address| {
            let other = InProcessNode::start(&waiting, &MemoryJournal::default(), clock.wall_ms());
            let other = other.expect("an in-memory node should start");
            port.listen(&address, other.routes(), Arc::new(|_, _| ()));
            other
        });
        match self.proxy {
            Some((listeners, ..)) if self.config.is_cln => {
                sidecar::start_for_cln(&port, node.cln_backend(), &listeners, self.receipts)
            }
            Some((listeners, macaroon, seen)) => {
                sidecar::start(&port, &self.address, macaroon, &listeners, seen, self.receipts)
            }
            None => {}
        }
        *self.running.lock() = Some(Arc::clone(&node));
        self.peers.open();
        self.peers.serve(&node).await;
        drop(waiting);
    }
}
