//! Adds replicas to a cluster and removes them permanently.

use super::{Cluster, ClusterError, Replica, StartOptions, place, ports, replica::ReplicaSetup, until};
use muxd_setup::init::ReplicaFiles;
use std::{ffi::OsStr, path::Path, sync::Arc, time::Duration};
use tokio::net::TcpStream;

const LISTEN_MAX: Duration = Duration::from_secs(20);

impl Cluster {
    /// Creates a replica's files with `muxd add-replica` and the `further` arguments, and starts it. Returns its index
    /// in [`Cluster::replicas`] and its Raft address. The replica is not a member yet.
    ///
    /// # Errors
    /// [`ClusterError`] if it cannot be created or started.
    pub async fn start_another(
        &mut self,
        id: u64,
        further: &[&OsStr],
    ) -> Result<(usize, String), ClusterError> {
        let ports = ports::free(3)?;
        let (plan, (spot, reached)) = place(self.options.site.as_ref(), id, &ports).await?;
        let dir = self.dir().join("cluster");
        let [raft, raft_listen, api, metrics] =
            [reached, plan.raft_listen, plan.api_listen, plan.metrics_listen].map(|at| at.to_string());
        let id = id.to_string();
        let own = [
            ["--id", &id],
            ["--raft-address", &raft],
            ["--raft-listen", &raft_listen],
            ["--api-listen", &api],
            ["--metrics-listen", &metrics],
        ];
        let place = [OsStr::new("add-replica"), OsStr::new("--dir"), dir.as_os_str()];
        let own = own.as_flattened().iter().map(OsStr::new);
        let arguments: Vec<_> = place.into_iter().chain(own).chain(further.iter().copied()).collect();
        let output = self.muxd(&arguments).await?;
        if !output.done() {
            return Err(ClusterError::Refused(format!("muxd add-replica failed: {output:?}")));
        }
        let dir = dir.join(format!("replica-{id}"));
        let files =
            ReplicaFiles { id: plan.id, config: dir.join("muxd.toml"), data_dir: dir.join("data"), dir };
        let initial_members = 1..=u64::from(self.options.replicas);
        if initial_members.into_iter().any(|id| self.replicas.iter().all(|replica| replica.id != id)) {
            self.name_members(&files.config)?;
        }
        let (listener, address) = (plan.raft_listen, plan.raft_address.clone());
        let placed = ReplicaSetup { plan, files, reached, spot, site: Arc::clone(&self.options.site) };
        // A replica that is added during an upgrade runs the new version.
        let start_as =
            StartOptions { binary: None, feature_level_max: None, ..self.options.start_as.clone() };
        let started = Replica::start(&self.options.executable, start_as, placed, self.dir())?;
        self.replicas.push(started);
        // A replica must be reachable before it can be added.
        until("the new replica listens", LISTEN_MAX, || async { TcpStream::connect(listener).await.ok() })
            .await?;
        Ok((self.replicas.len() - 1, address))
    }

    /// Rewrites `cluster.initial_members` in `config` to list the current replicas. docs/replicas.md requires at
    /// least one current member in that list, and the original members may have been removed.
    fn name_members(&self, config: &Path) -> Result<(), std::io::Error> {
        let mut text = String::new();
        let mut within = false;
        for line in std::fs::read_to_string(config)?.lines() {
            if line.starts_with('[') {
                within = line == "[cluster.initial_members]";
            }
            let entry = within && line.contains(" = ") && !line.starts_with('#');
            if !entry {
                text.push_str(line);
                text.push('\n');
            }
            if line == "[cluster.initial_members]" {
                for replica in &self.replicas {
                    text.push_str(&format!("{} = \"{}\"\n", replica.id, replica.raft));
                }
            }
        }
        std::fs::write(config, text)
    }

    /// Stops tracking a replica that was removed and has exited.
    pub fn forget(&mut self, at: usize) {
        self.replicas.remove(at);
    }
}
