//! Runs a server that has lnmux's command line, configuration file and API, with its own simulated LND nodes.

use crate::bench::{
    BenchOptions,
    setup::{self, LNDS, READY},
};
use crate::cluster::{ClusterOptions, Executable, Lnd, Process, ReplicaClient, ports};
use anyhow::{Context as _, Result, anyhow, bail};
use mux_raft::network::{ChannelError, PeerChannel};
use serde_json::json;
use std::{net::SocketAddr, path::Path, time::Duration};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};
use tower::ServiceExt as _;

/// The number of log lines that an error shows.
const LOG_LINES: usize = 10;

pub(super) struct ComparedServer {
    pub(super) client: ReplicaClient,
    process: Process,
    pub(super) lnds: Vec<Lnd>,
    /// Declared last, so that the directory is removed after the processes are killed.
    _dir: TempDir,
}

impl ComparedServer {
    /// Starts `PROGRAM --config FILE run`, and waits until it serves its API and intercepts at every node.
    pub(super) async fn start(program: &Path, options: &BenchOptions, round: usize) -> Result<Self> {
        let mut dir = tempfile::Builder::new()
            .prefix(&format!("server-{round}-"))
            .tempdir_in(setup::data_root(options)?)?;
        dir.disable_cleanup(options.dir.is_some());
        // New node keys keep the circuit keys apart from those that earlier runs left in the server's database.
        let nodes = ClusterOptions {
            channels: options.channels,
            for_load: true,
            seed: rand::random(),
            ..ClusterOptions::new(Executable::this()?)
        };
        let mut lnds = Vec::new();
        for number in 1..=LNDS {
            lnds.push(Lnd::start(&nodes, dir.path(), number).await?);
        }
        let (ports, file) = (ports::free(2)?, dir.path().join("lnmux.yml"));
        let more = match &options.server_config {
            Some(file) => read_text(file).with_context(|| format!("cannot read {}", file.display()))?,
            None => String::new(),
        };
        std::fs::write(&file, configuration(&lnds, ports[0], ports[1]) + &more)?;
        let arguments = ["--config".into(), file.into(), "run".into()];
        let process = Process::start("server", &Executable::at(program), &arguments, dir.path())?;
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", ports[0]))?.connect_lazy();
        let client = ReplicaClient::over(PeerChannel::new(channel.map_err(ChannelError::new)));
        let mut server = Self { client, process, lnds, _dir: dir };
        server.wait_ready().await.map_err(|error| server.explain(&error))?;
        Ok(server)
    }

    async fn wait_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + READY;
        loop {
            let states = futures::future::try_join_all(self.lnds.iter().map(Lnd::state)).await?;
            if states.iter().all(|state| state.interceptor_connected)
                && self.client.lnmux_add_invoice(1_000).await.is_ok()
            {
                return Ok(());
            }
            if !self.process.is_running() {
                bail!("the server exited: check its settings in --server-config, and its database");
            }
            if Instant::now() >= deadline {
                bail!("timed out waiting for the server to serve its API and to intercept at every node");
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Adds the end of the server's log to an error.
    pub(super) fn explain(&self, error: &anyhow::Error) -> anyhow::Error {
        let log = std::fs::read_to_string(self.process.log()).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        anyhow!(
            "{error:#}\nIts log ends with:\n{}",
            lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
        )
    }

    pub(super) async fn stop(&mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }
}

fn read_text(file: &Path) -> Result<String> {
    Ok(mux_raft::text_file::text(&std::fs::read(file)?)?.into_owned())
}

/// Returns the generated part of `lnmux.yml`. JSON values are valid YAML.
fn configuration(lnds: &[Lnd], api: SocketAddr, metrics: SocketAddr) -> String {
    let node = |lnd: &Lnd| json!({ "pubKey": lnd.node.to_string(), "lndUrl": lnd.grpc, "tlsCertPath": lnd.tls_cert, "macaroonPath": lnd.macaroon });
    let lnd = json!({ "nodes": Vec::from_iter(lnds.iter().map(node)), "network": "regtest" });
    let key = hex::encode(rand::random::<[u8; 32]>());
    format!(
        "lnd: {lnd}\nidentityKey: \"{key}\"\nautoSettle: true\nlistenAddress: \"{api}\"\ninstrumentationAddress: \"{metrics}\"\n"
    )
}
