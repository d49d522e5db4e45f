//! The network between the processes. TCP relays delay and cut connections. They run either between zones (one network
//! namespace per process, where packets can also be dropped) or on plain loopback.
//!
//! Every connection to a process passes through that process's relay. With zones, the relay identifies the caller by
//! its address. On loopback, it looks up the process that owns the socket.

mod conditions;
mod pids;
mod relay;
mod zones;

pub(crate) use conditions::{Direction, NetworkCondition, both};

use crate::cluster::{Host, ProcessEnvironment, ProcessPlacement};
use async_trait::async_trait;
use conditions::NetworkFaults;
use parking_lot::Mutex;
use pids::ProcessTable;
use relay::{CallerLookup, ConditionMap, Relay, RelayEndpoints};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::watch;
use zones::Zones;

/// Size of the tmpfs that the full-disk fault fills, in KiB. A replica needs only a fraction of it.
const SMALL_KIB: u64 = 1 << 20;

/// The size if every process has a tmpfs. On such a volume, a replica creates its ballast file as soon as it starts.
const SMALLER_KIB: u64 = 256 << 10;

/// Number of attempts to shrink a file system. An attempt fails if the replica writes more between measuring and
/// resizing.
const FILL_TRIES: usize = 20;

/// Space left on a full file system, in KiB, so that a write fails partway through.
const LEFT_KIB: u64 = 64;

/// The test network, with its relays and its active faults.
#[derive(Debug)]
pub(crate) struct TestNetwork {
    backend: NetworkBackend,
    faults: Mutex<NetworkFaults>,
    state: watch::Sender<ConditionMap>,
    relays: Mutex<Vec<Relay>>,
    /// Mount points of the tmpfs data directories for the full-disk fault. An LND node stands for its proxy.
    small: Mutex<BTreeMap<Host, PathBuf>>,
    pub(crate) small_disks_wanted: SmallDisks,
}

/// Which processes get a tmpfs. The others use the real disk, which is the only one that can be slowed down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SmallDisks {
    None,
    OneReplica,
    /// All replicas and proxies.
    All,
}

#[derive(Debug)]
enum NetworkBackend {
    Zones(Mutex<Zones>),
    Loopback(Arc<ProcessTable>),
}

impl TestNetwork {
    /// Creates a network with one network namespace per process. The namespaces' names include the id `run`.
    pub(crate) fn zones(run: u32) -> std::io::Result<Self> {
        Ok(Self::on(NetworkBackend::Zones(Mutex::new(Zones::open(run)?))))
    }

    /// Performs each network setup step once, to test whether this host supports it.
    pub(crate) async fn probe_support(&self) -> std::io::Result<()> {
        let (one, other) = (Host::Replica(1), Host::Lnd(1));
        for host in [one, other] {
            let spot = self.spot(host).await?;
            self.reached(host, SocketAddr::new(spot.ip, 1)).await?;
        }
        self.impose(1, both(one, other).to_vec(), NetworkCondition::Severed)?;
        self.lift(1)
    }

    /// Creates a loopback network that uses only relays.
    pub(crate) fn loopback() -> Self {
        Self::on(NetworkBackend::Loopback(Arc::default()))
    }

    fn on(backend: NetworkBackend) -> Self {
        Self {
            backend,
            faults: Mutex::default(),
            state: watch::Sender::new(ConditionMap::new()),
            relays: Mutex::default(),
            small: Mutex::default(),
            small_disks_wanted: SmallDisks::None,
        }
    }

    pub(crate) fn has_zones(&self) -> bool {
        matches!(self.backend, NetworkBackend::Zones(_))
    }

    /// Returns the address at which replicas reach this process's listeners. Faults do not affect that path.
    pub(crate) fn here(&self) -> IpAddr {
        match self.backend {
            NetworkBackend::Zones(_) => zones::HERE.into(),
            NetworkBackend::Loopback(_) => ProcessPlacement::here().ip,
        }
    }

    /// Applies a fault to the given directions until it is [lifted](Self::lift).
    pub(crate) fn impose(
        &self,
        fault: u64,
        directions: Vec<Direction>,
        wire: NetworkCondition,
    ) -> std::io::Result<()> {
        self.update(|faults| faults.impose(fault, directions, wire))
    }

    pub(crate) fn lift(&self, fault: u64) -> std::io::Result<()> {
        self.update(|faults| faults.lift(fault))
    }

