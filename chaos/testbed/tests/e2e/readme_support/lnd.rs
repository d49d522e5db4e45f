//! A simulated LND node with the files that the manual expects on its machine.

use super::{machine::poll_until, proxy::Proxy};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::process::{Child, Command};

/// Source code of the replica's LND client. The underlying gRPC clients are private to these files, so they contain
/// every call that a replica makes to LND, except for [`GRAPH_CALLS`] and [`RELAYED_CALLS`].
const CLIENT: &str = concat!(
    include_str!("../../../../../node/front-node/src/client.rs"),
    include_str!("../../../../../node/front-node/src/client/blocks.rs"),
    include_str!("../../../../../node/front-node/src/client/preimages.rs")
);

/// The calls in `client/graph_calls.rs`, which does not use the generated clients for all of them.
const GRAPH_CALLS: [&str; 2] = ["GetChanInfo", "GetNodeInfo"];

/// The calls that a replica makes only on behalf of applications, through `client/relayed_calls.rs`.
const RELAYED_CALLS: [&str; 4] = ["PendingChannels", "ListPeers", "FeeReport", "EstimateFee"];

/// The service whose calls need no macaroon.
const FREE: &str = "lnrpc.State";

/// The proxy's own gRPC service. Calling it requires the same macaroon permission as LND's HTLC interceptor.
const SHARED: &str = "mux.proxy.v1.SeatService";

const START_MAX: Duration = Duration::from_secs(60);

pub struct Lnd {
    pub alias: String,
    /// LND's data directory, in which `lncli` runs.
    pub dir: PathBuf,
    pub pubkey: String,
    /// `host:port` of LND's gRPC services.
    pub grpc: String,
    pub peer_address: String,
    /// Address of the control API that payers use.
    pub control: String,
    pub proxy: Option<Proxy>,
    _process: Child,
}

impl Lnd {
    pub async fn start(demo: &Path, parent: &Path, alias: &str, seed: usize) -> Self {
        let dir = parent.join(alias);
        let process = Command::new(demo)
            .args(["__lndsim", "--network", "mainnet", "--channels", "2", "--alias", alias])
            .args(["--seed", &seed.to_string(), "--dir"])
            .arg(&dir)
            // Keep stdin open: the child exits when stdin closes, so it cannot outlive the test.
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let read = || serde_json::from_slice::<Value>(&std::fs::read(dir.join("ready.json")).ok()?).ok();
        let ready = poll_until("a simulated LND", START_MAX, async || read()).await.unwrap();
        let text = |key: &str| ready[key].as_str().unwrap().to_owned();
        Self {
            alias: alias.to_owned(),
            pubkey: text("identity_pubkey"),
            grpc: text("grpc"),
            peer_address: text("peer_address"),
            control: text("control"),
            dir,
            proxy: None,
            _process: process,
        }
    }
}

/// Returns the permission for every call of a replica, in the syntax of `lncli bakemacaroon`.
pub fn calls() -> BTreeSet<String> {
    let services = [
        ("self.lightning()", "lnrpc.Lightning"),
        ("LightningClient::with_interceptor", "lnrpc.Lightning"),
        ("RouterClient::new", "routerrpc.Router"),
        ("ChainNotifierClient::new", "chainrpc.ChainNotifier"),
        ("self.chain_kit()", "chainrpc.ChainKit"),
        ("StateClient::new", FREE),
        ("SeatServiceClient::new", SHARED),
    ];
    let mut calls: BTreeSet<_> = GRAPH_CALLS
        .iter()
        .chain(&RELAYED_CALLS)
        .map(|method| format!("uri:/lnrpc.Lightning/{method}"))
        .collect();
    let mut at = "";
    for line in CLIENT.lines().filter(|line| !line.trim_start().starts_with("//")) {
        if let Some((_, service)) = services.iter().find(|(client, _)| line.contains(client)) {
            at = service;
        }
        if let Some((method, _)) = line.split_once("client.").and_then(|(_, call)| call.split_once('(')) {
            assert!(!at.is_empty(), "{line}: cannot determine the service of this call");
            if ![FREE, SHARED].contains(&at) {
                calls.insert(format!("uri:/{at}/{}", camel(method)));
            }
        }
    }
    calls
}

/// Converts `get_info` to `GetInfo`.
fn camel(method: &str) -> String {
    let upper =
        |word: &str| word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect();
    method.split('_').map(upper).collect::<Vec<String>>().concat()
}
