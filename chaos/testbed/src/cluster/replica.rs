//! One replica: its process, addresses and API client.

use super::{
    ClusterError, Executable, Host, Process, ProcessEnvironment, ProcessError, ProcessPlacement,
    ReplicaClient,
};
use mux_raft::machine::level::HOLD_VARIABLE;
use muxd_setup::config::Config;
use muxd_setup::init::{ReplicaFiles, ReplicaPlan};
use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The version and clock offset that a replica is started with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartOptions {
    /// Emulates an older version that supports feature levels up to this one. `None` means the current version.
    pub feature_level_max: Option<u16>,
    /// The operator's hold on the feature level.
    pub level_hold: Option<u16>,
    /// A different `muxd` binary to run. If set, only `level_hold` applies.
    pub binary: Option<PathBuf>,
    /// Offset added to the replica's wall clock, in milliseconds.
    pub wall_offset_ms: i64,
}

impl StartOptions {
    /// Returns whether these options select an older version.
    #[must_use]
    pub fn is_old(&self) -> bool {
        self.binary.is_some() || self.feature_level_max.is_some()
    }
}

/// A replica, running or temporarily down.
pub struct Replica {
    /// The replica ID.
    pub id: u64,
    /// The display name.
    pub name: String,
    /// The TLS address of the gRPC API.
    pub grpc: SocketAddr,
    /// The address at which the other replicas reach this one.
    pub raft: SocketAddr,
    /// The HTTP address for metrics and health checks.
    pub metrics: SocketAddr,
    /// The directory with the replica's files.
    pub dir: PathBuf,
    /// A client for the replica's API.
    pub client: ReplicaClient,
    /// The running process.
    pub process: Process,
    /// The options for the next start.
    pub start_as: StartOptions,
    /// Whether the current process was started as an older version.
    was_old: bool,
    config: PathBuf,
    logs: PathBuf,
    spot: ProcessPlacement,
    site: Arc<dyn ProcessEnvironment>,
}

pub(super) struct ReplicaSetup {
    pub(super) plan: ReplicaPlan,
    pub(super) files: ReplicaFiles,
    pub(super) reached: SocketAddr,
    pub(super) spot: ProcessPlacement,
    pub(super) site: Arc<dyn ProcessEnvironment>,
}

impl Replica {
    pub(super) fn start(
        executable: &Executable,
        start_as: StartOptions,
        placed: ReplicaSetup,
        dir: &Path,
    ) -> Result<Self, ClusterError> {
        let ReplicaSetup { plan, files, reached, spot, site } = placed;
        let name = format!("replica-{}", plan.id);
        let logs = dir.join("logs");
        site.prepare(Host::Replica(plan.id), &files.data_dir)?;
        let process = launch(&name, executable, &start_as, &files.config, (&spot, &logs))?;
        site.started(Host::Replica(plan.id), process.pid());
        Ok(Self {
            id: plan.id,
            process,
            name,
            client: ReplicaClient::new(plan.api_listen, &files.dir)?,
            grpc: plan.api_listen,
            raft: reached,
            metrics: plan.metrics_listen,
            dir: files.dir,
            was_old: start_as.is_old(),
            start_as,
            config: files.config,
            logs,
            spot,
            site,
        })
    }

    /// Starts the replica that a restore has put in this one's place. Its client keeps the old credentials.
    pub(super) fn start_restored(&self, executable: &Executable, dir: PathBuf) -> Result<Self, ClusterError> {
        let (config, logs, start_as) =
            (dir.join("muxd.toml"), self.logs.join("restored"), StartOptions::default());
        let parsed = Config::parse(&config, &[]).map_err(|error| ClusterError::Refused(error.to_string()))?;
        Ok(Self {
            id: self.id,
            name: self.name.clone(),
            grpc: parsed.api.listen,
            raft: parsed.raft.listen,
            metrics: parsed.metrics.listen,
            client: ReplicaClient::new(parsed.api.listen, &self.dir)?,
            process: launch(&self.name, executable, &start_as, &config, (&self.spot, &logs))?,
            dir,
            start_as,
            was_old: false,
            config,
            logs,
            spot: self.spot.clone(),
            site: Arc::clone(&self.site),
        })
    }

    /// Makes the next start use the files of the replica `id`, which has taken over this one's addresses.
    pub fn replace_with(&mut self, id: u64) {
        (self.id, self.name) = (id, format!("replica-{id}"));
        self.dir.set_file_name(&self.name);
        self.config = self.dir.join("muxd.toml");
    }

    pub(super) fn restart(&mut self, executable: &Executable) -> Result<(), ProcessError> {
        let place = (&self.spot, self.logs.as_path());
        self.process = launch(&self.name, executable, &self.start_as, &self.config, place)?;
        self.was_old = self.start_as.is_old();
        self.site.started(Host::Replica(self.id), self.process.pid());
        Ok(())
    }

    /// Returns whether the running process is an older version, regardless of `start_as`, or `None` if no process is
    /// running.
    pub fn runs_old(&mut self) -> Option<bool> {
        self.process.is_running().then_some(self.was_old)
    }

    /// Returns whether the replica is running and not paused.
    pub fn is_up(&mut self) -> bool {
        self.process.is_running() && !self.process.is_paused()
    }
}

fn launch(
    name: &str,
    executable: &Executable,
    start_as: &StartOptions,
    config: &Path,
    (spot, logs): (&ProcessPlacement, &Path),
) -> Result<Process, ProcessError> {
    let run: [OsString; 3] = ["run".into(), "--config".into(), config.into()];
    let hold = start_as.level_hold.map(|level| ["env".into(), format!("{HOLD_VARIABLE}={level}").into()]);
    let enter: Vec<OsString> = spot.enter.iter().cloned().chain(hold.into_iter().flatten()).collect();
    if let Some(binary) = &start_as.binary {
        return Process::start_in(&enter, name, &Executable::at(binary), &run, logs);
    }
    let mut arguments: Vec<OsString> = vec!["__muxd".into()];
    if let Some(level) = start_as.feature_level_max {
        arguments.extend(["--feature-level-max".into(), level.to_string().into()]);
    }
    if start_as.wall_offset_ms != 0 {
        arguments.push(format!("--wall-offset-ms={}", start_as.wall_offset_ms).into());
    }
    arguments.extend(run);
    Process::start_in(&enter, name, executable, &arguments, logs)
}
