//! What the nodes know about the graph.

use super::OfferNetwork;
use crate::network::{Cln, Peer, rpc};
use mux_proto::lnrpc::ChannelPoint;
use mux_proto::lnrpc::{NodeInfo, NodeInfoRequest};
use serde_json::{Value, json};

#[derive(Clone, PartialEq, prost::Message)]
struct UpdateChanStatus {
    #[prost(message, optional, tag = "1")]
    chan_point: Option<ChannelPoint>,
    /// `ChanStatusAction`: 1 disables the channel.
    #[prost(int32, tag = "2")]
    action: i32,
}

/// Returns whether this CLN knows an enabled channel from one node to another.
async fn can_route(cln: &Cln, from: &Peer, to: &Peer) -> bool {
    let listed = cln.client.call("listchannels", json!({ "source": from.pubkey })).await;
    let fits = |one: &Value| one["destination"] == to.pubkey && one["active"] == true;
    listed["channels"].as_array().unwrap().iter().any(fits)
}

impl OfferNetwork {
    /// Makes each CLN announce a new fee. Other CLN nodes reject the first policy that LND relays for it, and LND ignores
    /// a repetition of the same policy.
    pub async fn renew_cln_policies(&self) {
        for cln in self.network.cln_fronts.iter().chain(&self.clns) {
            let is_announced = async || known_to(cln, can_route(cln, cln, self.hub()).await);
            self.wait_for("CLN has announced its channel", is_announced).await;
            cln.client.call("setchannel", json!({ "id": "all", "feebase": 7 })).await;
        }
    }

    /// Waits until the front nodes and the customers know every announced channel and node.
    pub async fn wait_gossip(&self) {
        let mut spokes = vec![&self.edge().peer, &**self.near];
        spokes.extend(self.network.front_nodes().chain(self.clns.first().map(|dave| &**dave)));
        for spoke in &spokes {
            let chan_id = self.hub().channel_with(spoke).await.chan_id;
            let what = format!("the channel from the hub to {} is known", spoke.name);
            self.wait_for(&what, async || self.all_know_channel(spoke, chan_id).await).await;
        }
        for node in spokes.into_iter().chain([&self.hub().peer]) {
            let what = format!("the announcement of {} is known", node.name);
            self.wait_for(&what, async || self.all_know_node(node).await).await;
        }
    }

    async fn all_know_channel(&self, spoke: &Peer, chan_id: u64) -> Result<(), String> {
        for lnd in &self.network.fronts {
            known_to(lnd, lnd.knows_policies(chan_id).await)?;
        }
        for cln in self.network.cln_fronts.iter().chain(&self.clns) {
            known_to(
                cln,
                can_route(cln, self.hub(), spoke).await && can_route(cln, spoke, self.hub()).await,
            )?;
        }
        [&self.near, &self.far].into_iter().try_for_each(|one| known_to(one, one.knows_policies(chan_id)))
    }

    async fn all_know_node(&self, node: &Peer) -> Result<(), String> {
        if node.name == self.near.name {
            self.near.announce();
        }
        for lnd in &self.network.fronts {
            let request = NodeInfoRequest { pub_key: node.pubkey.clone(), ..Default::default() };
            let info = lnd.client.call::<_, NodeInfo>("/lnrpc.Lightning/GetNodeInfo", request).await;
            known_to(lnd, info.ok().and_then(|info| info.node).is_some_and(|one| !one.addresses.is_empty()))?;
        }
        for cln in self.network.cln_fronts.iter().chain(&self.clns) {
            let listed = cln.client.call("listnodes", json!({ "id": node.pubkey })).await;
            known_to(cln, listed["nodes"][0]["addresses"][0].is_object())?;
        }
        [&self.near, &self.far].into_iter().for_each(|one| one.learn_address(node));
        Ok(())
    }

    /// Makes the hub disable its channel to a front node, as LND does 20 minutes after it has lost a peer.
    pub async fn announce_as_disabled(&self, front: &Peer) {
        let (hub, channels) = (self.hub(), self.hub().channels().await);
        let chan_id = channels.iter().find(|one| one.remote_pubkey == front.pubkey).unwrap().chan_id;
        let request = UpdateChanStatus { chan_point: Some(hub.channel_point(chan_id).await), action: 1 };
        let rpc::EmptyMessage {} =
            hub.client.call("/routerrpc.Router/UpdateChanStatus", request).await.unwrap();
        let dave = &self.clns[0];
        self.wait_for("the channel is disabled", async || known_to(dave, !can_route(dave, hub, front).await))
            .await;
    }
}

fn known_to(node: &Peer, is_known: bool) -> Result<(), String> {
    is_known.then_some(()).ok_or_else(|| format!("{} lacks the gossip", node.name))
}