    fn update(&self, change: impl FnOnce(&mut NetworkFaults)) -> std::io::Result<()> {
        let mut faults = self.faults.lock();
        change(&mut faults);
        let mut state = faults.state();
        if let NetworkBackend::Zones(zones) = &self.backend {
            zones.lock().sever(state.iter())?;
            // Routing rules drop these packets, so the relay does not need to block them.
            state.retain(|_, wire| *wire != NetworkCondition::Severed);
        }
        self.state.send_replace(state);
        Ok(())
    }

    /// Returns the replicas whose file system can be filled.
    pub(crate) fn small_disks(&self) -> Vec<u64> {
        let id = |host: &Host| if let Host::Replica(id) = host { Some(*id) } else { None };
        self.small.lock().keys().filter_map(id).collect()
    }

    /// Returns whether a replica with a fillable file system has its ballast file.
    pub(crate) fn has_ballast(&self, id: u64) -> bool {
        self.small.lock().get(&Host::Replica(id)).is_some_and(|path| path.join("ballast").exists())
    }

    fn small_kib(&self) -> u64 {
        if self.small_disks_wanted == SmallDisks::All { SMALLER_KIB } else { SMALL_KIB }
    }

    /// Unmounts a removed replica's tmpfs, so that the next new replica gets one for the full-disk fault.
    pub(crate) fn forget(&self, id: u64) {
        if let Some(path) = self.small.lock().remove(&Host::Replica(id)) {
            // Unmount so that the directory can be removed. On failure, the mount disappears with the namespace.
            let _ = zones::unmount_small(&path);
        }
    }

    /// Copies each tmpfs to a sibling directory, because the mounts disappear with the run.
    pub(crate) fn keep_small(&self) -> std::io::Result<()> {
        self.small.lock().values().try_for_each(|path| zones::copy_small(path))
    }

    /// Shrinks a replica's or a proxy's file system until it is almost full, or restores its size.
    ///
    /// # Errors
    /// Fails if the process has no fillable file system or the remount fails.
    pub(crate) fn fill(&self, host: Host, full: bool) -> std::io::Result<()> {
        let path = self.small.lock().get(&host).cloned();
        let path =
            path.ok_or_else(|| std::io::Error::other(format!("{host} has no fillable file system")))?;
        if !full {
            return zones::resize_small(&path, self.small_kib());
        }
        // A journal grows too slowly to use up any space that is left. A size of 0 would mean no limit.
        let left_kib = if matches!(host, Host::Replica(_)) { LEFT_KIB } else { 0 };
        let shrink = || zones::resize_small(&path, (used_kib(&path)? + left_kib).max(1));
        for _ in 1..FILL_TRIES {
            if shrink().is_ok() {
                return Ok(());
            }
        }
        shrink()
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        for path in self.small.lock().values() {
            // Unmount so that the directory can be removed. On failure, the mount disappears with the namespace.
            let _ = zones::unmount_small(path);
        }
    }
}

fn used_kib(path: &Path) -> std::io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize) / 1024)
}

#[async_trait]
impl ProcessEnvironment for TestNetwork {
    async fn spot(&self, host: Host) -> std::io::Result<ProcessPlacement> {
        match &self.backend {
            NetworkBackend::Zones(zones) => zones.lock().spot(host),
            NetworkBackend::Loopback(_) => Ok(ProcessPlacement::here()),
        }
    }

    async fn reached(&self, host: Host, listener: SocketAddr) -> std::io::Result<SocketAddr> {
        let (listen, sources): (_, CallerLookup) = match &self.backend {
            NetworkBackend::Zones(zones) => (
                zones.lock().relay(host, listener.port())?,
                Arc::new(|peer: SocketAddr, _| zones::owner(peer.ip())),
            ),
            NetworkBackend::Loopback(pids) => {
                let pids = Arc::clone(pids);
                (SocketAddr::new(listener.ip(), 0), Arc::new(move |peer, relay| pids.owner(peer, relay)))
            }
        };
        let ends = RelayEndpoints { host, target: listener, sources };
        let relay = Relay::start(listen, ends, self.state.subscribe()).await?;
        let address = relay.address();
        self.relays.lock().push(relay);
        Ok(address)
    }

    fn prepare(&self, host: Host, data_dir: &Path) -> std::io::Result<()> {
        let mut small = self.small.lock();
        let is_wanted = match self.small_disks_wanted {
            SmallDisks::None => false,
            SmallDisks::OneReplica => small.is_empty() && matches!(host, Host::Replica(_)),
            SmallDisks::All => true,
        };
        if is_wanted {
            zones::mount_small(data_dir, self.small_kib())?;
            small.insert(host, data_dir.to_owned());
        }
        Ok(())
    }

    fn started(&self, host: Host, pid: u32) {
        if let NetworkBackend::Loopback(pids) = &self.backend {
            pids.set(host, pid);
        }
    }
}
