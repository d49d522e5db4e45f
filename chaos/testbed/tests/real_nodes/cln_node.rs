//! A real Core Lightning process and its RPC client.

use super::{Backend, Peer, TIMEOUT, chain::Chain, free_ports, wait_until};
use mux_testbed::cluster::{Executable, Process, until};
use muxd_cln::frames::{FrameReader, frame};
use serde_json::{Value, json};
use std::{
    ffi::OsString,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{io::AsyncWriteExt as _, net::UnixStream};

/// A running `lightningd`.
#[derive(derive_more::Deref)]
pub struct Cln {
    #[deref]
    peer: Peer,
    pub client: ClnClient,
    pub process: Process,
    /// The directory of the network, which has the sockets.
    pub dir: PathBuf,
    /// Whether [`Self::stop`] has killed the process.
    pub is_stopped: bool,
    executable: Executable,
    arguments: Vec<OsString>,
}

#[derive(Clone)]
pub struct ClnClient(PathBuf);

impl ClnClient {
    pub async fn try_call(&self, method: &str, params: Value) -> Result<Value, String> {
        let mut socket = UnixStream::connect(&self.0).await.map_err(|error| error.to_string())?;
        let request = frame(&json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }));
        socket.write_all(request.as_bytes()).await.map_err(|error| error.to_string())?;
        let response = FrameReader::new(socket).next().await.ok_or("lightningd has exited")?;
        let response: Value = serde_json::from_str(&response).unwrap();
        response.get("result").cloned().ok_or_else(|| response["error"].to_string())
    }

    pub async fn call(&self, method: &str, params: Value) -> Value {
        self.try_call(method, params).await.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    pub async fn channels(&self) -> Vec<Value> {
        self.call("listpeerchannels", json!({})).await["channels"].as_array().unwrap().clone()
    }
}

impl Cln {
    /// Starts CLN with a new wallet. `plugin` is a program that acts as `mux-cln-plugin` under that name.
    pub async fn start(
        backend: Backend,
        dir: &Path,
        name: &'static str,
        chain: &Chain,
        plugin: Option<&Executable>,
        more_flags: &[&str],
    ) -> Self {
        let (base, [peers, _]) = (dir.join(name), free_ports());
        let dir = base.join("regtest");
        std::fs::create_dir_all(&dir).unwrap();
        let btcd =
            json!({ "address": chain.rpc, "cert": chain.cert, "login": mux_testbed::real::Chain::login() });
        std::fs::write(dir.join("btcd.json"), btcd.to_string()).unwrap();
        let script = base.join("btcd_backend.py");
        std::fs::write(&script, include_str!("btcd_backend.py")).unwrap();
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
        // `cltv-delta` has mainnet's default, which decides when CLN force-closes.
        let mut config = format!(
            "network=regtest\nalias={name}\nbind-addr={peers}\ndisable-dns\ncltv-delta=34\n\
             disable-plugin=bcli\ndisable-plugin=cln-grpc\nplugin={}\n",
            script.display()
        );
        if let Some(program) = plugin {
            let plugin = base.join("mux-cln-plugin");
            // CLN resolves symbolic links, which would lose the name.
            std::fs::hard_link(program.path(), &plugin).unwrap();
            config += &format!("important-plugin={}\n", plugin.display());
        }
        std::fs::write(base.join("config"), config).unwrap();
        let own = format!("--lightning-dir={}", base.display());
        let flags = [
            &own,
            "--developer",
            "--dev-bitcoind-poll=1",
            "--dev-fast-gossip",
            "--dev-fast-reconnect",
            "--dev-allow-localhost",
        ];
        let peer = Peer::at(name, peers, backend.round_trip).await.unwrap();
        let arguments: Vec<OsString> =
            flags.iter().chain(more_flags).map(|flag| peer.expand(flag).into()).collect();
        let executable = Executable::at(backend.release.program().unwrap());
        let process = Process::start(name, &executable, &arguments, &base).unwrap();
        let client = ClnClient(dir.join("lightning-rpc"));
        let mut cln = Self { peer, client, process, dir, is_stopped: false, executable, arguments };
        let info = cln.wait_info().await;
        wait_until("CLN accepts peers", || async { tokio::net::TcpStream::connect(peers).await.ok() }).await;
        backend.release.check(info["version"].as_str().unwrap()).unwrap();
        cln.peer.pubkey = info["id"].as_str().unwrap().to_owned();
        cln
    }

    /// Kills `lightningd` if it runs.
    pub async fn stop(&mut self) {
        if self.process.is_running() {
            self.process.kill().await.unwrap();
        }
        self.is_stopped = true;
    }

    /// Kills `lightningd` if it runs, and starts it again.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.is_stopped = false;
        let logs = self.dir.parent().unwrap();
        self.process = Process::start(self.name, &self.executable, &self.arguments, logs).unwrap();
        self.wait_info().await;
    }

    /// Returns a new address of this node's wallet.
    pub async fn address(&self) -> String {
        self.client.call("newaddr", json!({ "addresstype": "bech32" })).await["bech32"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// Returns the sum of this node's channel balances.
    pub async fn balance_msat(&self) -> u64 {
        self.client.channels().await.iter().map(|one| one["to_us_msat"].as_u64().unwrap()).sum()
    }

    pub async fn follow(&self, chain: &Chain) {
        let tip = chain.height().await.unwrap();
        let behind = tip.saturating_sub(self.wait_info().await["blockheight"].as_u64().unwrap());
        // CLN reports a new height only after it has scanned all blocks, and a busy machine scans about one per second.
        let within = TIMEOUT + Duration::from_secs(behind);
        let has_tip = || async { self.info().await.filter(|info| info["blockheight"].as_u64() >= Some(tip)) };
        until(&format!("{} has block {tip}", self.name), within, has_tip).await.unwrap();
    }

    async fn info(&self) -> Option<Value> {
        self.client.try_call("getinfo", json!({})).await.ok()
    }

    async fn wait_info(&self) -> Value {
        wait_until(&format!("{} is ready", self.name), || self.info()).await
    }

    /// Waits until the node has this many active channels.
    pub async fn wait_channels(&self, count: usize) {
        let is_active =
            |channel: &&Value| channel["state"] == "CHANNELD_NORMAL" && channel["reestablished"] == true;
        let active = || async {
            (self.client.channels().await.iter().filter(is_active).count() == count).then_some(())
        };
        wait_until(&format!("{} has {count} active channels", self.name), active).await;
    }

    pub fn plugin_pid(&self) -> u32 {
        let children =
            std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.process.pid())).unwrap();
        let is_plugin = |pid: &u32| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.contains("mux-cln-plugin"))
        };
        children.split_whitespace().map(|child| child.parse().unwrap()).find(is_plugin).unwrap()
    }
}
