//! Runs a `muxd proxy` next to an LND node.

use super::successor::{RELAYING, STANDBY, SuccessorProcess, TAKEOVER, logged_pid};
use super::{ClusterError, Executable, Process, ProcessError, ProcessPlacement, fetch, metric, ports, until};
use rustix::process::Signal;
use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

const START_TIMEOUT: Duration = Duration::from_secs(60);

const PEER: [&str; 2] = ["--standby", "peer"];

/// A `muxd proxy`, running or temporarily down.
pub struct ProxyProcess {
    /// The display name.
    pub name: String,
    /// The address that replicas connect to.
    pub address: SocketAddr,
    /// The HTTP address for metrics and health checks.
    pub metrics: SocketAddr,
    /// The addresses that other interceptors connect to, in the order in which they receive an HTLC.
    pub interceptors: Vec<SocketAddr>,
    /// The child process that this harness started. After a reload, it only relays signals.
    pub process: Process,
    /// The process that has taken over from `process`, if any.
    successor: Option<SuccessorProcess>,
    /// The second `--standby peer` process, which waits to take over. Set by [`Self::restart_as_peers`].
    peer: Option<Process>,
    /// The path of the configuration file.
    pub config: PathBuf,
    /// The executable that a restart uses.
    pub executable: Executable,
    logs: PathBuf,
    enter: Vec<OsString>,
}

/// Connection details of the LND node behind a proxy.
pub struct LndEndpoint<'a> {
    /// The node's display name.
    pub alias: &'a str,
    /// The node's gRPC address.
    pub grpc: SocketAddr,
    /// The address at which the node accepts peers. The proxy's default could be another node on this machine.
    pub peer_address: SocketAddr,
    /// The node's TLS certificate. The key is in the same directory.
    pub tls_cert: &'a Path,
    /// A macaroon with all permissions.
    pub macaroon: &'a Path,
}

impl ProxyProcess {
    /// Starts a proxy with the given number of required interceptors in addition to the cluster.
    ///
    /// # Errors
    /// [`ClusterError`] if the ports, the configuration file or the process cannot be set up.
    pub fn start(
        executable: &Executable,
        place: (&ProcessPlacement, &Path),
        lnd: &LndEndpoint<'_>,
        interceptors: usize,
    ) -> Result<Self, ClusterError> {
        Self::start_for_lnd(executable, place, lnd, "", interceptors)
    }

    /// Starts a proxy like [`Self::start`], with more `sections` in its configuration.
    pub(super) fn start_for_lnd(
        executable: &Executable,
        (spot, dir): (&ProcessPlacement, &Path),
        lnd: &LndEndpoint<'_>,
        sections: &str,
        interceptors: usize,
    ) -> Result<Self, ClusterError> {
        let (tls_cert, tls_key) = (lnd.tls_cert, lnd.tls_cert.with_file_name("tls.key"));
        let node = format!(
            "[lnd]\naddress = \"{}\"\npeer_address = \"{}\"\ntls_cert = {tls_cert:?}\ntls_key = {tls_key:?}\nmacaroon = {:?}\n{sections}",
            lnd.grpc, lnd.peer_address, lnd.macaroon,
        );
        Self::start_with(executable, spot, dir, lnd.alias, &node, interceptors)
    }

