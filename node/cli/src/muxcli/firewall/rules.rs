//! Formats the firewall's rules.

use crate::muxcli::output::{json, pairs, table};
use mux_proto::mux::v1::FirewallRules;
use muxd_common::input::amount::format_amount;
use muxd_firewall::rules::{Limit, Rules, Scope};
use muxd_firewall::text::{UNLIMITED, mode_name, peers_of, settings_of};
use serde_json::{Value, json as value};
use std::num::NonZeroU64;

pub(super) fn render(rules: &Rules, as_json: bool) -> String {
    if as_json {
        return json(&to_json(rules));
    }
    let mut sections = vec![pairs(settings_of(&FirewallRules::from(rules).settings.unwrap_or_default()))];
    sections.push(if rules.limits.is_empty() {
        "No limits.\n".to_owned()
    } else {
        let header = ["FROM", "TO", "MODE", "PENDING", "PER HOUR", "PENDING AMOUNT", "HTLC AMOUNT"];
        table(&header, rules.limits.iter().map(|(scope, limit)| to_row(*scope, limit)))
    });
    if !rules.listed_peers.is_empty() {
        let row = |(peer, allowed): (&_, &bool)| {
            vec![format!("{peer}"), if *allowed { "allow" } else { "deny" }.to_owned()]
        };
        sections.push(table(&["PEER", "NEW CHANNELS"], rules.listed_peers.iter().map(row)));
    }
    sections.join("\n")
}

fn to_row(scope: Scope, limit: &Limit) -> Vec<String> {
    let shown = |most: Option<NonZeroU64>, format: fn(u64) -> String| {
        most.map_or_else(|| UNLIMITED.to_owned(), |most| format(most.get()))
    };
    let counts =
        [limit.max_pending, limit.max_hourly_rate].map(|most| shown(most, |count| count.to_string()));
    let amounts = [limit.max_pending_msat, limit.max_htlc_msat].map(|most| shown(most, format_amount));
    let peers = peers_of(scope).map(|peer| peer.unwrap_or_else(|| "-".to_owned()));
    peers.into_iter().chain([mode_name(limit.mode).to_owned()]).chain(counts).chain(amounts).collect()
}

fn to_json(rules: &Rules) -> Value {
    let limit = |(scope, limit): (&Scope, &Limit)| {
        let [from, to] = peers_of(*scope);
        value!({
            "from": from,
            "to": to,
            "mode": mode_name(limit.mode),
            "max_pending": limit.max_pending,
            "max_hourly_rate": limit.max_hourly_rate,
            "max_pending_msat": limit.max_pending_msat,
            "max_htlc_msat": limit.max_htlc_msat,
        })
    };
    let listed = |wanted: bool| -> Vec<_> {
        rules
            .listed_peers
            .iter()
            .filter(|(_, allowed)| **allowed == wanted)
            .map(|(peer, _)| peer.to_string())
            .collect()
    };
    value!({
        "enforce": rules.enforce,
        "reserved_slots_percent": rules.reserved_slots_percent,
        "reserved_liquidity_percent": rules.reserved_liquidity_percent,
        "queue_max_secs": rules.queue_max_secs,
        "queue_max_htlcs": rules.queue_max_htlcs,
        "channel_policy": rules.channel_policy,
        "channel_min_size_sat": rules.channel_min_size_sat,
        "channel_min_htlc_msat": rules.channel_min_htlc_msat,
        "channel_min_score": rules.channel_min_score,
        "channel_allow_list_only": rules.channel_allow_list_only,
        "channel_allow": listed(true),
        "channel_deny": listed(false),
        "limits": rules.limits.iter().map(limit).collect::<Vec<_>>(),
    })
}
