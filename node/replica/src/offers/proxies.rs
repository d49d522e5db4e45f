//! The calls to the proxies, over the links' connections.

use crate::link::Links;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::mux::proxy::v1::{
    ExchangeRequest, ExchangeResponse, FindMessageRouteRequest, SendMessageRequest,
};
use mux_raft::types::NodePubkey;
use muxd_front_node::LndClient;
use secp256k1::PublicKey;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

const NOT_CONNECTED: &str = "this replica is not connected to the node: run `muxcli status` for the cause";
const NO_PROXY: &str = "the node has no proxy, which offers need: run `muxd proxy` beside it (docs/proxy.md)";
const OLD_PROXY: &str = "its proxy is too old for offers: upgrade it to version 0.8.0 or later";

/// The interval between checks that the link still uses a stream's endpoint.
const ENDPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The front nodes' `OnionMessageService` and graph. Errors are texts for operators.
#[async_trait::async_trait]
pub trait MessageProxies: Send + Sync {
    /// Opens the `Exchange` stream.
    async fn exchange(
        &self,
        node: NodePubkey,
        requests: mpsc::Receiver<ExchangeRequest>,
    ) -> Result<BoxStream<'static, Result<ExchangeResponse, String>>, String>;

    /// Returns the nodes from the front node to the start of a blinded path.
    async fn route(
        &self,
        node: NodePubkey,
        request: FindMessageRouteRequest,
    ) -> Result<Vec<PublicKey>, String>;

    /// Gives the front node a message.
    async fn send(&self, node: NodePubkey, request: SendMessageRequest) -> Result<(), String>;

    /// Returns the two ends of a channel in the front node's graph, with the lesser key first.
    async fn channel_ends(&self, node: NodePubkey, scid: u64) -> Option<[PublicKey; 2]>;
}

fn client(links: &Links, node: NodePubkey) -> Result<LndClient, &'static str> {
    let view = links.views().into_iter().find(|view| view.node == node);
    view.and_then(|view| view.client).ok_or(NOT_CONNECTED)
}

#[async_trait::async_trait]
impl MessageProxies for Links {
    async fn exchange(
        &self,
        node: NodePubkey,
        mut requests: mpsc::Receiver<ExchangeRequest>,
    ) -> Result<BoxStream<'static, Result<ExchangeResponse, String>>, String> {
        let proxy = client(self, node)?;
        if !proxy.is_shared() {
            return Err(NO_PROXY.into());
        }
        let opened = proxy.exchange_messages(stream::poll_fn(move |cx| requests.poll_recv(cx))).await;
        let responses = opened.map_err(|error| error.to_string())?.ok_or(OLD_PROXY)?;
        let (links, endpoint) = (self.clone(), proxy.endpoint().to_owned());
        let link_has_left = async move {
            while client(&links, node).is_ok_and(|current| current.endpoint() == endpoint) {
                sleep(ENDPOINT_INTERVAL).await;
            }
        };
        let responses = responses.map_err(move |status| proxy.error("Exchange", &status).to_string());
        Ok(responses.take_until(link_has_left).boxed())
    }

    async fn route(
        &self,
        node: NodePubkey,
        request: FindMessageRouteRequest,
    ) -> Result<Vec<PublicKey>, String> {
        let found =
            client(self, node)?.find_message_route(request).await.map_err(|error| error.to_string())?;
        let keys: Result<_, _> = found.nodes.iter().map(|key| PublicKey::from_slice(key)).collect();
        keys.map_err(|error| format!("the proxy returned an invalid route: {error}"))
    }

    async fn send(&self, node: NodePubkey, request: SendMessageRequest) -> Result<(), String> {
        client(self, node)?.send_message(request).await.map_err(|error| error.to_string())
    }

    async fn channel_ends(&self, node: NodePubkey, scid: u64) -> Option<[PublicKey; 2]> {
        let edge = client(self, node).ok()?.channel_edge(scid).await.ok()?;
        let mut ends: [PublicKey; 2] = [edge.node1_pub.parse().ok()?, edge.node2_pub.parse().ok()?];
        ends.sort_by_key(PublicKey::serialize);
        Some(ends)
    }
}
