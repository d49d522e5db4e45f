//! A btcd node that mines blocks on request.

use super::{Backend, TIMEOUT, free_ports, on_path, rpc::tls, wait_until};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use mux_testbed::cluster::{Executable, Process};
use serde_json::{Value, json};
use std::{
    ffi::OsString,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// RPC user name and password of every client.
const USER: &str = "test";

/// A running btcd.
pub struct Chain {
    pub process: Process,
    pub rpc: SocketAddr,
    pub peers: SocketAddr,
    pub cert: PathBuf,
    dir: PathBuf,
    executable: Executable,
    network: &'static str,
}

impl Chain {
    /// Starts btcd. With `follow`, it syncs blocks from that node.
    pub async fn start(backend: Backend, dir: &Path, name: &str, follow: Option<&Self>) -> Self {
        let dir = dir.join(name);
        std::fs::create_dir_all(&dir).unwrap();
        // The certificate that btcd generates uses a curve that our TLS library does not support.
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let cert = dir.join("rpc.cert");
        std::fs::write(&cert, own.cert.pem()).unwrap();
        std::fs::write(dir.join("rpc.key"), own.signing_key.serialize_pem()).unwrap();
        // Without a configuration file, btcd creates one in the user's home directory.
        std::fs::write(dir.join("btcd.conf"), "").unwrap();
        let [rpc, peers] = free_ports();
        let executable = Executable::at(on_path("btcd").expect("put btcd on the PATH"));
        let more = follow.map(|other| format!("--connect={}", other.peers));
        let process = launch(&executable, &dir, backend.network, (rpc, peers), more);
        let chain = Self { process, rpc, peers, cert, dir, executable, network: backend.network };
        chain.serves().await;
        chain
    }

    /// Restarts btcd so that block rewards go to `address`.
    pub async fn restart_for(&mut self, address: &str) {
        self.process.terminate(TIMEOUT).await.unwrap();
        let mining = Some(format!("--miningaddr={address}"));
        self.process = launch(&self.executable, &self.dir, self.network, (self.rpc, self.peers), mining);
        self.serves().await;
    }

    async fn serves(&self) {
        wait_until("btcd answers", || async { self.height().await.ok() }).await;
    }

    pub async fn height(&self) -> io::Result<u64> {
        self.call("getblockcount", json!([])).await?.as_u64().ok_or_else(|| io::Error::other("no height"))
    }

    /// Returns the time in the last block's header.
    pub async fn block_time(&self) -> i64 {
        let hash = self.call("getbestblockhash", json!([])).await.unwrap();
        self.call("getblockheader", json!([hash, true])).await.unwrap()["time"].as_i64().unwrap()
    }

    pub async fn block(&self, height: u32) -> bitcoin::Block {
        let hash = self.call("getblockhash", json!([height])).await.unwrap();
        let block = self.call("getblock", json!([hash, 0])).await.unwrap();
        bitcoin::consensus::encode::deserialize_hex(block.as_str().unwrap()).unwrap()
    }

    pub async fn mine(&self, blocks: u32) {
        self.call("generate", json!([blocks])).await.unwrap();
    }

    /// Returns whether the mempool contains a transaction.
    pub async fn has_transactions(&self) -> bool {
        let pool = self.call("getrawmempool", json!([])).await;
        pool.is_ok_and(|pool| pool.as_array().is_some_and(|pool| !pool.is_empty()))
    }

    /// Returns the flags that connect an LND to this node.
    pub fn for_lnd(&self) -> Vec<String> {
        vec![
            format!("--bitcoin.{}", self.network),
            "--bitcoin.node=btcd".to_owned(),
            format!("--btcd.rpchost={}", self.rpc),
            format!("--btcd.rpcuser={USER}"),
            format!("--btcd.rpcpass={USER}"),
            format!("--btcd.rpccert={}", self.cert.display()),
        ]
    }

    pub fn login() -> String {
        format!("{USER}:{USER}")
    }

    async fn call(&self, method: &str, params: Value) -> io::Result<Value> {
        let body = json!({ "jsonrpc": "1.0", "id": 1, "method": method, "params": params }).to_string();
        let login = BASE64_STANDARD.encode(Self::login());
        let head = format!(
            "POST / HTTP/1.0\r\nAuthorization: Basic {login}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let mut stream = tls(self.rpc, &self.cert, false).await?;
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(body.as_bytes()).await?;
        let mut answer = String::new();
        let read = stream.read_to_string(&mut answer).await;
        let (_, said) = answer.split_once("\r\n\r\n").ok_or_else(|| match read {
            Err(error) => error,
            Ok(_) => io::Error::other(format!("{method}: {answer}")),
        })?;
        let said: Value = serde_json::from_str(said)?;
        if said["error"].is_null() {
            Ok(said["result"].clone())
        } else {
            Err(io::Error::other(said["error"].to_string()))
        }
    }
}

fn launch(
    executable: &Executable,
    dir: &Path,
    network: &str,
    (rpc, peers): (SocketAddr, SocketAddr),
    more: Option<String>,
) -> Process {
    let at = |name: &str| dir.join(name).display().to_string();
    let arguments = [
        format!("--{network}"),
        "--nodnsseed".to_owned(),
        "--nostalldetect".to_owned(),
        // Without this flag, btcd bans the other btcd for requesting transactions that LND has just replaced.
        "--nobanning".to_owned(),
        "--trickleinterval=50ms".to_owned(),
        "--txindex".to_owned(),
        format!("--configfile={}", at("btcd.conf")),
        format!("--datadir={}", at("data")),
        format!("--logdir={}", at("logs")),
        format!("--rpccert={}", at("rpc.cert")),
        format!("--rpckey={}", at("rpc.key")),
        format!("--rpcuser={USER}"),
        format!("--rpcpass={USER}"),
        format!("--rpclisten={rpc}"),
        format!("--listen={peers}"),
    ];
    let arguments: Vec<OsString> = arguments.into_iter().chain(more).map(Into::into).collect();
    Process::start("btcd", executable, &arguments, dir).unwrap()
}
