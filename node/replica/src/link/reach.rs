//! The inbound liquidity of a front node that a stranger can reach: a payer that has no channel with the node.

use mux_proto::lnrpc::{self, RoutingPolicy};
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::types::{BlockHeight, NodePubkey};
use muxd_firewall::Channel;
use muxd_firewall::score::{ChannelTotals, ForwardRecord, score};
use muxd_lightning::blinding::PaymentPath;
use muxd_lightning::invoice::Hint;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The largest CLTV delta of a peer that a two-hop hint may use. LDK allows 1,008 blocks for the whole route.
const ENTRY_DELTA_MAX: u16 = 432;

/// A node can get a two-hop hint if a private channel has this many times the liquidity of all its public channels. The
/// hint reveals that channel: see [`Reach::hide_private_channel`].
pub(crate) const PRIVATE_FACTOR: u64 = 10;

/// A channel in LND's list.
#[derive(Clone, Debug)]
pub struct ListedChannel {
    pub(crate) channel: Channel,
    pub(crate) is_private: bool,
    /// The node's own balance above its reserve, or 0 if the channel is inactive.
    pub(crate) spendable_msat: u64,
    /// The scid under which the peer forwards to the node. An alias does not reveal the funding output.
    hint_scid: u64,
    min_htlc_msat: u64,
    /// What `ListChannels` shows while the node does not respond.
    pub(crate) inactive: lnrpc::Channel,
}

impl ListedChannel {
    pub(crate) fn from_lnd(listed: &lnrpc::Channel) -> Option<Self> {
        let reserve_sat = listed.local_constraints.unwrap_or_default().chan_reserve_sat;
        let balance_sat = u64::try_from(listed.local_balance).ok().filter(|_| listed.active).unwrap_or(0);
        Some(Self {
            channel: Channel::from_lnd(listed)?,
            spendable_msat: balance_sat.saturating_sub(reserve_sat).saturating_mul(1_000),
            is_private: listed.private,
            hint_scid: if listed.peer_scid_alias == 0 { listed.chan_id } else { listed.peer_scid_alias },
            min_htlc_msat: listed.remote_constraints.unwrap_or_default().min_htlc_msat,
            inactive: lnrpc::Channel {
                remote_pubkey: listed.remote_pubkey.clone(),
                channel_point: listed.channel_point.clone(),
                chan_id: listed.chan_id,
                capacity: listed.capacity,
                local_balance: listed.local_balance,
                remote_balance: listed.remote_balance,
                private: listed.private,
                initiator: listed.initiator,
                commitment_type: listed.commitment_type,
                local_constraints: listed.local_constraints,
                remote_constraints: listed.remote_constraints,
                ..lnrpc::Channel::default()
            },
        })
    }

    /// Returns the amount that the peer can send now.
    pub(crate) fn usable_msat(&self) -> u64 {
        if self.channel.is_active && self.channel.free_slots() > 0 { self.channel.free_msat() } else { 0 }
    }
}

/// A front node's channels, and the block height at which they were listed.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChannelList {
    pub(crate) channels: Arc<[ListedChannel]>,
    pub(crate) height: BlockHeight,
    /// False for the empty list that stands in while LND lists nothing.
    pub(crate) is_known: bool,
}

/// What LND's graph and the proxy add to the channel list.
#[derive(Clone, Debug, Default)]
pub(crate) struct GraphFacts {
    /// The peer's policy by channel id. A private channel has one only if payers can find its peer.
    pub(crate) policies: BTreeMap<u64, RoutingPolicy>,
    /// The public channels that payers cannot find yet, because they are too new to be announced.
    pub(crate) unannounced: BTreeSet<u64>,
    /// Whether the macaroon does not permit the graph queries.
    pub(crate) is_refused: bool,
    /// The firewall's peer scores. Without them, a score has only the factors that the channel list shows.
    pub(crate) scores: BTreeMap<NodePubkey, u32>,
}

impl GraphFacts {
    pub(crate) fn is_hidden(&self, one: &ListedChannel) -> bool {
        one.is_private || self.unannounced.contains(&one.channel.id)
    }
}

/// Whether strangers find a front node in their graph. Gossip omits a node without an announced channel, and its address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Visibility {
    /// The node has an announced channel, or is assumed to.
    #[default]
    Announced,
    /// Its public channels are too new to be announced.
    Pending,
    /// It has no public channel.
    Private,
}

impl Visibility {
    fn of(list: &ChannelList, facts: &GraphFacts) -> Self {
        if !list.is_known {
            Self::default()
        } else if list.channels.iter().all(|one| one.is_private) {
            Self::Private
        } else if list.channels.iter().all(|one| facts.is_hidden(one)) {
            Self::Pending
        } else {
            Self::Announced
        }
    }
}

