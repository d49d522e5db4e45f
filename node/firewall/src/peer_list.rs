//! Searches, sorts and pages the peers of a status, so that a client need not download thousands of them.

use mux_proto::mux::v1::firewall_scope::Direction;
use mux_proto::mux::v1::list_firewall_peers_request::Order;
use mux_proto::mux::v1::{
    FirewallPeer, FirewallRules, FirewallScope, HtlcCounts, HtlcTraffic, ListFirewallPeersRequest,
};

const PAGE_DEFAULT: usize = 25;

/// The largest page of peers.
pub const PAGE_MAX: u32 = 1_000;

/// Returns the requested page, and the number of peers that match the search.
#[must_use]
pub fn select(mut peers: Vec<FirewallPeer>, request: &ListFirewallPeersRequest) -> (Vec<FirewallPeer>, u32) {
    let search = request.search.trim().to_lowercase();
    // People also paste a node's URI.
    let key = search.split('@').next().filter(|key| !key.is_empty()).unwrap_or(&search);
    if !search.is_empty() {
        peers.retain(|peer| {
            peer.alias.to_lowercase().contains(&search) || hex::encode(&peer.peer).starts_with(key)
        });
    }
    peers.sort_by_cached_key(|peer| {
        let alias =
            (request.order() == Order::Alias).then(|| (peer.alias.is_empty(), peer.alias.to_lowercase()));
        let usage = request.by_slot_usage.then(|| slot_usage(peer.slots_used, peer.slots));
        (usage, number(peer, request.order()), alias, peer.peer.clone())
    });
    if request.descending {
        peers.reverse();
    }
    let total = u32::try_from(peers.len()).unwrap_or(u32::MAX);
    let limit = if request.limit == 0 { PAGE_DEFAULT } else { request.limit.min(PAGE_MAX) as usize };
    (peers.into_iter().skip(request.offset as usize).take(limit).collect(), total)
}

/// Returns the rules without the lists, and without the incoming limits of peers that are not on the page.
#[must_use]
pub fn rules_for(mut rules: FirewallRules, page: &[FirewallPeer]) -> FirewallRules {
    let is_shown = |scope: &FirewallScope| {
        scope.direction() != Direction::Incoming
            || scope.incoming_peer.is_empty()
            || page.iter().any(|peer| peer.peer == scope.incoming_peer)
    };
    rules.limits.retain(|limit| limit.scope.as_ref().is_none_or(is_shown));
    FirewallRules { listed_peers: Vec::new(), ..rules }
}

/// Returns the occupied share of a channel's slots, in thousandths.
pub(crate) fn slot_usage(used: u32, slots: u32) -> u32 {
    used.saturating_mul(1_000) / slots.max(1)
}

fn number(peer: &FirewallPeer, order: Order) -> u64 {
    let incoming: HtlcTraffic = peer.incoming.unwrap_or_default();
    let day: HtlcCounts = incoming.last_day.unwrap_or_default();
    match order {
        Order::Score => peer.score.map_or(0, |score| score.total.into()),
        Order::Alias => 0,
        Order::Pending => incoming.pending + incoming.queued,
        Order::Settled => day.settled,
        Order::Failed => day.failed,
        Order::Rejected => day.rejected + day.would_reject,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_small_channel_sorts_before_a_busy_large_one() {
        let peer = |(slots_used, slots)| FirewallPeer { slots_used, slots, ..Default::default() };
        let request =
            ListFirewallPeersRequest { by_slot_usage: true, descending: true, ..Default::default() };
        let (page, _) = select([(100, 483), (30, 30), (0, 0)].map(peer).to_vec(), &request);
        assert_eq!(page, [(30, 30), (100, 483), (0, 0)].map(peer));
    }

    #[test]
    fn peers_are_found_by_alias_or_key_and_paged_in_order() {
        let peer = |(key, alias): (u8, &str)| FirewallPeer {
            peer: vec![key; 33].into(),
            alias: alias.into(),
            ..Default::default()
        };
        let peers = [(1, "Zebra"), (2, ""), (3, "apple"), (4, "Pineapple")].map(peer).to_vec();
        let keys = |search: &str, offset| {
            let (search, order) = (search.into(), Order::Alias.into());
            let request = ListFirewallPeersRequest { search, order, offset, limit: 3, ..Default::default() };
            let (page, total) = select(peers.clone(), &request);
            (page.iter().map(|peer| peer.peer[0]).collect::<Vec<_>>(), total)
        };
        assert_eq!(keys("", 0), (vec![3, 4, 1], 4));
        assert_eq!(keys("", 3), (vec![2], 4));
        assert_eq!(keys(" APPLE ", 0), (vec![3, 4], 2));
        assert_eq!(keys("0202@peer.example:9735", 0), (vec![2], 1));
        assert_eq!(keys("@", 0), (vec![], 0));
    }
}
