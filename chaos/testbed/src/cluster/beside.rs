//! A `muxd proxy` beside an LND.

use super::successor::{STANDBY, Successor, TAKEOVER};
use super::{ClusterError, Executable, Process, ProcessError, Spot, fetch, ports, until};
use rustix::process::Signal;
use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

const PEER: [&str; 2] = ["--standby", "peer"];

/// A proxy: running, or dead for the moment.
pub struct Beside {
    /// For people.
    pub name: String,
    /// Where replicas connect.
    pub address: SocketAddr,
    /// HTTP: metrics and health.
    pub metrics: SocketAddr,
    /// Where interceptors connect, in the order in which they are asked.
    pub interceptors: Vec<SocketAddr>,
    /// The process that was started here.
    pub process: Process,
    /// And the one that has taken over from it.
    successor: Option<Successor>,
    /// The waiting process, after [`Self::restart_as_peers`].
    peer: Option<Process>,
    /// What it reads when it starts.
    pub config: PathBuf,
    executable: Executable,
    logs: PathBuf,
    enter: Vec<OsString>,
}

/// The node that it is to stand beside.
pub struct Neighbour<'a> {
    /// For people.
    pub alias: &'a str,
    /// Its gRPC listener.
    pub grpc: SocketAddr,
    /// Its certificate; the key is beside it.
    pub tls_cert: &'a Path,
    /// That permits everything.
    pub macaroon: &'a Path,
}

impl Beside {
    /// Starts one at a place, with so many required interceptors beside the cluster.
    ///
    /// # Errors
    /// [`ClusterError`]
    pub fn start(
        executable: &Executable,
        (spot, dir): (&Spot, &Path),
        lnd: &Neighbour<'_>,
        interceptors: usize,
    ) -> Result<Self, ClusterError> {
        let free = ports::free(interceptors + 2)?;
        let mut free = free.into_iter().map(|port| SocketAddr::new(spot.ip, port.port()));
        let mut next = || free.next().expect("as many as were asked for");
        let (address, metrics) = (next(), next());
        let interceptors: Vec<_> = free.collect();
        let name = format!("proxy-{}", lnd.alias);
        let config = dir.join(&name).with_extension("toml");
        let (tls_cert, tls_key) = (lnd.tls_cert, lnd.tls_cert.with_file_name("tls.key"));
        let mut text = format!(
            "[lnd]\naddress = \"{}\"\ntls_cert = {tls_cert:?}\ntls_key = {tls_key:?}\nmacaroon = {:?}\n\
             [cluster]\nlisten = \"{address}\"\n[metrics]\nlisten = \"{metrics}\"\n",
            lnd.grpc, lnd.macaroon,
        );
        for (at, listen) in interceptors.iter().enumerate() {
            text += &format!("[[interceptors]]\nname = \"interceptor-{at}\"\nlisten = \"{listen}\"\n");
        }
        std::fs::write(&config, text)?;
        let logs = dir.join("logs");
        let process = launch(&name, executable, &config, &[], (&spot.enter, &logs))?;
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

    /// The process that serves.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.successor.as_ref().map_or_else(|| self.process.pid(), Successor::pid)
    }

    /// Another process takes over, as when the program was upgraded.
    ///
    /// # Errors
    /// None does within this time.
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
    /// It does not within this time.
    pub async fn wait_for_standby(&self, within: Duration) -> Result<(), ClusterError> {
        let ready = until("the proxy holds the slot and has a standby", within, || async {
            let page = String::from_utf8(fetch(self.metrics, "/metrics").await.ok()?).ok()?;
            (page.contains("\nmux_proxy_standbys 1\n") && page.contains("\nmux_proxy_seat_held 1\n"))
                .then_some(())
        });
        Ok(ready.await?)
    }

    /// Waits for a standby, sends SIGKILL to the active process, and waits until the standby has taken over. A killed peer is
    /// then restarted, as the kubelet would do.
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

    /// Starts the second peer once `self.process` holds the slot, so that their roles are known.
    async fn start_peer(&mut self, within: Duration) -> Result<(), ClusterError> {
        let active = until("a peer holds the slot", within, || async {
            let page = String::from_utf8(fetch(self.metrics, "/metrics").await.ok()?).ok()?;
            page.contains("\nmux_proxy_seat_held 1\n").then_some(())
        });
        active.await?;
        self.peer = Some(self.launch_another(&self.name, &PEER)?);
        Ok(())
    }

    /// Sends SIGKILL to the standby, if there is one.
    pub fn kill_standby(&self) {
        if let Some(standby) = Successor::named_in(self.process.log(), STANDBY, self.pid(), &self.config) {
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
        // For a standby that is still starting.
        self.process.close_stdin();
        Ok(())
    }

    /// Starts one more process with the same configuration, these flags, and its own log file.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn launch_another(&self, name: &str, flags: &[&str]) -> Result<Process, ProcessError> {
        launch(name, &self.executable, &self.config, flags, (&self.enter, &self.logs))
    }

    async fn follow_takeover(&mut self, within: Duration) -> Result<(), ClusterError> {
        let before = self.pid();
        let next = until("another proxy has taken over", within, || async {
            Successor::named_in(self.process.log(), TAKEOVER, before, &self.config)
                .filter(Successor::is_running)
        });
        let next = next.await?;
        if let Some(former) = &self.successor {
            until("the proxy before has ended", within, || async { (!former.is_running()).then_some(()) })
                .await?;
        } else {
            self.process.ended(within).await?;
        }
        self.successor = Some(next);
        Ok(())
    }

    /// Kills it, if it runs, and starts another one in its place.
    ///
    /// # Errors
    /// It cannot be started.
    pub async fn restart(&mut self) -> Result<(), ProcessError> {
        self.kill_all().await?;
        self.process = self.launch_another(&self.name, &[])?;
        Ok(())
    }
}

fn launch(
    name: &str,
    executable: &Executable,
    config: &Path,
    flags: &[&str],
    (enter, logs): (&[OsString], &Path),
) -> Result<Process, ProcessError> {
    let mut arguments: Vec<OsString> =
        vec!["__muxd".into(), "proxy".into(), "--config".into(), config.into()];
    arguments.extend(flags.iter().map(Into::into));
    Process::start_in(enter, name, executable, &arguments, logs)
}