/// How strangers can pay through a front node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    pub liquidity_msat: u64,
    /// The part of that liquidity in announced channels, and the smallest HTLC that one of those accepts.
    pub public_msat: u64,
    pub public_min_msat: u64,
    /// What the node can send over all its active channels.
    pub outbound_msat: u64,
    /// The smallest HTLC that one of the channels accepts.
    pub min_htlc_msat: u64,
    /// The peer that provides most of the liquidity, and its score.
    pub main_peer: Option<(NodePubkey, u32)>,
    /// The first hop of the node's route hint, if only a private channel leads to the node.
    pub entry_hop: Option<Hint>,
    /// The smallest HTLC that the peer forwards over that hop.
    pub entry_min_msat: u64,
    /// The largest HTLC that the peer forwards over that hop, if its policy has a limit.
    pub entry_max_msat: Option<u64>,
    /// Why the node has no reachable liquidity.
    pub obstacle: Option<&'static str>,
    pub visibility: Visibility,
}

impl Reach {
    /// Leaves the private channel out if the announced ones can carry the amount.
    pub fn hide_private_channel(&mut self, amount_msat: u64) {
        let is_carried =
            self.public_msat >= amount_msat.max(1) && !(1..self.public_min_msat).contains(&amount_msat);
        if is_carried {
            (self.entry_hop, self.liquidity_msat) = (None, self.public_msat);
        }
    }

    /// Adds the entry hop's limits to a blinded path over it, because the payer cannot look that channel up. Payers apply the
    /// limits to the amount without the path's fees.
    pub fn limit_path(&self, path: &mut PaymentPath) {
        path.htlc_min_msat = path.htlc_min_msat.max(self.entry_min_msat).min(path.htlc_max_msat);
        if let Some(max_msat) = self.entry_max_msat {
            let fee_msat = max_msat.saturating_mul(path.fee_ppm.into()).div_ceil(1_000_000)
                + u64::from(path.fee_base_msat);
            path.htlc_max_msat =
                max_msat.saturating_sub(fee_msat).min(path.htlc_max_msat).max(path.htlc_min_msat);
        }
    }

    pub(crate) fn of(list: &ChannelList, facts: &GraphFacts) -> Self {
        let policy = |one: &ListedChannel| facts.policies.get(&one.channel.id);
        let liquidity = |one: &ListedChannel| match policy(one) {
            Some(policy) if policy.disabled => 0,
            Some(policy) if policy.max_htlc_msat > 0 => {
                one.usable_msat().min(policy.max_htlc_msat.saturating_mul(one.channel.free_slots() as u64))
            }
            _ => one.usable_msat(),
        };
        let (hidden, mut reachable): (Vec<_>, Vec<_>) =
            list.channels.iter().partition(|one| facts.is_hidden(one));
        let public_msat = reachable.iter().map(|one| liquidity(one)).fold(0, u64::saturating_add);
        // A node without a public channel gets its hint even while the channel is down, because invoices outlive that.
        let is_needed =
            |one: &&ListedChannel| reachable.is_empty() || liquidity(one) / PRIVATE_FACTOR > public_msat;
        // One hint for each node: payers drop hints that repeat an scid, and each hint has the node's virtual scid.
        let entries =
            hidden.into_iter().filter(is_needed).filter_map(|one| Some((one, entry_hop(one, policy(one)?)?)));
        let entry = entries.max_by_key(|(one, _)| (liquidity(one), one.channel.inbound_msat()));
        reachable.extend(entry.map(|(one, _)| one));
        reachable.retain(|one| liquidity(one) > 0);

        let mut by_peer: BTreeMap<NodePubkey, u64> = BTreeMap::new();
        for one in &reachable {
            let sum = by_peer.entry(one.channel.peer).or_default();
            *sum = sum.saturating_add(liquidity(one));
        }
        let main_peer = by_peer.iter().max_by_key(|(_, msat)| **msat).map(|(peer, _)| *peer);
        let min_htlc = |one: &&ListedChannel| {
            one.min_htlc_msat
                .max(policy(one).and_then(|policy| u64::try_from(policy.min_htlc).ok()).unwrap_or(0))
        };
        Self {
            liquidity_msat: by_peer.values().copied().fold(0, u64::saturating_add),
            public_msat,
            public_min_msat: reachable
                .iter()
                .filter(|one| !facts.is_hidden(one))
                .map(min_htlc)
                .min()
                .unwrap_or(0),
            outbound_msat: list.channels.iter().map(|one| one.spendable_msat).fold(0, u64::saturating_add),
            min_htlc_msat: reachable.iter().map(min_htlc).min().unwrap_or(0),
            main_peer: main_peer.map(|peer| (peer, score_of(peer, list, facts))),
            entry_hop: entry.map(|(_, hop)| hop),
            entry_min_msat: entry.map_or(0, |(one, _)| min_htlc(&one)),
            entry_max_msat: entry
                .and_then(|(one, _)| policy(one))
                .map(|policy| policy.max_htlc_msat)
                .filter(|msat| *msat > 0),
            obstacle: reachable.is_empty().then(|| obstacle(list, facts)),
            visibility: Visibility::of(list, facts),
        }
    }
}

