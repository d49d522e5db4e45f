//! LND's view of the network.

use super::graph::{AnnouncedNode, ChannelPeers, Graph, ONION_MESSAGE_BITS, Peers};
use async_trait::async_trait;
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::{
    ChanInfoRequest, Channel, ChannelEdge, ConnectPeerRequest, DisconnectPeerRequest, Feature,
    GetInfoResponse, LightningAddress, ListChannelsRequest, ListChannelsResponse, ListPeersRequest,
    ListPeersResponse, NodeInfo, NodeInfoRequest, PendingChannelsResponse,
};
use muxd_front_node::permissions::OFFERS;
use muxd_front_node::{LndClient, LndError, LocalLnd, Refusal};
use prost::Message;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Mutex;
use tonic::Status;

const GET_INFO: &str = "/lnrpc.Lightning/GetInfo";
const GET_NODE_INFO: &str = "/lnrpc.Lightning/GetNodeInfo";
const LIST_CHANNELS: &str = "/lnrpc.Lightning/ListChannels";

const CONNECT_TIMEOUT_S: u64 = 8;

const RENEW_MACAROON: &str = "run `muxd setup` again on the node's machine";

/// Reads LND's graph over a connection of its own, so that large responses do not delay HTLCs.
pub struct LndGraph {
    dialer: LocalLnd,
    client: Mutex<Option<Arc<LndClient>>>,
}

impl LndGraph {
    /// Creates a graph that connects at its first use.
    #[must_use]
    pub fn new(dialer: LocalLnd) -> Self {
        Self { dialer, client: Mutex::default() }
    }

    async fn new_client(&self) -> Result<Arc<LndClient>, LndError> {
        Box::pin(self.dialer.connect()).await.map(Arc::new)
    }

    /// Makes a call whose response is empty if LND does not find the item. After an error on an earlier connection, it
    /// tries a new one, because LND may have restarted or the macaroon may have been renewed.
    async fn call<In, Out>(&self, path: &'static str, request: In) -> Result<Out, Status>
    where
        In: Message + Clone + 'static,
        Out: Message + Default + 'static,
    {
        let known = self.client.lock().await.clone();
        if let Some(client) = known {
            match Box::pin(client.relay(path, request.clone())).await {
                Ok(response) => return Ok(response),
                Err(error) if error.is_not_found() => return Ok(Out::default()),
                Err(error) => Box::pin(self.recover(&client, error)).await?,
            }
        }
        let mut slot = self.client.lock().await;
        let client = match slot.clone() {
            Some(client) => client,
            None => Arc::clone(slot.insert(self.new_client().await.map_err(explain)?)),
        };
        drop(slot);
        match Box::pin(client.relay(path, request)).await {
            Err(error) if error.is_not_found() => Ok(Out::default()),
            result => result.map_err(explain),
        }
    }

    /// Prepares a second attempt, or returns the error if that would not help.
    async fn recover(&self, client: &LndClient, error: LndError) -> Result<(), Status> {
        if matches!(error, LndError::Refused(Refusal::Macaroon { .. })) {
            self.dialer.exchange_macaroon(client).await;
        } else if client.require_active().await.is_ok() {
            return Err(explain(error));
        } else {
            *self.client.lock().await = None;
        }
        Ok(())
    }

    async fn has_channel(&self, node: NodePubkey) -> Result<bool, Status> {
        // In this order, a channel that confirms between the calls is not missed.
        let pending: PendingChannelsResponse = self.call("/lnrpc.Lightning/PendingChannels", ()).await?;
        let request =
            ListChannelsRequest { active_only: false, peer: node.0.to_vec().into(), ..Default::default() };
        let open: ListChannelsResponse = self.call(LIST_CHANNELS, request).await?;
        let opening = pending.pending_open_channels.into_iter().filter_map(|pending| pending.channel);
        let closing = pending.waiting_close_channels.into_iter().filter_map(|pending| pending.channel);
        Ok(!open.channels.is_empty()
            || opening.chain(closing).any(|channel| key(&channel.remote_node_pub) == Some(node)))
    }
}

#[async_trait]
impl Graph for LndGraph {
    async fn node_id(&self) -> Result<NodePubkey, Status> {
        let info: GetInfoResponse = self.call(GET_INFO, ()).await?;
        key(&info.identity_pubkey).ok_or_else(|| Status::unavailable("LND reports no public key"))
    }

    async fn peers(&self) -> Result<Peers, Status> {
        let list: ListPeersResponse =
            self.call("/lnrpc.Lightning/ListPeers", ListPeersRequest { latest_error: true }).await?;
        Ok(list.peers.iter().filter_map(|peer| Some((key(&peer.pub_key)?, relays(&peer.features)))).collect())
    }

    async fn channel_peers(&self) -> Result<ChannelPeers, Status> {
        let list: ListChannelsResponse = self.call(LIST_CHANNELS, ()).await?;
        Ok(channel_peers(&list.channels))
    }

    async fn channel_ends(&self, scid: u64) -> Result<Option<[NodePubkey; 2]>, Status> {
        let request = ChanInfoRequest { chan_id: scid, ..ChanInfoRequest::default() };
        let edge: ChannelEdge = self.call("/lnrpc.Lightning/GetChanInfo", request).await?;
        Ok(key(&edge.node1_pub).zip(key(&edge.node2_pub)).map(Into::into))
    }

