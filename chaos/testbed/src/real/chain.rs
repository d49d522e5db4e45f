//! A btcd node that mines blocks on request.

use super::{NodeError, Result, TIMEOUT, free_ports, on_path, rpc::tls};
use crate::cluster::{Executable, Process, until};
use base64::{Engine as _, prelude::BASE64_STANDARD};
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
    /// The running process.
    pub process: Process,
    /// The JSON-RPC address.
    pub rpc: SocketAddr,
    /// The address that other btcd nodes connect to.
    pub peers: SocketAddr,
    /// The certificate of the RPC listener.
    pub cert: PathBuf,
    dir: PathBuf,
    executable: Executable,
    pub(super) network: &'static str,
}

impl Chain {
    /// Starts btcd. With `follow`, it syncs blocks from that node.
    pub async fn start(network: &'static str, dir: &Path, name: &str, follow: Option<&Self>) -> Result<Self> {
        let missing = || NodeError::MissingProgram("btcd is not on the PATH: add its directory".to_owned());
        let executable = Executable::at(on_path("btcd").ok_or_else(missing)?);
        let dir = dir.join(name);
        std::fs::create_dir_all(&dir)?;
        // The certificate that btcd generates uses a curve that our TLS library does not support.
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).map_err(io::Error::other)?;
        let cert = dir.join("rpc.cert");
        std::fs::write(&cert, own.cert.pem())?;
        std::fs::write(dir.join("rpc.key"), own.signing_key.serialize_pem())?;
        // Without a configuration file, btcd creates one in the user's home directory.
        std::fs::write(dir.join("btcd.conf"), "")?;
        let [rpc, peers] = free_ports()?;
        let more = follow.map(|other| format!("--connect={}", other.peers));
        let process = launch(&executable, &dir, network, rpc, peers, more)?;
        let chain = Self { process, rpc, peers, cert, dir, executable, network };
        chain.serves().await?;
        Ok(chain)
    }

    /// Restarts btcd so that block rewards go to `address`.
    pub(super) async fn restart_for(&mut self, address: &str) -> Result<()> {
        self.process.terminate(TIMEOUT).await?;
        let mining = Some(format!("--miningaddr={address}"));
        self.process = launch(&self.executable, &self.dir, self.network, self.rpc, self.peers, mining)?;
        self.serves().await
    }

    async fn serves(&self) -> Result<()> {
        until("btcd answers", TIMEOUT, || async { self.height().await.ok() }).await?;
        Ok(())
    }

    /// Returns the height of the last block.
    pub async fn height(&self) -> io::Result<u64> {
        self.call("getblockcount", json!([])).await?.as_u64().ok_or_else(|| io::Error::other("no height"))
    }

    /// Mines blocks, without waiting for other nodes to see them.
    pub async fn mine(&self, blocks: u32) -> io::Result<()> {
        self.call("generate", json!([blocks])).await.map(drop)
    }

    /// Returns whether the mempool contains a transaction.
    pub async fn has_transactions(&self) -> bool {
        let pool = self.call("getrawmempool", json!([])).await;
        pool.is_ok_and(|pool| pool.as_array().is_some_and(|pool| !pool.is_empty()))
    }

    /// Waits until the mempool contains a transaction.
    pub async fn wait_mempool(&self) -> Result<()> {
        let known = || async { self.has_transactions().await.then_some(()) };
        Ok(until("the transaction is in the mempool", TIMEOUT, known).await?)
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

    /// Returns the RPC credentials as `user:password`.
    pub fn login() -> String {
        format!("{USER}:{USER}")
    }

    /// Makes a JSON-RPC call.
    pub async fn call(&self, method: &str, params: Value) -> io::Result<Value> {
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
    rpc: SocketAddr,
    peers: SocketAddr,
    more: Option<String>,
) -> Result<Process> {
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
    Ok(Process::start("btcd", executable, &arguments, dir)?)
}
