//! Checks that the host meets a configuration's needs: free ports and a writable data directory.

use super::sections::{Cluster, Config};
use crate::founding_order::{MarkerUsage, founding, has_ended};
use anyhow::{anyhow, bail};
use muxd_common::config::Problem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Name of the file that records which cluster and replica a data directory belongs to.
const OWNER: &str = "CLUSTER";

const MOUNTS: &str = "/proc/self/mounts";

impl Config {
    /// Returns this replica's lines in its bootstrap marker. Blocks.
    pub fn marker_usage(&self) -> MarkerUsage {
        let cluster = &self.cluster;
        let marker = (cluster.founding_order.as_deref(), cluster.seed_file.as_path());
        MarkerUsage::new(marker, &cluster.name, cluster.replica_id, &self.raft.data_dir, cluster.join)
    }

    /// Returns the errors and warnings for this host. `starting` is true if this process is about to run the replica.
    /// Otherwise the replica may already be running and using its ports.
    pub(super) fn check_machine(&self, starting: bool) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut warnings) = (Vec::new(), Vec::new());
        let dir = &self.raft.data_dir;
        if is_locked(dir) {
            if starting {
                let wrong = format!("another process is using {}", dir.display());
                let remedy = "stop it first, or give this replica its own directory";
                problems.push(Problem::new("raft.data_dir", wrong, remedy));
            }
            // A replica is running on this directory. Skip the other checks, which would find its ports in use.
            return (problems, warnings);
        }
        if let Some(made) = DataDirOwner::read(dir) {
            made.compare(&DataDirOwner::of(self), &mut problems);
        }
        if let Err(wrong) = writable(dir) {
            let remedy = "make it writable by this user, or choose another directory";
            problems.push(Problem::new("raft.data_dir", format!("{wrong:#}"), remedy));
        }
        if let Some(kind) = volatile(dir) {
            let wrong = format!(
                "{} is on {kind}: a reboot would lose this replica's votes and acknowledged entries",
                dir.display()
            );
            warnings.push(Problem::new("raft.data_dir", wrong, "use a directory on persistent storage"));
        }
        let (cluster, is_new) = (&self.cluster, !dir.join("log").exists());
        if is_new && let Some(last) = self.last_data_dir() {
            let found = if cluster.replica_name.is_some() { &mut warnings } else { &mut problems };
            found.push(self.missing_data(&last));
        } else if is_new
            && !cluster.join
            && founding(cluster.founding_order.as_deref(), &cluster.seed_file).is_ok_and(|f| has_ended(&f))
        {
            let wrong = "the bootstrap marker has expired and the data directory is empty: this replica will wait for an existing cluster";
            let remedy = "if the cluster is new, start the replicas and bootstrap it: muxcli cluster found";
            warnings.push(Problem::new("cluster.founding_order", wrong, remedy));
        }
        self.check_ports(&mut problems);
        (problems, warnings)
    }

    /// Returns where this replica last had its data, if that is known.
    fn last_data_dir(&self) -> Option<PathBuf> {
        self.marker_usage().last_data_dir().or_else(|| {
            // Earlier versions and restores leave no record, so look where `muxd init` puts the data.
            let default = self.cluster.seed_file.with_file_name("data");
            let is_own = DataDirOwner::read(&default).is_none_or(|owner| owner == DataDirOwner::of(self));
            (is_own && default.join("log").exists()).then_some(default)
        })
    }

    fn missing_data(&self, last: &Path) -> Problem {
        let (dir, last) = (self.raft.data_dir.display(), last.display());
        let wrong = format!("{dir} has no data, but this replica last ran with its data in {last}");
        let if_lost = if self.cluster.replica_name.is_some() {
            "the replica will rejoin by itself"
        } else {
            "the replica must join under a new id (muxd add-replica)"
        };
        let remedy = format!(
            "move or mount the data here, or set raft.data_dir to where it is. If it is lost, {if_lost}. If a majority has \
             lost its data, restore a backup (muxd restore)"
        );
        Problem { is_missing: true, ..Problem::new("raft.data_dir", wrong, remedy) }
    }

    fn check_ports(&self, problems: &mut Vec<Problem>) {
        let mut listeners = vec![
            ("raft.listen", self.raft.listen),
            ("api.listen", self.api.listen),
            ("metrics.listen", self.metrics.listen),
        ];
        if !self.payees().is_empty() {
            listeners.push(("lnurl.listen", self.lnurl.listen));
        }
        let mut seen = BTreeMap::new();
        // Keep all listeners bound until the end, so that a conflict between two of them is detected.
        let mut bound = Vec::new();
        for (key, address) in listeners {
            if let Some(other) = seen.insert(address, key)
                && address.port() != 0
            {
                let wrong = format!("{address} is also used by {other}");
                problems.push(Problem::new(key, wrong, "give every listener its own port"));
                continue;
            }
            match mux_raft::network::listen(address, false) {
                Ok(listener) => bound.push(listener),
                Err(error) => {
                    let remedy = match error.kind() {
                        ErrorKind::AddrInUse => "stop the process that uses the port, or choose another port",
                        ErrorKind::AddrNotAvailable => {
                            "start its network interface, or use an address of this machine, or 0.0.0.0 for all of them"
                        }
                        ErrorKind::PermissionDenied => "choose a port of 1024 or more",
                        _ => "choose another address",
                    };
                    let problem = Problem::new(key, format!("cannot listen on {address}: {error}"), remedy);
                    problems
                        .push(Problem { is_missing: error.kind() == ErrorKind::AddrNotAvailable, ..problem });
                }
            }
        }
    }
}

