//! Carries onion messages over a connection to the plugin that carries no HTLCs.
//!
//! CLN never returns an injected message, so probe requests come from a peer of the proxy's own.

use super::ClnNet;
use super::client::{PluginClient, PluginMessages, lost};
use crate::inspect::in_time;
use crate::protocol::RECEIVE_METHOD;
use async_trait::async_trait;
use muxd_common::task;
use muxd_messenger::node::{MessageConnection, MessageNode, NodeProblem};
use muxd_messenger::peer::Peer;
use muxd_offers::message::OnionMessage;
use secp256k1::{PublicKey, SECP256K1, SecretKey};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

/// The type of `onion_message` in BOLT 4.
const MESSAGE_TYPE: u16 = 513;

/// CLN accepts any rate, but `lightningd` also handles HTLCs.
const BYTES_PER_SECOND: u32 = 256_000;

/// CLN's error for an injected message whose next hop is not connected (connectd/onion_message.c).
const UNKNOWN_PEER: &str = "unknown next peer";

const NO_PORT: &str = "the proxy cannot connect to Core Lightning as a peer: add a bind-addr such as 127.0.0.1:9735, \
    and run a proxy's container in Core Lightning's network namespace";
const PEER_CLOSED: &str = "Core Lightning has closed the proxy's peer connection: check that no plugin refuses peers without a channel";

/// CLN is on the proxy's host, and `muxcli offer add` waits for the connection.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// A part of the result of `getinfo`.
#[derive(Deserialize)]
struct Listeners {
    #[serde(default)]
    binding: Vec<Binding>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Binding {
    #[serde(rename = "type")]
    kind: String,
    address: String,
    port: u16,
}

impl Binding {
    /// Returns where to connect, unless this is a WebSocket, a Unix socket or a Tor service.
    fn tcp_address(self) -> Option<String> {
        let loopback: IpAddr = match self.kind.as_str() {
            "ipv4" => Ipv4Addr::LOCALHOST.into(),
            "ipv6" => Ipv6Addr::LOCALHOST.into(),
            _ => return None,
        };
        let ip: IpAddr = self.address.parse().ok()?;
        Some(SocketAddr::new(if ip.is_unspecified() { loopback } else { ip }, self.port).to_string())
    }
}

struct ClnConnection {
    plugin: PluginClient,
    node: PublicKey,
    /// Sends the probe requests, and gets their replies.
    peer: Peer,
    peer_id: PublicKey,
    was_peer_connected: AtomicBool,
}

#[async_trait]
impl MessageNode for ClnNet {
    async fn connect(
        &self,
        transport_key: SecretKey,
        inbox: mpsc::Sender<OnionMessage>,
    ) -> Result<Box<dyn MessageConnection>, NodeProblem> {
        let (plugin, messages, info) = explained(self.0.open()).await?;
        let node = PublicKey::from_slice(&info.id.0)
            .map_err(|_| NodeProblem("Core Lightning reports an invalid node id".to_owned()))?;
        task::spawn(receive(messages, inbox.clone()));
        let params = json!({ "id": transport_key.public_key(SECP256K1).to_string() });
        explained(plugin.call::<IgnoredAny>(RECEIVE_METHOD, params)).await?;
        let (key, peer_id) = SECP256K1.generate_keypair(&mut secp256k1::rand::thread_rng());
        let peer = Peer::new(key, move |_, message| drop(inbox.try_send(message)));
        Ok(Box::new(ClnConnection {
            plugin,
            node,
            peer,
            peer_id,
            was_peer_connected: AtomicBool::new(false),
        }))
    }
}

#[async_trait]
impl MessageConnection for ClnConnection {
    fn node_id(&self) -> PublicKey {
        self.node
    }

    async fn send(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        let params =
            json!({ "path_key": message.path_key.to_string(), "message": hex::encode(message.packet) });
        explained(self.plugin.call::<IgnoredAny>("injectonionmessage", params)).await.map(drop)
    }

    async fn probe_peer(&self) -> Result<PublicKey, NodeProblem> {
        if self.peer.nodes().contains(&self.node) {
            return Ok(self.peer_id);
        }
        // If a plugin disconnects every new peer, a lost probe says nothing about payers.
        if self.was_peer_connected.swap(false, Ordering::Relaxed) {
            return Err(NodeProblem(PEER_CLOSED.to_owned()));
        }
        let Listeners { binding } = explained(self.plugin.call::<Listeners>("getinfo", json!({}))).await?;
        for address in binding.into_iter().filter_map(Binding::tcp_address) {
            if matches!(timeout(PEER_TIMEOUT, self.peer.connect(self.node, &address)).await, Ok(Ok(()))) {
                self.was_peer_connected.store(true, Ordering::Relaxed);
                return Ok(self.peer_id);
            }
        }
        Err(NodeProblem(NO_PORT.to_owned()))
    }

    async fn send_as_peer(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        // The next call of `probe_peer` reports a closed connection.
        drop(self.peer.send(self.node, &message));
        Ok(())
    }

    /// CLN sends no notification for an injected message, but its error shows that it tried to forward the probe.
    async fn send_as_stranger(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        match self.send(message).await {
            Err(problem) if problem.0.contains(UNKNOWN_PEER) => Ok(()),
            Err(problem) => Err(problem),
            Ok(()) => Err(NodeProblem(self.silence_advice())),
        }
    }

    fn returns_probe(&self) -> bool {
        false
    }

    fn silence_advice(&self) -> String {
        "Core Lightning forwards the cluster's onion messages to a peer with the transport key: stop the proxy whose \
         lnd.peer_address names this node"
            .to_owned()
    }

    fn bytes_per_second(&self) -> u32 {
        BYTES_PER_SECOND
    }

    async fn closed(&self) -> NodeProblem {
        self.plugin.closed.cancelled().await;
        NodeProblem(lost().message().to_owned())
    }
}

async fn explained<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, NodeProblem> {
    in_time(call)
        .await
        .map_err(|error| NodeProblem(format!("{error:#}")))?
        .map_err(|status| NodeProblem(status.message().to_owned()))
}

/// Runs until the connection closes.
async fn receive(mut messages: PluginMessages, inbox: mpsc::Sender<OnionMessage>) {
    while let Some(text) = messages.next_onion_message().await {
        if let Ok(room) = inbox.try_reserve()
            && let Some(message) = decode(&text)
        {
            room.send(message);
        }
    }
}

fn decode(text: &str) -> Option<OnionMessage> {
    let bytes = hex::decode(text).ok()?;
    let (path_key, rest) = bytes.strip_prefix(&MESSAGE_TYPE.to_be_bytes())?.split_first_chunk::<33>()?;
    let (length, rest) = rest.split_first_chunk::<2>()?;
    let packet = rest.get(..usize::from(u16::from_be_bytes(*length)))?.to_vec();
    Some(OnionMessage { path_key: PublicKey::from_slice(path_key).ok()?, packet })
}

#[cfg(test)]
mod tests;