    async fn node(&self, node: NodePubkey) -> Result<AnnouncedNode, Status> {
        let request =
            NodeInfoRequest { pub_key: node.to_string(), include_channels: false, ..Default::default() };
        let info: NodeInfo = self.call(GET_NODE_INFO, request).await?;
        let node = info.node.unwrap_or_default();
        let addresses = node.addresses.into_iter().map(|address| address.addr).collect();
        Ok(AnnouncedNode { relays: relays(&node.features), addresses })
    }

    async fn neighbors(&self, node: NodePubkey) -> Result<Vec<(NodePubkey, u64)>, Status> {
        let request =
            NodeInfoRequest { pub_key: node.to_string(), include_channels: true, ..Default::default() };
        let info: NodeInfo = self.call(GET_NODE_INFO, request).await?;
        Ok(info.channels.iter().filter_map(|edge| neighbor(edge, node)).collect())
    }

    async fn connect(&self, node: NodePubkey, address: &str) -> Result<(), Status> {
        let addr = Some(LightningAddress { pubkey: node.to_string(), host: address.to_owned() });
        self.call("/lnrpc.Lightning/ConnectPeer", ConnectPeerRequest { addr, timeout: CONNECT_TIMEOUT_S })
            .await
    }

    async fn release(&self, node: NodePubkey) -> Result<(), Status> {
        // LND would also disconnect a peer with channels, and would not reconnect.
        if !self.peers().await?.contains_key(&node) || self.has_channel(node).await? {
            return Ok(());
        }
        self.call("/lnrpc.Lightning/DisconnectPeer", DisconnectPeerRequest { pub_key: node.to_string() })
            .await
    }

    async fn warnings(&self) -> Result<Vec<String>, Status> {
        // A new client has the macaroon that is now in the file.
        let client = self.new_client().await.map_err(explain)?;
        let denied = client.own_denied_methods(OFFERS).await.map_err(explain)?.join(", ");
        let mut warnings = Vec::new();
        if !denied.is_empty() {
            warnings.push(format!(
                "some payers get no reply, because the proxy's lnd.macaroon does not permit {denied}: {RENEW_MACAROON}"
            ));
        }
        if client.checked_info().await.map_err(explain)?.uris.is_empty() {
            let warning =
                "LND announces no address, so payers cannot connect to it: set externalip in lnd.conf";
            warnings.push(warning.to_owned());
        }
        Ok(warnings)
    }
}

fn explain(error: LndError) -> Status {
    Status::unavailable(match error {
        LndError::Refused(Refusal::Macaroon { call, .. }) => {
            format!("the proxy's lnd.macaroon does not permit {call}: {RENEW_MACAROON}")
        }
        other => other.to_string(),
    })
}

fn key(text: &str) -> Option<NodePubkey> {
    text.parse().ok()
}

fn relays(features: &HashMap<u32, Feature>) -> bool {
    ONION_MESSAGE_BITS.iter().any(|bit| features.contains_key(bit))
}

fn channel_peers(channels: &[Channel]) -> ChannelPeers {
    let mut peers = ChannelPeers::new();
    for channel in channels {
        let Some(peer) = key(&channel.remote_pubkey) else { continue };
        // A peer chooses its alias, which must not replace the name of another channel.
        peers.entry(channel.peer_scid_alias).or_insert(peer);
        let scids =
            channel.alias_scids.iter().copied().chain([channel.chan_id, channel.zero_conf_confirmed_scid]);
        peers.extend(scids.map(|scid| (scid, peer)));
    }
    peers.remove(&0);
    peers
}

fn neighbor(edge: &ChannelEdge, node: NodePubkey) -> Option<(NodePubkey, u64)> {
    let (other, policy) = if key(&edge.node1_pub)? == node {
        (&edge.node2_pub, edge.node2_policy.as_ref()?)
    } else {
        (&edge.node1_pub, edge.node1_policy.as_ref()?)
    };
    (!policy.disabled).then_some((key(other)?, edge.capacity.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::RoutingPolicy;

    const ALICE: NodePubkey = NodePubkey([2; 33]);
    const BOB: NodePubkey = NodePubkey([3; 33]);

    #[test]
    fn every_scid_and_alias_maps_to_its_peer_and_a_peers_alias_overrides_none() {
        let channel = |peer: NodePubkey, chan_id: u64, peer_scid_alias| Channel {
            remote_pubkey: peer.to_string(),
            chan_id,
            alias_scids: vec![chan_id + 10],
            peer_scid_alias,
            ..Channel::default()
        };
        let expected = ChannelPeers::from([(1, ALICE), (11, ALICE), (7, ALICE), (2, BOB), (12, BOB)]);
        assert_eq!(channel_peers(&[channel(ALICE, 1, 7), channel(BOB, 2, 1)]), expected);
    }

    #[test]
    fn a_channel_is_used_only_if_it_is_enabled_towards_the_node() {
        let edge = ChannelEdge {
            node1_pub: ALICE.to_string(),
            node2_pub: BOB.to_string(),
            node1_policy: Some(RoutingPolicy::default()),
            node2_policy: Some(RoutingPolicy { disabled: true, ..RoutingPolicy::default() }),
            capacity: 5,
            ..ChannelEdge::default()
        };
        assert_eq!([BOB, ALICE].map(|node| neighbor(&edge, node)), [Some((ALICE, 5)), None]);
    }
}
