//! Keeps a front node's [`Reach`] up to date from its channel list, LND's graph and the proxy's peer scores.
//!
//! The graph queries are optional. Without permission for them, every active public channel counts as reachable, and
//! no private channel does.

use crate::link::reach::{ChannelList, GraphFacts, PRIVATE_FACTOR, Reach};
use mux_proto::lnrpc::{ChannelEdge, RoutingPolicy};
use mux_raft::types::NodePubkey;
use muxd_front_node::{LndClient, LndError, Refusal};
use muxd_lightning::polling::idle_interval;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The interval between queries while the node's channels stay the same.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between queries while the node has liquidity that is not known to be reachable. The peer's policy for a
/// new channel arrives shortly after the channel opens.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The number of private channels that are considered for a two-hop hint.
const PRIVATE_CHANNELS_MAX: usize = 10;

/// Calls `publish` after every change. Returns when the sender of `lists` is dropped.
pub(crate) async fn follow_reach(
    client: &LndClient,
    node: NodePubkey,
    lists: watch::Receiver<ChannelList>,
    publish: impl Fn(Reach),
) {
    let (facts_to, mut facts) = watch::channel(GraphFacts::default());
    let mut changes = lists.clone();
    let publishing = async {
        while tokio::select! { changed = changes.changed() => changed.is_ok(), _ = facts.changed() => true } {
            publish(Reach::of(&changes.borrow_and_update(), &facts.borrow_and_update()));
        }
    };
    tokio::select! {
        () = publishing => {}
        () = keep_querying(client, node, lists, &facts_to) => {}
    }
}

async fn keep_querying(
    client: &LndClient,
    node: NodePubkey,
    mut lists: watch::Receiver<ChannelList>,
    facts: &watch::Sender<GraphFacts>,
) {
    let active = |list: &ChannelList| -> Vec<u64> {
        list.channels.iter().filter(|one| one.channel.is_active).map(|one| one.channel.id).collect()
    };
    if lists.changed().await.is_err() {
        return;
    }
    let mut retry = Duration::ZERO;
    loop {
        let (list, started) = (lists.borrow().clone(), Instant::now());
        let earlier = facts.borrow().clone();
        let found = query(client, node, &list, earlier).await;
        let has_liquidity = list.channels.iter().any(|one| one.usable_msat() > 0);
        let may_change_soon =
            has_liquidity && !found.is_refused && Reach::of(&list, &found).liquidity_msat == 0;
        facts.send_replace(found);
        // Peers that reconnect often must not keep LND busy with graph queries.
        sleep(RETRY_INTERVAL.max(started.elapsed() * 10)).await;
        let (queried, channels) = (active(&list), list.channels.len());
        // On a big node, the retries slow down: its liquidity may stay unreachable for good.
        let longer =
            (retry * 2 + RETRY_INTERVAL).min(idle_interval(RETRY_INTERVAL, channels) - RETRY_INTERVAL);
        retry = if may_change_soon { longer } else { Duration::ZERO };
        let wait = if may_change_soon { retry } else { idle_interval(REFRESH_INTERVAL, channels) };
        let _ = timeout(wait, lists.wait_for(|list| active(list) != queried)).await;
    }
}

async fn query(client: &LndClient, node: NodePubkey, list: &ChannelList, earlier: GraphFacts) -> GraphFacts {
    let mut facts = GraphFacts { scores: earlier.scores.clone(), ..GraphFacts::default() };
    if let Err(error) = query_policies(client, node, list, &mut facts).await {
        facts = match error {
            LndError::Refused(Refusal::Macaroon { .. }) => GraphFacts { is_refused: true, ..facts },
            _ => earlier,
        };
        tracing::debug!(endpoint = client.endpoint(), %error, "cannot query LND's graph for route hints");
    }
    if client.is_shared()
        && let Ok(status) = client.firewall_status(true).await
    {
        let scores = status
            .peers
            .iter()
            .filter_map(|peer| Some((NodePubkey::try_from(&*peer.peer).ok()?, peer.score?.total)));
        facts.scores = scores.collect();
    }
    facts
}

async fn query_policies(
    client: &LndClient,
    node: NodePubkey,
    list: &ChannelList,
    facts: &mut GraphFacts,
) -> Result<(), LndError> {
    let own = node.to_string();
    let announced = client.node_info(&node, true).await?.channels;
    let policies: BTreeMap<_, _> =
        announced.iter().map(|edge| (edge.channel_id, peer_policy(edge, &own))).collect();
    for one in list.channels.iter().filter(|one| !one.is_private) {
        match one.channel.aliases.iter().chain([&one.channel.id]).find_map(|scid| policies.get(scid)) {
            Some(policy) => facts.policies.extend(policy.clone().map(|policy| (one.channel.id, policy))),
            None => facts.unannounced.extend([one.channel.id]),
        }
    }
    let public_msat = Reach::of(list, facts).liquidity_msat;
    let hidden = list.channels.iter().filter(|one| facts.is_hidden(one));
    let mut private: Vec<_> = hidden
        .filter(|one| one.channel.capacity_sat.saturating_mul(1_000) / PRIVATE_FACTOR >= public_msat)
        .collect();
    private.sort_by_key(|one| Reverse((one.usable_msat(), one.channel.inbound_msat())));
    for channel in private.into_iter().take(PRIVATE_CHANNELS_MAX).map(|one| &one.channel) {
        // LND's graph has a node's announced channels, and its private channels with LND itself.
        let with_us = list.channels.iter().filter(|one| one.channel.peer == channel.peer).count();
        let policy = async {
            let is_public = client.node_info(&channel.peer, false).await?.num_channels as usize > with_us;
            Ok(if is_public { peer_policy(&client.channel_edge(channel.id).await?, &own) } else { None })
        };
        match policy.await {
            Ok(policy) => facts.policies.extend(policy.map(|policy| (channel.id, policy))),
            // The graph does not have this peer or channel yet.
            Err(LndError::Rpc { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the policy with which the peer forwards to the node whose public key is `own`.
fn peer_policy(edge: &ChannelEdge, own: &str) -> Option<RoutingPolicy> {
    if edge.node1_pub == own { edge.node2_policy.clone() } else { edge.node1_policy.clone() }
}
