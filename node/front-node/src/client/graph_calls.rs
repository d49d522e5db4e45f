//! Queries on LND's channel graph. A macaroon need not permit them.

use super::permissions::is_permitted;
use super::{ANSWER_BYTES_MAX, LndClient, LndError, Macaroon, NodeKind};
use http::uri::PathAndQuery;
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::{ChanInfoRequest, ChannelEdge, NodeInfo, NodeInfoRequest};
use mux_raft_io::PeerChannel;
use muxd_lightning::screen::InboundFee;
use tonic::client::Grpc;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

impl LndClient {
    /// Looks a node up in the graph, optionally with its announced channels.
    pub async fn node_info(&self, node: &NodePubkey, include_channels: bool) -> Result<NodeInfo, LndError> {
        let request = Request::new(NodeInfoRequest {
            pub_key: node.to_string(),
            include_channels,
            ..Default::default()
        });
        let path = PathAndQuery::from_static("/lnrpc.Lightning/GetNodeInfo");
        self.once("GetNodeInfo", async {
            self.by_path().await?.unary(request, path, ProstCodec::default()).await
        })
        .await
    }

    /// Returns the routing policies of one of LND's channels, also of a private one.
    pub async fn channel_edge(&self, chan_id: u64) -> Result<ChannelEdge, LndError> {
        let mut client = self.lightning();
        self.once("GetChanInfo", client.get_chan_info(ChanInfoRequest { chan_id, ..Default::default() }))
            .await
    }

    /// Returns the inbound fee that the front node `node` announces for one of its channels, also a private one.
    /// `chan_id` is the id in circuit keys.
    pub async fn inbound_fee(&self, node: &NodePubkey, chan_id: u64) -> Result<InboundFee, LndError> {
        if self.kind() == NodeKind::Cln {
            // Core Lightning has no inbound fees.
            return Ok(InboundFee::default());
        }
        // A zero-conf channel keeps its alias in circuit keys, but the graph drops the alias when it is announced.
        let request = match self.channel_point(chan_id) {
            Some(chan_point) => ChanInfoRequest { chan_id: 0, chan_point, ..Default::default() },
            None => ChanInfoRequest { chan_id, ..Default::default() },
        };
        let edge: ChannelEdge = self.relay("/lnrpc.Lightning/GetChanInfo", request).await?;
        let own = if edge.node1_pub == node.to_string() { edge.node1_policy } else { edge.node2_policy };
        let own = own.unwrap_or_default();
        Ok(InboundFee { base_msat: own.inbound_fee_base_msat, rate_ppm: own.inbound_fee_rate_milli_msat })
    }

    /// Returns whether the macaroon permits `GetChanInfo`. Retries until LND responds.
    pub async fn may_read_policies(&self) -> bool {
        is_permitted(|| self.channel_edge(0)).await
    }

    /// Returns a client for methods that the generated clients lack.
    pub(super) async fn by_path(&self) -> Result<Grpc<InterceptedService<PeerChannel, Macaroon>>, Status> {
        let mut client = Grpc::new(self.authorized()).max_decoding_message_size(ANSWER_BYTES_MAX);
        client.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(client)
    }

    pub(super) fn authorized(&self) -> InterceptedService<PeerChannel, Macaroon> {
        InterceptedService::new(self.channel.clone(), self.macaroon.clone())
    }
}
