//! The calls to the proxies, over the links' connections.

use super::MessagingError;
use crate::link::{Links, Visibility};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::lnrpc::ChannelEdge;
use mux_proto::mux::proxy::v1::{
    ExchangeRequest, ExchangeResponse, FindMessageRouteRequest, SendMessageRequest,
};
use mux_raft::types::NodePubkey;
use muxd_front_node::LndClient;
use secp256k1::PublicKey;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// The interval between checks that the link still uses a stream's endpoint.
const ENDPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The front nodes' `OnionMessageService` and graph.
#[async_trait::async_trait]
pub trait MessageProxies: Send + Sync {
    /// Opens the `Exchange` stream.
    async fn exchange(
        &self,
        node: NodePubkey,
        requests: mpsc::Receiver<ExchangeRequest>,
    ) -> Result<BoxStream<'static, Result<ExchangeResponse, MessagingError>>, MessagingError>;

    /// Returns the nodes from the front node to the start of a blinded path.
    async fn route(
        &self,
        node: NodePubkey,
        request: FindMessageRouteRequest,
    ) -> Result<Vec<PublicKey>, MessagingError>;

    /// Gives the front node a message.
    async fn send(&self, node: NodePubkey, request: SendMessageRequest) -> Result<(), MessagingError>;

    /// Returns the two ends of a channel in the front node's graph, with the lesser key first.
    async fn channel_ends(&self, node: NodePubkey, scid: u64) -> Option<[PublicKey; 2]>;

    /// Returns whether the front node's own channels put it into the payers' graphs.
    fn visibility(&self, _node: NodePubkey) -> Visibility {
        Visibility::Announced
    }

    /// Returns whether an enabled channel leads to a node in the front nodes' graphs. That is assumed if every query
    /// fails. Returns `None` while no front node is connected.
    async fn is_routable(&self, _node: NodePubkey) -> Option<bool> {
        Some(true)
    }
}

fn leads_to(edge: &ChannelEdge, node: &str) -> bool {
    let policy = if edge.node1_pub == node { &edge.node2_policy } else { &edge.node1_policy };
    policy.as_ref().is_some_and(|policy| !policy.disabled)
}

fn client(links: &Links, node: NodePubkey) -> Result<LndClient, MessagingError> {
    let view = links.views().into_iter().find(|view| view.node == node);
    view.and_then(|view| view.client).ok_or(MessagingError::NotConnected)
}

#[async_trait::async_trait]
impl MessageProxies for Links {
    async fn exchange(
        &self,
        node: NodePubkey,
        mut requests: mpsc::Receiver<ExchangeRequest>,
    ) -> Result<BoxStream<'static, Result<ExchangeResponse, MessagingError>>, MessagingError> {
        let proxy = client(self, node)?;
        if !proxy.is_shared() {
            return Err(MessagingError::NoProxy);
        }
        let responses = proxy.exchange_messages(stream::poll_fn(move |cx| requests.poll_recv(cx))).await?;
        let (links, endpoint) = (self.clone(), proxy.endpoint().to_owned());
        let link_has_left = async move {
            while client(&links, node).is_ok_and(|current| current.endpoint() == endpoint) {
                sleep(ENDPOINT_INTERVAL).await;
            }
        };
        let responses =
            responses.map_err(move |status| MessagingError::Call(proxy.error("Exchange", &status)));
        Ok(responses.take_until(link_has_left).boxed())
    }

    async fn route(
        &self,
        node: NodePubkey,
        request: FindMessageRouteRequest,
    ) -> Result<Vec<PublicKey>, MessagingError> {
        let found = client(self, node)?.find_message_route(request).await?;
        let keys: Result<_, _> = found.nodes.iter().map(|key| PublicKey::from_slice(key)).collect();
        keys.map_err(MessagingError::InvalidRoute)
    }

    async fn send(&self, node: NodePubkey, request: SendMessageRequest) -> Result<(), MessagingError> {
        Ok(client(self, node)?.send_message(request).await?)
    }

    async fn channel_ends(&self, node: NodePubkey, scid: u64) -> Option<[PublicKey; 2]> {
        let edge = client(self, node).ok()?.channel_edge(scid).await.ok()?;
        let mut ends: [PublicKey; 2] = [edge.node1_pub.parse().ok()?, edge.node2_pub.parse().ok()?];
        ends.sort_by_key(PublicKey::serialize);
        Some(ends)
    }

    fn visibility(&self, node: NodePubkey) -> Visibility {
        let view = self.views().into_iter().find(|view| view.node == node);
        view.and_then(|view| view.reach).unwrap_or_default().visibility
    }

    async fn is_routable(&self, node: NodePubkey) -> Option<bool> {
        let clients: Vec<_> = self.views().into_iter().filter_map(|view| view.client).collect();
        let (key, mut verdict) = (node.to_string(), None);
        for client in clients {
            verdict = match client.node_info(&node, true).await {
                Ok(info) if info.channels.iter().any(|edge| leads_to(edge, &key)) => return Some(true),
                Err(error) if !error.is_not_found() => verdict.or(Some(true)),
                Ok(_) | Err(_) => Some(false),
            };
        }
        verdict
    }
}
