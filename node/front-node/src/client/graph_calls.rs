//! Queries on LND's channel graph. A macaroon need not permit them.

use super::{ANSWER_BYTES_MAX, LndClient, LndError, Macaroon};
use http::uri::PathAndQuery;
use mux_machine::types::NodePubkey;
use mux_proto::lnrpc::{ChanInfoRequest, ChannelEdge, NodeInfo, NodeInfoRequest};
use mux_raft_io::PeerChannel;
use tonic::client::Grpc;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

impl LndClient {
    /// Looks a node up in the graph, optionally with its announced channels.
    pub async fn node_info(&self, node: &NodePubkey, include_channels: bool) -> Result<NodeInfo, LndError> {
        let request = Request::new(NodeInfoRequest { pub_key: node.to_string(), include_channels });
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
