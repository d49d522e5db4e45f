//! The firewall's calls: from the proxy to LND, and from replicas and `muxcli` to the proxy.

use super::{ANSWER_BYTES_MAX, LndClient, LndError};
use http::uri::PathAndQuery;
use mux_proto::lnrpc::{ChannelAcceptRequest, ChannelAcceptResponse};
use mux_proto::mux::proxy::v1::ClusterRules;
use mux_proto::mux::proxy::v1::rules_service_client::RulesServiceClient;
use mux_proto::mux::v1::firewall_service_client::FirewallServiceClient;
use mux_proto::mux::v1::{
    FirewallRules, FirewallStatus, Forward, GetFirewallRulesRequest, GetFirewallStatusRequest,
    ListChannelSlotsRequest, ListChannelSlotsResponse, ListFirewallPeersRequest, ListFirewallPeersResponse,
    ListForwardsRequest,
};
use tokio_stream::Stream;
use tonic::{Request, Response, Streaming};
use tonic_prost::ProstCodec;

impl LndClient {
    /// Opens LND's `ChannelAcceptor` stream. The future completes only with the first request or an error.
    pub async fn accept_channels(
        &self,
        answers: impl Stream<Item = ChannelAcceptResponse> + Send + 'static,
    ) -> Result<Streaming<ChannelAcceptRequest>, LndError> {
        let path = PathAndQuery::from_static("/lnrpc.Lightning/ChannelAcceptor");
        let answer = async {
            self.by_path().await?.streaming(Request::new(answers), path, ProstCodec::default()).await
        };
        answer.await.map(Response::into_inner).map_err(|status| self.error("ChannelAcceptor", &status))
    }

    /// Sends the cluster's firewall rules to a proxy. Returns `false` if the proxy has newer ones.
    pub async fn set_firewall_rules(&self, rules: ClusterRules) -> Result<bool, LndError> {
        let mut client = RulesServiceClient::new(self.authorized());
        Ok(self.once("SetRules", client.set_rules(rules)).await?.is_current)
    }

    /// Returns the rules that a proxy applies.
    pub async fn firewall_rules(&self) -> Result<FirewallRules, LndError> {
        let mut client = FirewallServiceClient::new(self.authorized());
        let answer =
            self.once("GetFirewallRules", client.get_firewall_rules(GetFirewallRulesRequest {})).await?;
        Ok(answer.rules.unwrap_or_default())
    }

    /// Returns the status of a proxy's firewall.
    pub async fn firewall_status(&self, with_peers: bool) -> Result<FirewallStatus, LndError> {
        let mut client =
            FirewallServiceClient::new(self.authorized()).max_decoding_message_size(ANSWER_BYTES_MAX);
        let call = client.get_firewall_status(GetFirewallStatusRequest { with_peers, ..Default::default() });
        Ok(self.once("GetFirewallStatus", call).await?.front_nodes.pop().unwrap_or_default())
    }

    /// Returns one page of the peers of a proxy's LND.
    pub async fn list_firewall_peers(
        &self,
        request: ListFirewallPeersRequest,
    ) -> Result<ListFirewallPeersResponse, LndError> {
        let mut client = FirewallServiceClient::new(self.authorized());
        self.once("ListFirewallPeers", client.list_firewall_peers(request)).await
    }

    /// Returns the fullest channels of a proxy's LND.
    pub async fn list_channel_slots(&self) -> Result<ListChannelSlotsResponse, LndError> {
        let mut client = FirewallServiceClient::new(self.authorized());
        self.once("ListChannelSlots", client.list_channel_slots(ListChannelSlotsRequest::default())).await
    }

    /// Returns one page of a proxy's forwarding history.
    pub async fn list_forwards(&self, request: ListForwardsRequest) -> Result<Vec<Forward>, LndError> {
        let mut client = FirewallServiceClient::new(self.authorized());
        Ok(self.once("ListForwards", client.list_forwards(request)).await?.forwards)
    }
}
