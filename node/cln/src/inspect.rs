//! Reads the identity and the settings of a running CLN from its RPC socket. The plugin need not be loaded.

use crate::frames::{FrameReader, frame};
use anyhow::{Context as _, anyhow};
use mux_machine::types::NodePubkey;
use muxd_front_node::{CLN_PREFIX, NodeRelease};
use muxd_lightning::keys::Network;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// What a running CLN reports about itself.
#[derive(Clone, Debug)]
pub struct ClnSettings {
    /// The node's identity key.
    pub pubkey: NodePubkey,
    /// The alias that the node announces.
    pub alias: String,
    /// The version.
    pub release: NodeRelease,
    /// The node's Bitcoin network.
    pub network: Network,
    /// The ports for peers and for gRPC.
    pub ports: Vec<u16>,
    /// Whether the node announces an address.
    pub has_address: bool,
    /// The option `cltv-delta`.
    pub cltv_delta: Option<u64>,
    /// The option `conf`. If it is set, CLN does not read its usual configuration files.
    pub conf: Option<PathBuf>,
    /// The plugin's socket relative to the network's directory, if the plugin is loaded.
    pub plugin_socket: Option<PathBuf>,
}

impl ClnSettings {
    /// Asks the CLN whose RPC socket is `rpc`.
    ///
    /// # Errors
    /// A message with the problem and the remedy.
    pub async fn read(rpc: &Path) -> anyhow::Result<Self> {
        let info = in_time(call(rpc, "getinfo")).await??;
        let text = |key: &str| info[key].as_str().unwrap_or_default();
        let listed = in_time(call(rpc, "listconfigs")).await??;
        let options = &listed["configs"];
        let bound = info["binding"].as_array().into_iter().flatten().map(|binding| &binding["port"]);
        let ports = bound.chain([&options["grpc-port"]["value_int"]]);
        Ok(Self {
            pubkey: text("id").parse::<NodePubkey>()?,
            alias: text("alias").to_owned(),
            release: NodeRelease::of(&format!("{CLN_PREFIX}{}", text("version"))),
            network: text("network").parse::<Network>()?,
            ports: ports.filter_map(|port| u16::try_from(port.as_u64()?).ok()).collect(),
            has_address: info["address"].get(0).is_some(),
            cltv_delta: options["cltv-delta"]["value_int"].as_u64(),
            conf: options["conf"]["value_str"].as_str().map(PathBuf::from),
            plugin_socket: options
                .get("mux-socket")
                .map(|option| PathBuf::from(option["value_str"].as_str().unwrap_or("mux.sock"))),
        })
    }
}

/// The options about plugins with which a running CLN was started.
#[derive(Clone, Debug)]
pub struct PluginOptions {
    /// The values of `important-plugin`.
    pub important: Vec<String>,
    /// The values of `plugin`.
    pub ordinary: Vec<String>,
    /// The values of `disable-plugin`.
    pub disabled: Vec<String>,
    /// Whether `clear-plugins` is set.
    pub is_cleared: bool,
}

impl PluginOptions {
    /// Asks the CLN whose RPC socket is `rpc`.
    ///
    /// # Errors
    /// A message with the problem and the remedy.
    pub async fn read(rpc: &Path) -> anyhow::Result<Self> {
        let listed = in_time(call(rpc, "listconfigs")).await??;
        let options = &listed["configs"];
        let values = |key: &str| -> Vec<String> {
            let all = options[key]["values_str"].as_array().into_iter().flatten();
            all.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        Ok(Self {
            important: values("important-plugin"),
            ordinary: values("plugin"),
            disabled: values("disable-plugin"),
            is_cleared: options["clear-plugins"]["set"] == true,
        })
    }
}

pub(crate) async fn in_time<T>(answer: impl Future<Output = T>) -> anyhow::Result<T> {
    let answer = tokio::time::timeout(CALL_TIMEOUT, answer).await;
    answer.map_err(|_| anyhow!("Core Lightning does not answer: wait until it has started, and try again"))
}

async fn call(rpc: &Path, method: &str) -> anyhow::Result<Value> {
    let explain = |error: std::io::Error| {
        anyhow!(
            "cannot reach {}: {error}: start Core Lightning, and run this command as its user",
            rpc.display()
        )
    };
    let mut socket = UnixStream::connect(rpc).await.map_err(explain)?;
    let request = frame(&json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": {} }));
    socket.write_all(request.as_bytes()).await.map_err(explain)?;
    let response = FrameReader::new(socket).next().await.unwrap_or_default();
    let response: Value = serde_json::from_str(&response).unwrap_or_default();
    let why = response["error"]["message"].as_str().unwrap_or("no response");
    response.get("result").cloned().with_context(|| format!("Core Lightning's {method} failed: {why}"))
}
