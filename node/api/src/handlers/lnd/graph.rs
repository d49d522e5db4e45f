//! Looks up nodes and channels in the front nodes' graphs.

use super::info;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::{RpcResult, relay};
use mux_proto::lnrpc::{ChanInfoRequest, ChannelEdge, LightningNode, NodeInfo, NodeInfoRequest};
use tonic::Response;

/// `lnrpc.Lightning/GetNodeInfo`: no graph contains the virtual node, so the replica describes it.
pub(super) async fn get_node_info(context: &Context, request: NodeInfoRequest) -> RpcResult<NodeInfo> {
    if !request.pub_key.eq_ignore_ascii_case(&context.keys.node_pubkey().to_string()) {
        return relay::first(context, "/lnrpc.Lightning/GetNodeInfo", request).await.map(Response::new);
    }
    let own = info::get_info(context);
    let node = LightningNode {
        pub_key: own.identity_pubkey,
        alias: own.alias,
        color: own.color,
        features: own.features,
        ..LightningNode::default()
    };
    Ok(Response::new(NodeInfo { node: Some(node), ..NodeInfo::default() }))
}

pub(super) async fn get_chan_info(context: &Context, request: ChanInfoRequest) -> RpcResult<ChannelEdge> {
    relay::first(context, "/lnrpc.Lightning/GetChanInfo", request).await.map(Response::new)
}
