//! Limits as operators write them, on the command line and in `proxy.toml`.

use crate::rules::{Mode, Scope};
use anyhow::{Context as _, anyhow};
use mux_machine::types::NodePubkey;
use mux_proto::mux::v1::FirewallSettings;
use muxd_common::input::amount::{format_amount, parse_amount};
use muxd_common::input::count::count;
use muxd_common::input::identifier::parse_identifier;
use std::num::NonZeroU64;

/// The word for no limit.
pub const UNLIMITED: &str = "unlimited";

/// The word for each peer that has no limit of its own.
pub(crate) const DEFAULT: &str = "default";

const MODES: [(Mode, &str); 4] = [
    (Mode::Fail, "fail"),
    (Mode::Queue, "queue"),
    (Mode::QueuePeerInitiated, "queue_peer_initiated"),
    (Mode::Block, "block"),
];

/// A peer, or `None` for [`DEFAULT`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerChoice(pub Option<NodePubkey>);

/// A limit's value, or `None` for [`UNLIMITED`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Maximum(pub Option<NonZeroU64>);

/// Parses a public key or node URI.
pub fn parse_peer(text: &str) -> anyhow::Result<NodePubkey> {
    parse_identifier(text)
        .map_err(|error| anyhow!("{error}: write the peer's public key from `lncli listchannels`"))
}

/// Parses a peer or [`DEFAULT`].
pub fn parse_peer_choice(text: &str) -> anyhow::Result<PeerChoice> {
    if text.trim().eq_ignore_ascii_case(DEFAULT) {
        return Ok(PeerChoice(None));
    }
    parse_peer(text)
        .map(|peer| PeerChoice(Some(peer)))
        .map_err(|error| anyhow!("{error:#}, or \"{DEFAULT}\""))
}

/// Parses a number of HTLCs or [`UNLIMITED`].
pub fn parse_max_count(text: &str) -> anyhow::Result<Maximum> {
    parse_maximum(text, |text| count(text).map_err(anyhow::Error::msg))
}

/// Parses an amount with a unit, or [`UNLIMITED`], into millisatoshis.
pub fn parse_max_amount(text: &str) -> anyhow::Result<Maximum> {
    parse_maximum(text, |text| Ok(parse_amount(text).map_err(anyhow::Error::msg)?.0))
}

fn parse_maximum(text: &str, parse: fn(&str) -> anyhow::Result<u64>) -> anyhow::Result<Maximum> {
    if text.trim().eq_ignore_ascii_case(UNLIMITED) {
        return Ok(Maximum(None));
    }
    let value = if text.trim() == "0" { 0 } else { parse(text)? };
    // In circuitbreaker, 0 means unlimited, and many users expect it to mean none.
    let zero = || format!("0 is ambiguous: write \"{UNLIMITED}\" for no limit, or use the mode block");
    NonZeroU64::new(value).map(|value| Maximum(Some(value))).with_context(zero)
}

/// Parses a mode, also in circuitbreaker's spelling.
pub fn parse_mode(text: &str) -> anyhow::Result<Mode> {
    let plain = text.trim().to_lowercase().replace(['-', ' '], "_");
    let found = MODES.iter().find(|(_, name)| *name == plain.trim_start_matches("mode_"));
    found
        .map(|(mode, _)| *mode)
        .with_context(|| format!("{text:?} is not a mode: write fail, queue, queue_peer_initiated or block"))
}

/// Returns the `state` in the status of a running firewall.
#[must_use]
pub const fn state_name(is_enforcing: bool) -> &'static str {
    if is_enforcing { "enforces" } else { "observes" }
}

/// Returns the name of a mode.
#[must_use]
pub fn mode_name(mode: Mode) -> &'static str {
    MODES.iter().find(|(known, _)| *known == mode).map_or("", |(_, name)| name)
}

/// Returns the scope for the given `from` and `to`.
pub fn scope_of(from: Option<PeerChoice>, to: Option<PeerChoice>) -> anyhow::Result<Scope> {
    match (from, to) {
        (Some(from), None) => Ok(Scope::Incoming(from.0)),
        (None, Some(to)) => Ok(Scope::Outgoing(to.0)),
        (Some(PeerChoice(Some(from))), Some(PeerChoice(Some(to)))) => Ok(Scope::Pair(from, to)),
        (Some(_), Some(_)) => {
            Err(anyhow!("a pair has no default: give two public keys, or only one of from and to"))
        }
        (None, None) => Err(anyhow!("a limit needs from, to or both: give a public key or \"{DEFAULT}\"")),
    }
}

/// Returns the `from` and `to` of a scope, as [`parse_peer_choice`] accepts them.
#[must_use]
pub fn peers_of(scope: Scope) -> [Option<String>; 2] {
    let name =
        |peer: Option<NodePubkey>| Some(peer.map_or_else(|| DEFAULT.to_owned(), |peer| peer.to_string()));
    match scope {
        Scope::Incoming(from) => [name(from), None],
        Scope::Outgoing(to) => [None, name(to)],
        Scope::Pair(from, to) => [name(Some(from)), name(Some(to))],
    }
}

/// Returns the name and value of each setting that is present, as `proxy.toml` has them.
#[must_use]
pub fn settings_of(settings: &FirewallSettings) -> Vec<(&'static str, String)> {
    let flag = |value: Option<bool>| value.map(|value| value.to_string());
    let number = |value: Option<u32>| value.map(|value| value.to_string());
    let all = [
        ("enforce", flag(settings.enforce)),
        ("reserved_slots_percent", number(settings.reserved_slots_percent)),
        ("reserved_liquidity_percent", number(settings.reserved_liquidity_percent)),
        ("queue_max_secs", number(settings.queue_max_secs)),
        ("queue_max_htlcs", number(settings.queue_max_htlcs)),
        ("channel_policy", flag(settings.channel_policy)),
        (
            "channel_min_size",
            settings.channel_min_size_sat.map(|sat| format_amount(sat.saturating_mul(1_000))),
        ),
        ("channel_min_htlc", settings.channel_min_htlc_msat.map(format_amount)),
        ("channel_min_score", number(settings.channel_min_score)),
        ("channel_allow_list_only", flag(settings.channel_allow_list_only)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_modes_are_parsed_from_common_spellings_and_zero_is_refused() {
        assert_eq!(parse_max_count(" Unlimited").unwrap(), Maximum(None));
        assert_eq!(parse_max_count("3600").unwrap(), Maximum(NonZeroU64::new(3_600)));
        assert_eq!(parse_max_amount("5 sat").unwrap(), Maximum(NonZeroU64::new(5_000)));
        for zero in [parse_max_count("0"), parse_max_amount("0"), parse_max_amount("0sat")] {
            assert!(zero.unwrap_err().to_string().contains("\"unlimited\""));
        }
        for text in ["queue-peer-initiated", "MODE_QUEUE_PEER_INITIATED", "Queue peer initiated"] {
            assert_eq!(parse_mode(text).unwrap(), Mode::QueuePeerInitiated);
        }
    }

    #[test]
    fn a_scope_round_trips_through_its_text() {
        let peer = NodePubkey([2; 33]);
        for scope in [Scope::Incoming(None), Scope::Outgoing(Some(peer)), Scope::Pair(peer, peer)] {
            let [from, to] = peers_of(scope).map(|text| text.map(|text| parse_peer_choice(&text).unwrap()));
            assert_eq!(scope_of(from, to).unwrap(), scope);
        }
        assert!(scope_of(Some(PeerChoice(None)), Some(PeerChoice(Some(peer)))).is_err());
    }
}