fn entry_hop(one: &ListedChannel, policy: &RoutingPolicy) -> Option<Hint> {
    let policy = FrontNodePolicy {
        scid: one.hint_scid,
        fee_base_msat: policy.fee_base_msat.try_into().ok()?,
        fee_ppm: policy.fee_rate_milli_msat.try_into().ok()?,
        cltv_delta: policy.time_lock_delta.try_into().ok().filter(|delta| *delta <= ENTRY_DELTA_MAX)?,
    };
    Some(Hint { node: one.channel.peer, policy })
}

fn score_of(peer: NodePubkey, list: &ChannelList, facts: &GraphFacts) -> u32 {
    facts.scores.get(&peer).copied().unwrap_or_else(|| {
        let mut totals = ChannelTotals::default();
        list.channels.iter().filter(|one| one.channel.peer == peer).for_each(|one| totals.add(&one.channel));
        score(&totals, &ForwardRecord::default(), list.height).total
    })
}

pub const NO_CHANNEL: &str = "it has no active channel";
pub const PEERS_OFFLINE: &str = "it has no active channel, because all its peers are offline";

fn obstacle(list: &ChannelList, facts: &GraphFacts) -> &'static str {
    let any = |test: fn(&ListedChannel) -> bool| list.channels.iter().any(test);
    let is_disabled =
        |one: &ListedChannel| facts.policies.get(&one.channel.id).is_some_and(|policy| policy.disabled);
    if list.channels.iter().any(|one| one.usable_msat() > 0 && is_disabled(one)) {
        "its peers have disabled their side of its channels"
    } else if any(|one| one.usable_msat() > 0) && facts.is_refused {
        "only private channels have inbound liquidity; for two-hop hints, add uri:/lnrpc.Lightning/GetNodeInfo and \
         uri:/lnrpc.Lightning/GetChanInfo to its macaroon"
    } else if any(|one| one.usable_msat() > 0) {
        "only private or unannounced channels have inbound liquidity, and LND knows no public route to their peers"
    } else if any(|one| one.channel.is_active && one.channel.free_msat() > 0) {
        "its channels have no free HTLC slot"
    } else if any(|one| one.channel.is_active) {
        "its active channels have no inbound liquidity"
    } else if list.channels.is_empty() {
        NO_CHANNEL
    } else {
        PEERS_OFFLINE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an active public channel with two slots, to the peer of the same number.
    fn channel(number: u8, remote_balance: i64) -> lnrpc::Channel {
        lnrpc::Channel {
            active: true,
            chan_id: number.into(),
            remote_pubkey: NodePubkey([number; 33]).to_string(),
            remote_balance,
            remote_constraints: Some(lnrpc::ChannelConstraints {
                max_accepted_htlcs: 2,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn reach(channels: &[lnrpc::Channel], facts: &GraphFacts) -> Reach {
        Reach::of(
            &ChannelList {
                channels: channels.iter().filter_map(ListedChannel::from_lnd).collect(),
                height: 0,
                is_known: true,
            },
            facts,
        )
    }

    #[test]
    fn a_blinded_path_over_a_private_channel_has_the_peers_htlc_limit() {
        let key = secp256k1::PublicKey::from_slice(&[2; 33]).unwrap();
        for (private, max_htlc_msat, expected) in
            [(true, 2_000_000, 1_997_500), (true, 0, 9_000_000), (false, 2_000_000, 9_000_000)]
        {
            let policies = [(1, RoutingPolicy { min_htlc: 700, max_htlc_msat, ..Default::default() })].into();
            let mut path = PaymentPath {
                first_node: key,
                path_key: key,
                hops: Vec::new(),
                fee_base_msat: 500,
                fee_ppm: 1_000,
                cltv_delta: 80,
                htlc_min_msat: 1,
                htlc_max_msat: 9_000_000,
            };
            let channels = [lnrpc::Channel { private, ..channel(1, 50_000) }];
            reach(&channels, &GraphFacts { policies, ..Default::default() }).limit_path(&mut path);
            assert_eq!(path.htlc_max_msat, expected);
            assert_eq!(path.htlc_min_msat, if private { 700 } else { 1 });
        }
    }

    #[test]
    fn reachable_liquidity_excludes_inactive_private_full_and_disabled_channels() {
        let htlc = lnrpc::Htlc { incoming: true, ..Default::default() };
        let channels = [
            channel(1, 1),
            lnrpc::Channel { active: false, ..channel(2, 20) },
            lnrpc::Channel { private: true, ..channel(3, 300) },
            lnrpc::Channel { pending_htlcs: vec![htlc.clone(), htlc], ..channel(4, 4_000) },
            channel(5, 50_000),
            channel(6, 600_000),
        ];
        let policies = [
            (5, RoutingPolicy { disabled: true, ..Default::default() }),
            (6, RoutingPolicy { max_htlc_msat: 3_000, min_htlc: 9, ..Default::default() }),
        ];
        let facts = GraphFacts {
            policies: policies.into(),
            scores: [(NodePubkey([6; 33]), 77)].into(),
            ..Default::default()
        };
        let expected = Reach {
            liquidity_msat: 7_000,
            public_msat: 7_000,
            main_peer: Some((NodePubkey([6; 33]), 77)),
            ..Reach::default()
        };
        assert_eq!(reach(&channels, &facts), expected);
        for (one, why) in
            channels[1..5].iter().zip(["no active", "no public route", "no free HTLC slot", "disabled"])
        {
            assert!(
                reach(std::slice::from_ref(one), &facts).obstacle.unwrap_or_default().contains(why),
                "{why}"
            );
        }
    }

    #[test]
    fn a_node_is_visible_only_with_an_announced_channel_even_if_that_is_inactive() {
        let facts = GraphFacts { unannounced: [2].into(), ..Default::default() };
        let channels = [
            lnrpc::Channel { private: true, ..channel(1, 10) },
            channel(2, 10),
            lnrpc::Channel { active: false, ..channel(3, 0) },
        ];
        assert_eq!(
            [0, 1, 2, 3].map(|count| reach(&channels[..count], &facts).visibility),
            [Visibility::Private, Visibility::Private, Visibility::Pending, Visibility::Announced]
        );
    }

    #[test]
    fn a_node_that_does_not_list_its_channels_is_not_taken_for_a_private_one() {
        let found = Reach::of(&ChannelList::default(), &GraphFacts::default());
        assert_eq!(found.visibility, Visibility::Announced);
    }

    #[test]
    fn a_private_node_is_reached_over_its_largest_channel_with_a_public_peer() {
        let private = |number, sat| lnrpc::Channel {
            private: true,
            peer_scid_alias: 1_000 + u64::from(number),
            ..channel(number, sat)
        };
        let channels = [private(1, 10), private(2, 20), private(3, 30), private(4, 40)];
        let policy = |time_lock_delta| RoutingPolicy {
            time_lock_delta,
            fee_base_msat: 5,
            fee_rate_milli_msat: 6,
            ..Default::default()
        };
        let facts = GraphFacts {
            policies: [(1, policy(40)), (2, policy(40)), (4, policy(2_000))].into(),
            ..Default::default()
        };
        let found = reach(&channels, &facts);
        let policy = FrontNodePolicy { scid: 1_002, fee_base_msat: 5, fee_ppm: 6, cltv_delta: 40 };
        assert_eq!(
            (found.liquidity_msat, found.entry_hop),
            (20_000, Some(Hint { node: NodePubkey([2; 33]), policy }))
        );
        let offline = reach(&[lnrpc::Channel { active: false, ..private(2, 20) }], &facts);
        assert_eq!((offline.liquidity_msat, offline.entry_hop), (0, found.entry_hop));
        let with_public = |sat, facts| reach(&[private(2, 20), channel(9, sat)], facts).liquidity_msat;
        let unannounced = GraphFacts { unannounced: [9].into(), ..facts.clone() };
        assert_eq!(
            [with_public(1, &facts), with_public(2, &facts), with_public(99, &unannounced)],
            [21_000, 2_000, 20_000]
        );
        let is_named = |amount_msat| {
            let mut found = reach(&[private(2, 20), channel(9, 1)], &facts);
            found.hide_private_channel(amount_msat);
            found.entry_hop.is_some()
        };
        assert_eq!([0, 1_000, 1_001].map(is_named), [false, false, true]);
        let refused = reach(&channels, &GraphFacts { is_refused: true, ..Default::default() });
        assert!(refused.liquidity_msat == 0 && refused.obstacle.unwrap().contains("GetChanInfo"));
    }
}
