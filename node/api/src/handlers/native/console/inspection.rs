//! `mux.v1.InspectionService`: the channels' balances and the cluster's timeline.

use super::ConsoleApi;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::cluster_events::{link_condition, merge};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::relay::call_each;
use crate::handlers::shared::replicas::call_all;
use mux_proto::lnrpc::{Channel, ListChannelsRequest, ListChannelsResponse};
use mux_proto::mux::raft::v1::ReportRequest;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::v1::inspection_service_server::InspectionService;
use mux_proto::mux::v1::{
    ChannelBalance, ClusterTimeline, FrontNodeChannels, GetClusterTimelineRequest,
    ListChannelBalancesRequest, ListChannelBalancesResponse,
};
use std::cmp::Reverse;
use tonic::{Request, Response, Status};

/// The start of the error that LND returns in place of an alias that is not in its graph.
const NO_ALIAS: &str = "unable to lookup peer alias";

#[tonic::async_trait]
impl InspectionService for ConsoleApi {
    async fn list_channel_balances(
        &self,
        _: Request<ListChannelBalancesRequest>,
    ) -> RpcResult<ListChannelBalancesResponse> {
        let request = ListChannelsRequest { peer_alias_lookup: true, ..Default::default() };
        let lists = call_each(&self.0, "/lnrpc.Lightning/ListChannels", request).await;
        let front_nodes = lists.into_iter().map(|(alias, list)| channels_of(alias, list)).collect();
        Ok(Response::new(ListChannelBalancesResponse { front_nodes }))
    }

    async fn get_cluster_timeline(
        &self,
        _: Request<GetClusterTimelineRequest>,
    ) -> RpcResult<ClusterTimeline> {
        let mut reports =
            call_all(&self.0, Call::Report(ReportRequest { timeline_only: true, ..Default::default() }))
                .await;
        reports.retain(|_, report| report.timeline.is_some());
        let mut missing_replicas: Vec<_> =
            self.0.consensus.status().borrow().members.keys().copied().collect();
        missing_replicas.retain(|id| !reports.contains_key(id));
        let timelines = reports.into_values().filter_map(|report| report.timeline).collect();
        Ok(Response::new(ClusterTimeline {
            missing_replicas,
            ..merge(timelines, self.0.wiring.clock.wall_ms())
        }))
    }
}

impl Context {
    /// Records the elections, link moves and outages since the previous call.
    pub fn record_cluster_events(&self) {
        let raft = self.consensus.status().borrow().clone();
        let gone = self.consensus.gone().borrow().clone();
        let links = self.read_cluster(|state| state.cluster.front_nodes().map(link_condition).collect());
        self.cluster_events.lock().check(self.wiring.clock.wall_ms(), &raft, gone, links);
    }
}

fn channels_of(front_node: String, list: Result<ListChannelsResponse, Status>) -> FrontNodeChannels {
    let error = list.as_ref().err().map(|status| status.message().to_owned()).unwrap_or_default();
    let mut channels: Vec<_> = list.unwrap_or_default().channels.into_iter().map(balance).collect();
    channels.sort_by_key(|channel| (Reverse(channel.capacity_msat), channel.chan_id));
    FrontNodeChannels { front_node, error, channels }
}

fn balance(channel: Channel) -> ChannelBalance {
    let msat = |sat: i64| u64::try_from(sat).unwrap_or(0).saturating_mul(1_000);
    ChannelBalance {
        chan_id: channel.chan_id,
        peer: hex::decode(&channel.remote_pubkey).unwrap_or_default().into(),
        alias: if channel.peer_alias.starts_with(NO_ALIAS) { String::new() } else { channel.peer_alias },
        active: channel.active,
        private: channel.private,
        capacity_msat: msat(channel.capacity),
        local_msat: msat(channel.local_balance),
        remote_msat: msat(channel.remote_balance),
        pending_htlcs: channel.pending_htlcs.len() as u64,
        pending_msat: channel.pending_htlcs.iter().map(|htlc| msat(htlc.amount)).fold(0, u64::saturating_add),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_are_sorted_largest_first_and_an_alias_lookup_error_is_hidden() {
        let channel =
            |capacity, alias: &str| Channel { capacity, peer_alias: alias.into(), ..Default::default() };
        let channels = vec![channel(1, "small"), channel(2, "unable to lookup peer alias: not found")];
        let listed = channels_of("a".into(), Ok(ListChannelsResponse { channels }));
        let shown: Vec<_> =
            listed.channels.iter().map(|one| (one.capacity_msat, one.alias.as_str())).collect();
        assert_eq!(shown, [(2_000, ""), (1_000, "small")]);
        assert_eq!(channels_of("a".into(), Err(Status::unavailable("down"))).error, "down");
    }
}
