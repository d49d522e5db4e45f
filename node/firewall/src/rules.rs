//! The firewall's rules, and their validation.

use mux_machine::types::NodePubkey;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::firewall_scope::Direction;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;

pub use mux_proto::mux::v1::FirewallMode as Mode;

/// An invalid rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {cause}: {remedy}")]
pub struct RuleError {
    /// The name of the invalid field in the API.
    pub field: &'static str,
    /// What is wrong.
    pub cause: String,
    /// What to do.
    pub remedy: String,
}

fn invalid(field: &'static str, cause: impl Into<String>, remedy: impl Into<String>) -> RuleError {
    RuleError { field, cause: cause.into(), remedy: remedy.into() }
}

/// The forwards to which a limit applies. `None` stands for each peer that has no limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Forwards from a peer.
    Incoming(Option<NodePubkey>),
    /// Forwards to a peer.
    Outgoing(Option<NodePubkey>),
    /// Forwards from the first peer to the second.
    Pair(NodePubkey, NodePubkey),
}

/// The limits of one scope. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limit {
    /// What happens to a forward that exceeds a limit.
    pub mode: Mode,
    /// The number of pending forwards.
    pub max_pending: Option<NonZeroU64>,
    /// The number of forwards per hour.
    pub max_hourly_rate: Option<NonZeroU64>,
    /// The total amount of the pending forwards.
    pub max_pending_msat: Option<NonZeroU64>,
    /// The amount of one forward.
    pub max_htlc_msat: Option<NonZeroU64>,
}

/// All rules of a firewall. [`proto::FirewallSettings`] documents the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    pub enforce: bool,
    pub reserved_slots_percent: u32,
    pub reserved_liquidity_percent: u32,
    pub queue_max_secs: u32,
    pub queue_max_htlcs: u32,
    pub channel_policy: bool,
    pub channel_min_size_sat: u64,
    pub channel_min_htlc_msat: u64,
    pub channel_min_score: u32,
    pub channel_allow_list_only: bool,
    pub limits: BTreeMap<Scope, Limit>,
    /// `true` for a peer on the allow list, and `false` for one on the deny list.
    pub listed_peers: BTreeMap<NodePubkey, bool>,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            enforce: false,
            // Incomplete payments to a cluster can use half of the slots. Under both attacks at once, the rest must hold
            // the honest parts and the attacker's refused HTLCs, which occupy a slot for a round trip.
            reserved_slots_percent: 80,
            reserved_liquidity_percent: 25,
            queue_max_secs: 30,
            queue_max_htlcs: 100,
            channel_policy: false,
            channel_min_size_sat: 0,
            channel_min_htlc_msat: 0,
            channel_min_score: 0,
            channel_allow_list_only: false,
            limits: BTreeMap::new(),
            listed_peers: BTreeMap::new(),
        }
    }
}

impl Rules {
    /// Returns the limit for the forwards of specific peers, and the scope under which it is configured.
    #[must_use]
    pub fn limit_for(&self, scope: Scope) -> Option<(Scope, Limit)> {
        let default = match scope {
            Scope::Incoming(_) => Some(Scope::Incoming(None)),
            Scope::Outgoing(_) => Some(Scope::Outgoing(None)),
            Scope::Pair(..) => None,
        };
        [scope].into_iter().chain(default).find_map(|scope| Some((scope, *self.limits.get(&scope)?)))
    }
}

/// Parses a peer's public key.
///
/// # Errors
/// The key does not have 33 bytes.
pub fn peer(field: &'static str, bytes: &[u8]) -> Result<NodePubkey, RuleError> {
    let wrong =
        |_| invalid(field, format!("expected 33 bytes, got {}", bytes.len()), "use the peer's public key");
    NodePubkey::try_from(bytes).map_err(wrong)
}

impl TryFrom<&proto::FirewallScope> for Scope {
    type Error = RuleError;

    fn try_from(scope: &proto::FirewallScope) -> Result<Self, RuleError> {
        let optional = |field, bytes: &[u8]| (!bytes.is_empty()).then(|| peer(field, bytes)).transpose();
        let from = optional("incoming_peer", &scope.incoming_peer)?;
        let to = optional("outgoing_peer", &scope.outgoing_peer)?;
        match (Direction::try_from(scope.direction), from, to) {
            (Ok(Direction::Incoming), from, None) => Ok(Self::Incoming(from)),
            (Ok(Direction::Outgoing), None, to) => Ok(Self::Outgoing(to)),
            (Ok(Direction::Pair), Some(from), Some(to)) => Ok(Self::Pair(from, to)),
            _ => Err(invalid(
                "scope",
                "the peers do not match the direction",
                "give both peers for a pair, and otherwise only the peer of that direction",
            )),
        }
    }
}

impl From<Scope> for proto::FirewallScope {
    fn from(scope: Scope) -> Self {
        let (direction, from, to) = match scope {
            Scope::Incoming(from) => (Direction::Incoming, from, None),
            Scope::Outgoing(to) => (Direction::Outgoing, None, to),
            Scope::Pair(from, to) => (Direction::Pair, Some(from), Some(to)),
        };
        let bytes = |peer: Option<NodePubkey>| peer.map(|peer| peer.0.to_vec()).unwrap_or_default().into();
        Self { direction: direction.into(), incoming_peer: bytes(from), outgoing_peer: bytes(to) }
    }
}