/// The cluster and replica that a data directory was created for. The Raft log is authoritative, but this copy can be
/// read without opening the log.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDirOwner {
    cluster: String,
    network: String,
    replica_id: u64,
}

impl DataDirOwner {
    pub fn of(config: &Config) -> Self {
        let Cluster { name, network, replica_id, .. } = &config.cluster;
        Self { cluster: name.clone(), network: network.name().into(), replica_id: *replica_id }
    }

    /// Reads the owner file. Returns `None` if the directory is new or was created by a version without that file.
    fn read(dir: &Path) -> Option<Self> {
        toml::from_str(&std::fs::read_to_string(dir.join(OWNER)).ok()?).ok()
    }

    /// Writes the owner file unless it exists. Blocks on disk I/O.
    pub fn note(&self, dir: &Path) -> std::io::Result<()> {
        let path = dir.join(OWNER);
        if path.exists() {
            return Ok(());
        }
        let text = toml::to_string(self).map_err(std::io::Error::other)?;
        std::fs::write(
            path,
            format!(
                "# The cluster and replica that own this directory. Editing this file does not change the owner.\n{text}"
            ),
        )
    }

    fn compare(&self, configured: &Self, problems: &mut Vec<Problem>) {
        let differing = [
            ("cluster.name", &self.cluster, &configured.cluster),
            ("cluster.network", &self.network, &configured.network),
            ("cluster.replica_id", &self.replica_id.to_string(), &configured.replica_id.to_string()),
        ];
        for (key, made, now) in differing {
            if made != now {
                let wrong = format!(
                    "set to {now:?}, but raft.data_dir was created for {made:?}, and that cannot be changed"
                );
                let remedy = "restore the previous value, or set raft.data_dir to a new directory";
                problems.push(Problem::new(key, wrong, remedy));
            }
        }
    }
}

/// Returns whether a running replica holds the lock on this directory.
fn is_locked(dir: &Path) -> bool {
    let Ok(lock) = File::open(dir.join("LOCK")) else { return false };
    matches!(lock.try_lock(), Err(TryLockError::WouldBlock))
}

/// Returns `dir` if it exists, or else its nearest existing ancestor.
fn existing(dir: &Path) -> Option<PathBuf> {
    let absolute = std::path::absolute(dir).ok()?;
    absolute.ancestors().find(|dir| dir.exists()).map(Path::to_owned)
}

fn writable(dir: &Path) -> anyhow::Result<()> {
    // Catch errors such as a symbolic link loop, which `Path::exists` reports as a missing file.
    if let Err(error) = std::fs::metadata(dir)
        && error.kind() != ErrorKind::NotFound
    {
        bail!("{} cannot be used: {error}", dir.display());
    }
    let Some(existing) = existing(dir) else { bail!("{} does not exist", dir.display()) };
    if !existing.is_dir() {
        bail!("{} is not a directory", existing.display());
    }
    let probe = existing.join(format!(".muxd-check-{}", std::process::id()));
    let written = File::options().write(true).create_new(true).open(&probe);
    // Removing the probe file is best effort.
    let _ = std::fs::remove_file(&probe);
    match written {
        // A full disk is no error of the configuration, and the replica may be able to start on it.
        Err(error) if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Err(anyhow!("cannot write to {}: {error}", existing.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the file system type if `dir` is on an in-memory file system.
fn volatile(dir: &Path) -> Option<String> {
    let dir = existing(dir)?.canonicalize().ok()?;
    let mounts = std::fs::read_to_string(MOUNTS).ok()?;
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((PathBuf::from(fields.next()?), fields.next()?))
    });
    let (_, kind) =
        mounts.filter(|(at, _)| dir.starts_with(at)).max_by_key(|(at, _)| at.components().count())?;
    matches!(kind, "tmpfs" | "ramfs").then(|| kind.to_owned())
}