    /// Starts a proxy for the Core Lightning plugin at `socket`, and waits until it has created its credentials.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub async fn start_for_cln(
        executable: &Executable,
        spot: &ProcessPlacement,
        dir: &Path,
        alias: &str,
        socket: &Path,
    ) -> Result<Self, ClusterError> {
        let node = format!("[cln]\nsocket = {socket:?}\ncredentials_dir = \"proxy-{alias}.credentials\"\n");
        let proxy = Self::start_with(executable, spot, dir, alias, &node, 0)?;
        let exist = || std::future::ready(proxy.cln_credentials().1.exists().then_some(()));
        until("the proxy has created its credentials", START_TIMEOUT, exist).await?;
        Ok(proxy)
    }

    /// Returns the paths of the certificate and the macaroon of a proxy for Core Lightning.
    #[must_use]
    pub fn cln_credentials(&self) -> (PathBuf, PathBuf) {
        let dir = self.config.with_extension("credentials");
        (dir.join("tls.cert"), dir.join("mux.macaroon"))
    }

    /// `node` is the section of the configuration that names the node.
    fn start_with(
        executable: &Executable,
        spot: &ProcessPlacement,
        dir: &Path,
        alias: &str,
        node: &str,
        interceptors: usize,
    ) -> Result<Self, ClusterError> {
        let free = ports::free(interceptors + 2)?;
        let mut free = free.into_iter().map(|port| SocketAddr::new(spot.ip, port.port()));
        let mut next = || free.next().expect("two ports should have been allocated for the proxy");
        let (address, metrics) = (next(), next());
        let interceptors: Vec<_> = free.collect();
        let name = format!("proxy-{alias}");
        let config = dir.join(&name).with_extension("toml");
        let mut text =
            format!("{node}[cluster]\nlisten = \"{address}\"\n[metrics]\nlisten = \"{metrics}\"\n");
        for (at, listen) in interceptors.iter().enumerate() {
            text += &format!("[[interceptors]]\nname = \"interceptor-{at}\"\nlisten = \"{listen}\"\n");
        }
        std::fs::write(&config, text)?;
        let logs = dir.join("logs");
        let process = launch(&name, executable, &config, &[], &spot.enter, &logs)?;
        let (executable, enter) = (executable.clone(), spot.enter.clone());
        Ok(Self {
            name,
            address,
            metrics,
            interceptors,
            process,
            successor: None,
            peer: None,
            executable,
            config,
            logs,
            enter,
        })
    }

    /// Returns the pid of the active process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.successor.as_ref().map_or_else(|| self.process.pid(), SuccessorProcess::pid)
    }

    /// Returns the pid of the standby that started last, unless it has taken over.
    #[must_use]
    pub fn standby_pid(&self) -> Option<u32> {
        logged_pid(self.process.log(), STANDBY).map(i32::unsigned_abs).filter(|pid| *pid != self.pid())
    }

    /// Returns the sum of the samples whose name and labels start with `series`, or `None` if the proxy does not respond.
    pub async fn metric(&self, series: &str) -> Option<f64> {
        metric(self.metrics, series).await
    }

    /// Triggers a hot restart, as after an upgrade, and waits until the new process has taken over.
    ///
    /// # Errors
    /// No process takes over within `within`.
    pub async fn hand_over(&mut self, within: Duration) -> Result<(), ClusterError> {
        match &self.successor {
            Some(successor) => successor.signal(Signal::HUP),
            None => self.process.hang_up()?,
        }
        self.follow_takeover(within).await
    }

    /// Waits until the proxy holds LND's interceptor slot and has one warm standby.
    ///
    /// # Errors
    /// The wait takes longer than `within`.
    pub async fn wait_for_standby(&self, within: Duration) -> Result<(), ClusterError> {
        let ready = until("the proxy holds the slot and has a standby", within, || async {
            let page = String::from_utf8(fetch(self.metrics, "/metrics").await.ok()?).ok()?;
            (page.contains("\nmux_proxy_standbys 1\n") && page.contains("\nmux_proxy_seat_held 1\n"))
                .then_some(())
        });
        Ok(ready.await?)
    }

    /// Waits for a standby, sends SIGKILL to the active process, and waits until the standby has taken over. With
    /// `--standby peer`, it then restarts the killed process, as the kubelet would.
    ///
    /// # Errors
    /// One of the waits takes longer than `within`.
    pub async fn kill_active(&mut self, within: Duration) -> Result<(), ClusterError> {
        self.wait_for_standby(within).await?;
        if let Some(peer) = self.peer.take() {
            std::mem::replace(&mut self.process, peer).kill().await?;
            return self.start_peer(within).await;
        }
        match &self.successor {
            Some(successor) => successor.signal(Signal::KILL),
            None => self.process.kill().await?,
        }
        self.follow_takeover(within).await
    }

    /// Replaces the proxy with two `--standby peer` processes, as in the sidecar set-up.
    ///
    /// # Errors
    /// They cannot be started, or are not ready within this time.
    pub async fn restart_as_peers(&mut self, within: Duration) -> Result<(), ClusterError> {
        self.kill_all().await?;
        self.process = self.launch_another(&self.name, &PEER)?;
        self.start_peer(within).await?;
        self.wait_for_standby(within).await
    }

    /// Starts the second `--standby peer` process once `self.process` holds LND's interceptor slot, so that the second
    /// one is always the standby.
    async fn start_peer(&mut self, within: Duration) -> Result<(), ClusterError> {
        let active = until("a `--standby peer` proxy holds LND's interceptor slot", within, || async {
            let page = String::from_utf8(fetch(self.metrics, "/metrics").await.ok()?).ok()?;
            page.contains("\nmux_proxy_seat_held 1\n").then_some(())
        });
        active.await?;
        self.peer = Some(self.launch_another(&self.name, &PEER)?);
        Ok(())
    }

    /// Follows a takeover that the harness did not cause, such as that from a hung process.
    pub fn find_active(&mut self) {
        let next = SuccessorProcess::named_in(self.process.log(), TAKEOVER, self.pid(), &self.config);
        if let Some(next) = next.filter(SuccessorProcess::is_running) {
            self.successor = Some(next);
        }
    }

    /// Sends SIGSTOP to the active process. Its standby keeps running.
    ///
    /// # Errors
    /// The process that the harness started has exited without a successor.
    pub fn pause(&mut self) -> Result<(), ProcessError> {
        self.successor.iter().for_each(|successor| successor.signal(Signal::STOP));
        if self.successor.is_none() { self.process.pause() } else { Ok(()) }
    }

    /// Sends SIGCONT to the process that [`Self::pause`] stopped, unless its standby has ended it.
    pub fn resume(&mut self) {
        match &self.successor {
            Some(successor) => successor.signal(Signal::CONT),
            None => drop(self.process.resume()),
        }
    }

    /// Sends SIGKILL to the standby, if there is one.
    pub fn kill_standby(&self) {
        if let Some(standby) =
            SuccessorProcess::named_in(self.process.log(), STANDBY, self.pid(), &self.config)
        {
            standby.signal(Signal::KILL);
        }
    }

    /// Kills the standby and the active process.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub async fn kill_all(&mut self) -> Result<(), ProcessError> {
        self.kill_standby();
        self.peer = None;
        self.successor = None;
        if self.process.is_running() {
            self.process.kill().await?;
        }
        // Also stops a standby that is still starting.
        self.process.close_stdin();
        Ok(())
    }

    /// Starts one more process with the same configuration, these flags, and its own log file.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn launch_another(&self, name: &str, flags: &[&str]) -> Result<Process, ProcessError> {
        launch(name, &self.executable, &self.config, flags, &self.enter, &self.logs)
    }

    /// Waits until another process has taken over, and the previous one has stopped serving.
    ///
    /// # Errors
    /// One of the waits takes longer than `within`.
    pub async fn follow_takeover(&mut self, within: Duration) -> Result<(), ClusterError> {
        let before = self.pid();
        let next = until("another proxy has taken over", within, || async {
            SuccessorProcess::named_in(self.process.log(), TAKEOVER, before, &self.config)
                .filter(SuccessorProcess::is_running)
        });
        let next = next.await?;
        let stopped = until("the previous proxy has stopped serving", within, || {
            let is_running = match &self.successor {
                Some(former) => former.is_running(),
                None => self.process.is_running(),
            };
            let relay = logged_pid(self.process.log(), RELAYING).map(i32::unsigned_abs);
            std::future::ready((!is_running || relay == Some(before)).then_some(()))
        });
        stopped.await?;
        self.successor = Some(next);
        Ok(())
    }

    /// Kills the proxy if it is running, and starts a new one.
    ///
    /// # Errors
    /// The process cannot be started.
    pub async fn restart(&mut self) -> Result<(), ProcessError> {
        self.kill_all().await?;
        self.process = self.launch_another(&self.name, &[])?;
        Ok(())
    }
}

impl Drop for ProxyProcess {
    /// Kills the standby of a real `muxd`, which would outlive this process.
    fn drop(&mut self) {
        if self.executable.is_muxd() {
            // A paused proxy cannot replace its standby. The call fails only if the proxy has exited.
            let _ = self.process.pause();
            self.kill_standby();
        }
    }
}

fn launch(
    name: &str,
    executable: &Executable,
    config: &Path,
    flags: &[&str],
    enter: &[OsString],
    logs: &Path,
) -> Result<Process, ProcessError> {
    let mut arguments: Vec<OsString> =
        vec!["__muxd".into(), "proxy".into(), "--config".into(), config.into()];
    arguments.extend(flags.iter().map(Into::into));
    Process::start_in(enter, name, executable, &arguments, logs)
}
