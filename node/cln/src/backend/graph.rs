//! Serves `GetNodeInfo` and `GetChanInfo`, as far as route hints and the firewall need them.

use super::channels::satoshis;
use super::session::Session;
use crate::rpc::{ChannelUpdate, Scid};
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::{
    ChanInfoRequest, ChannelEdge, LightningNode, NodeInfo, NodeInfoRequest, RoutingPolicy,
};
use serde::Deserialize;
use serde_json::json;
use tonic::Status;

#[derive(Deserialize)]
struct Nodes {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    #[serde(default)]
    alias: String,
}

#[derive(Deserialize)]
struct HalfChannels {
    channels: Vec<HalfChannel>,
}

/// One direction of an announced channel.
#[derive(Deserialize)]
struct HalfChannel {
    source: NodePubkey,
    short_channel_id: Scid,
    amount_msat: u64,
    active: bool,
    base_fee_millisatoshi: u32,
    fee_per_millionth: u32,
    delay: u32,
    htlc_minimum_msat: u64,
    #[serde(default)]
    htlc_maximum_msat: u64,
}

fn policy(update: ChannelUpdate) -> RoutingPolicy {
    RoutingPolicy {
        time_lock_delta: update.cltv_expiry_delta,
        min_htlc: i64::try_from(update.htlc_minimum_msat).unwrap_or(i64::MAX),
        fee_base_msat: update.fee_base_msat.into(),
        fee_rate_milli_msat: update.fee_proportional_millionths.into(),
        max_htlc_msat: update.htlc_maximum_msat,
        ..RoutingPolicy::default()
    }
}

/// Builds an edge from each end's node and policy. The lower key comes first.
fn edge(
    channel_id: u64,
    capacity_msat: u64,
    mut ends: [(NodePubkey, Option<RoutingPolicy>); 2],
) -> ChannelEdge {
    ends.sort_by_key(|(node, _)| *node);
    ChannelEdge {
        channel_id,
        chan_point: String::new(),
        capacity: satoshis(capacity_msat),
        node1_pub: ends[0].0.to_string(),
        node1_policy: ends[0].1.take(),
        node2_pub: ends[1].0.to_string(),
        node2_policy: ends[1].1.take(),
        ..Default::default()
    }
}

impl Session {
    /// Describes a node. Its channels have only the policies towards that node.
    pub(super) async fn node_info(&self, request: NodeInfoRequest) -> Result<NodeInfo, Status> {
        let node: NodePubkey =
            request.pub_key.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let Nodes { mut nodes } = self.plugin.call("listnodes", json!({ "id": node })).await?;
        let shared = self.list_channels(Some(node)).await?;
        if nodes.is_empty() && shared.is_empty() && node != self.node {
            return Err(Status::not_found("unable to find node"));
        }
        let HalfChannels { channels } =
            self.plugin.call("listchannels", json!({ "destination": node })).await?;
        let with_others = channels.iter().filter(|half| half.source != self.node).count();
        let with_us = shared.values().filter(|channel| channel.is_open()).count();
        let convert = |half: &HalfChannel| {
            let update = ChannelUpdate {
                htlc_minimum_msat: half.htlc_minimum_msat,
                htlc_maximum_msat: half.htlc_maximum_msat,
                cltv_expiry_delta: half.delay,
                fee_base_msat: half.base_fee_millisatoshi,
                fee_proportional_millionths: half.fee_per_millionth,
            };
            let policy = RoutingPolicy { disabled: !half.active, ..policy(update) };
            edge(half.short_channel_id.0, half.amount_msat, [(half.source, Some(policy)), (node, None)])
        };
        Ok(NodeInfo {
            node: Some(LightningNode {
                alias: nodes.pop().map(|node| node.alias).unwrap_or_default(),
                ..Default::default()
            }),
            num_channels: u32::try_from(with_others + with_us).unwrap_or(u32::MAX),
            channels: channels.iter().filter(|_| request.include_channels).map(convert).collect(),
            ..Default::default()
        })
    }

    /// Describes one of the node's own channels.
    pub(super) async fn channel_info(&self, request: ChanInfoRequest) -> Result<ChannelEdge, Status> {
        let not_found = || Status::not_found("edge not found");
        let peer = self.ids.lock().peers().get(&request.chan_id).copied().ok_or_else(not_found)?;
        let channel = self.list_channels(Some(peer)).await?.remove(&request.chan_id).ok_or_else(not_found)?;
        let ends =
            [(self.node, channel.updates.local.map(policy)), (peer, channel.updates.remote.map(policy))];
        Ok(ChannelEdge { chan_point: channel.point(), ..edge(request.chan_id, channel.total_msat, ends) })
    }
}