impl Limit {
    /// Validates a limit from the API.
    ///
    /// # Errors
    /// The scope or mode is invalid, or a value is 0.
    pub fn parse(limit: &proto::FirewallLimit) -> Result<(Scope, Self), RuleError> {
        let positive = |field, value: Option<u64>| {
            let zero =
                || invalid(field, "0 is ambiguous", "omit the value for no limit, or use the mode block");
            value.map(|value| NonZeroU64::new(value).ok_or_else(zero)).transpose()
        };
        let no_scope = || invalid("scope", "a limit needs a scope", "set its direction and peer");
        let unknown =
            |_| invalid("mode", format!("{} is unknown", limit.mode), "use a FirewallMode of this version");
        let parsed = Self {
            mode: Mode::try_from(limit.mode).map_err(unknown)?,
            max_pending: positive("max_pending", limit.max_pending)?,
            max_hourly_rate: positive("max_hourly_rate", limit.max_hourly_rate)?,
            max_pending_msat: positive("max_pending_msat", limit.max_pending_msat)?,
            max_htlc_msat: positive("max_htlc_msat", limit.max_htlc_msat)?,
        };
        Ok((limit.scope.as_ref().ok_or_else(no_scope)?.try_into()?, parsed))
    }

    /// Converts the limit for the API.
    #[must_use]
    pub fn to_proto(self, scope: Scope) -> proto::FirewallLimit {
        proto::FirewallLimit {
            scope: Some(scope.into()),
            mode: self.mode.into(),
            max_pending: self.max_pending.map(NonZeroU64::get),
            max_hourly_rate: self.max_hourly_rate.map(NonZeroU64::get),
            max_pending_msat: self.max_pending_msat.map(NonZeroU64::get),
            max_htlc_msat: self.max_htlc_msat.map(NonZeroU64::get),
        }
    }
}

fn within(field: &'static str, value: u32, range: RangeInclusive<u32>) -> Result<u32, RuleError> {
    let remedy = || format!("use {} to {}", range.start(), range.end());
    range
        .contains(&value)
        .then_some(value)
        .ok_or_else(|| invalid(field, format!("{value} is out of range"), remedy()))
}

impl TryFrom<&proto::FirewallRules> for Rules {
    type Error = RuleError;

    fn try_from(rules: &proto::FirewallRules) -> Result<Self, RuleError> {
        let (given, default) = (rules.settings.unwrap_or_default(), Self::default());
        let percent = |field, value: Option<u32>, default| within(field, value.unwrap_or(default), 0..=100);
        let listed = |entry: &proto::ListedPeer| Ok((peer("peer", &entry.peer)?, entry.allowed));
        let (slots, liquidity) = (default.reserved_slots_percent, default.reserved_liquidity_percent);
        let (secs, htlcs) = (default.queue_max_secs, default.queue_max_htlcs);
        Ok(Self {
            enforce: given.enforce(),
            reserved_slots_percent: percent("reserved_slots_percent", given.reserved_slots_percent, slots)?,
            reserved_liquidity_percent: percent(
                "reserved_liquidity_percent",
                given.reserved_liquidity_percent,
                liquidity,
            )?,
            queue_max_secs: within("queue_max_secs", given.queue_max_secs.unwrap_or(secs), 1..=3_600)?,
            queue_max_htlcs: within("queue_max_htlcs", given.queue_max_htlcs.unwrap_or(htlcs), 1..=483)?,
            channel_policy: given.channel_policy(),
            channel_min_size_sat: given.channel_min_size_sat(),
            channel_min_htlc_msat: given.channel_min_htlc_msat(),
            channel_min_score: percent("channel_min_score", given.channel_min_score, 0)?,
            channel_allow_list_only: given.channel_allow_list_only(),
            limits: rules.limits.iter().map(Limit::parse).collect::<Result<_, _>>()?,
            listed_peers: rules.listed_peers.iter().map(listed).collect::<Result<_, _>>()?,
        })
    }
}

impl From<&Rules> for proto::FirewallRules {
    fn from(rules: &Rules) -> Self {
        let settings = proto::FirewallSettings {
            enforce: Some(rules.enforce),
            reserved_slots_percent: Some(rules.reserved_slots_percent),
            reserved_liquidity_percent: Some(rules.reserved_liquidity_percent),
            queue_max_secs: Some(rules.queue_max_secs),
            queue_max_htlcs: Some(rules.queue_max_htlcs),
            channel_policy: Some(rules.channel_policy),
            channel_min_size_sat: Some(rules.channel_min_size_sat),
            channel_min_htlc_msat: Some(rules.channel_min_htlc_msat),
            channel_min_score: Some(rules.channel_min_score),
            channel_allow_list_only: Some(rules.channel_allow_list_only),
        };
        let listed = |(peer, allowed): (&NodePubkey, &bool)| proto::ListedPeer {
            peer: peer.0.to_vec().into(),
            allowed: *allowed,
        };
        Self {
            settings: Some(settings),
            limits: rules.limits.iter().map(|(scope, limit)| limit.to_proto(*scope)).collect(),
            listed_peers: rules.listed_peers.iter().map(listed).collect(),
        }
    }
}
