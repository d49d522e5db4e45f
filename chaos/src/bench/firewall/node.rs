//! The channels and rules of the measured routing node. Each peer has one channel, whose id is the peer's number.

use mux_raft::types::NodePubkey;
use muxd_firewall::Channel;
use muxd_firewall::rules::{Limit, Mode, Rules, Scope};
use sha2::{Digest as _, Sha256};
use std::num::NonZeroU64;
use std::sync::LazyLock;

/// The number of peers. They are numbered from 1.
pub(super) const PEERS: u64 = 2_000;

static KEYS: LazyLock<Vec<NodePubkey>> = LazyLock::new(|| {
    let key = |number: u64| {
        let mut key = [2; 33];
        key[1..].copy_from_slice(&Sha256::digest(number.to_be_bytes()));
        NodePubkey(key)
    };
    (0..=PEERS).map(key).collect()
});

fn key(peer: u64) -> NodePubkey {
    KEYS[peer as usize]
}

/// Returns the outgoing peer with which an incoming peer has a pair limit.
pub(super) fn partner(peer: u64) -> u64 {
    peer % PEERS + 1
}

/// Returns a peer's channel, without HTLCs.
pub(super) fn channel(peer: u64) -> Channel {
    Channel {
        id: peer,
        aliases: Vec::new(),
        peer: key(peer),
        is_active: true,
        is_peer_initiated: true,
        slots: 483,
        balance_msat: 5_000_000_000,
        max_pending_msat: u64::MAX,
        capacity_sat: 10_000_000,
        opened_at: 800_000,
        lifetime_s: 86_400,
        uptime_s: 86_400,
        carries: Vec::new(),
        incoming: Vec::new(),
    }
}

/// Returns default limits for both directions, a limit of its own for every tenth peer, and a pair limit for each peer.
pub(super) fn rules(enforce: bool) -> Rules {
    let limit = |mode, max_pending, max_hourly_rate| Limit {
        mode,
        max_pending: NonZeroU64::new(max_pending),
        max_hourly_rate: NonZeroU64::new(max_hourly_rate),
        max_pending_msat: NonZeroU64::new(2_000_000_000),
        max_htlc_msat: NonZeroU64::new(500_000_000),
    };
    let defaults = [
        (Scope::Incoming(None), limit(Mode::Queue, 20, 3_600)),
        (Scope::Outgoing(None), limit(Mode::Fail, 30, 7_200)),
    ];
    let own =
        (1..=PEERS).step_by(10).map(|peer| (Scope::Incoming(Some(key(peer))), limit(Mode::Fail, 10, 3_600)));
    let pairs =
        (1..=PEERS).map(|peer| (Scope::Pair(key(peer), key(partner(peer))), limit(Mode::Queue, 5, 1_800)));
    Rules { enforce, limits: defaults.into_iter().chain(own).chain(pairs).collect(), ..Rules::default() }
}
