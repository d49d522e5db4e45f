//! Formats the firewall's counts, peers and history.

use crate::muxcli::failure::Failure;
use crate::muxcli::output::{json, node_name, note, short, table};
use mux_proto::mux::v1::{FirewallPeer, FirewallStatus, Forward, HtlcCounts, HtlcTraffic, RuleCounts};
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use muxd_firewall::rules::Scope;
use muxd_firewall::text::peers_of;
use serde_json::{Value, json as value};

const LEGEND: &str = "Counts are for the last hour/the last day.\n";

pub(super) fn summary(nodes: &[FirewallStatus], as_json: bool) -> Result<String, Failure> {
    require_one(nodes)?;
    if as_json {
        return Ok(json(
            &value!({ "front_nodes": nodes.iter().map(|node| node_json(node, false)).collect::<Vec<_>>() }),
        ));
    }
    report_problems(nodes);
    let row = |node: &FirewallStatus| {
        let (forwards, receiving) = (node.forwards.unwrap_or_default(), node.receiving.unwrap_or_default());
        let mut row = vec![node_name(&node.front_node, &node.kind), mode(node).to_owned()];
        if node.error.is_empty() {
            row.extend(traffic_cells(&forwards));
            row.extend([receiving.pending.to_string(), both(&receiving, |counts| counts.settled)]);
        }
        row
    };
    let header = [
        "FRONT NODE",
        "FIREWALL",
        "PENDING",
        "QUEUED",
        "SETTLED",
        "FAILED",
        "REJECTED",
        "WOULD REJECT",
        "RECEIVING",
        "RECEIVED",
    ];
    let mut sections = vec![table(&header, nodes.iter().map(row))];
    let rules: Vec<_> =
        nodes.iter().flat_map(|node| node.rules.iter().map(|rule| rule_row(node, rule))).collect();
    if !rules.is_empty() {
        sections.push(table(&["FRONT NODE", "RULE", "FROM", "TO", "REJECTED", "WOULD REJECT"], rules));
    }
    sections.push(LEGEND.to_owned());
    Ok(sections.join("\n"))
}

/// Fails if no front node's status is available.
fn require_one(nodes: &[FirewallStatus]) -> Result<(), Failure> {
    let errors: Vec<_> = nodes.iter().map(|node| format!("{}: {}", node.front_node, node.error)).collect();
    if nodes.is_empty() || nodes.iter().any(|node| node.error.is_empty()) {
        Ok(())
    } else {
        Err(Failure::Unavailable(errors.join("; ")))
    }
}

pub(super) fn peers(nodes: &[FirewallStatus], as_json: bool) -> Result<String, Failure> {
    require_one(nodes)?;
    if as_json {
        return Ok(json(
            &value!({ "front_nodes": nodes.iter().map(|node| node_json(node, true)).collect::<Vec<_>>() }),
        ));
    }
    report_problems(nodes);
    let all = || nodes.iter().flat_map(|node| node.peers.iter().map(move |peer| (node, peer)));
    let scores = all().map(|(node, peer)| {
        let score = peer.score.unwrap_or_default();
        let values = [
            score.total,
            score.channel_age,
            score.uptime,
            score.capacity,
            score.forward_success,
            score.hold_time,
        ];
        let names = [node.front_node.clone(), hex::encode(&peer.peer)];
        names.into_iter().chain(values.map(|value| value.to_string())).chain([peer.alias.clone()]).collect()
    });
    let traffic = all().flat_map(|(node, peer)| {
        [("from", peer.incoming), ("to", peer.outgoing)].map(|(direction, traffic)| {
            let traffic = traffic.unwrap_or_default();
            let held = if direction == "to" {
                format!("{} s", both(&traffic, |counts| counts.hold_ms / 1_000))
            } else {
                "-".into()
            };
            let names = [node.front_node.clone(), direction.to_owned(), short(&peer.peer)];
            names.into_iter().chain(traffic_cells(&traffic)).chain([held]).collect()
        })
    });
    let scores = table(
        &["FRONT NODE", "PEER", "SCORE", "AGE", "UPTIME", "CAPACITY", "SUCCESS", "HOLD TIME", "ALIAS"],
        scores,
    );
    let header = [
        "FRONT NODE",
        "FORWARDS",
        "PEER",
        "PENDING",
        "QUEUED",
        "SETTLED",
        "FAILED",
        "REJECTED",
        "WOULD REJECT",
        "HELD",
    ];
    Ok(format!("{scores}\n{}\n{LEGEND}", table(&header, traffic)))
}

pub(super) fn history(forwards: &[Forward], as_json: bool) -> String {
    if as_json {
        return json(&value!({ "forwards": forwards.iter().map(forward_json).collect::<Vec<_>>() }));
    }
    if forwards.is_empty() {
        return "No forwards.\n".to_owned();
    }
    let row = |forward: &Forward| {
        vec![
            format_ms(forward.resolved_at_ns / 1_000_000),
            result(forward).to_owned(),
            short(&forward.incoming_peer),
            short(&forward.outgoing_peer),
            format_amount(forward.outgoing_amount_msat),
            format_amount(forward.incoming_amount_msat.saturating_sub(forward.outgoing_amount_msat)),
            format!("{} ms", forward.hold_ns / 1_000_000),
        ]
    };
    table(&["RESOLVED", "RESULT", "FROM", "TO", "AMOUNT", "FEE", "HELD"], forwards.iter().map(row))
}

fn report_problems(nodes: &[FirewallStatus]) {
    for node in nodes {
        for problem in node.warnings.iter().chain([&node.error]).filter(|problem| !problem.is_empty()) {
            note(&format!("warning: {}: {problem}", node.front_node));
        }
    }
}

fn mode(node: &FirewallStatus) -> &'static str {
    match (node.error.is_empty(), node.enforcing) {
        (false, _) => "unavailable",
        (true, true) => "enforcing",
        (true, false) => "observing",
    }
}

fn result(forward: &Forward) -> &'static str {
    match (forward.settled, forward.failed_locally) {
        (true, _) => "settled",
        (false, true) => "failed-locally",
        (false, false) => "failed",
    }
}

fn both(traffic: &HtlcTraffic, count: fn(HtlcCounts) -> u64) -> String {
    format!(
        "{}/{}",
        count(traffic.last_hour.unwrap_or_default()),
        count(traffic.last_day.unwrap_or_default())
    )
}

fn traffic_cells(traffic: &HtlcTraffic) -> [String; 6] {
    [
        traffic.pending.to_string(),
        traffic.queued.to_string(),
        both(traffic, |counts| counts.settled),
        both(traffic, |counts| counts.failed),
        both(traffic, |counts| counts.rejected),
        both(traffic, |counts| counts.would_reject),
    ]
}

fn scope_of(rule: &RuleCounts) -> [Option<String>; 2] {
    rule.scope.as_ref().and_then(|scope| Scope::try_from(scope).ok()).map(peers_of).unwrap_or_default()
}

fn rule_row(node: &FirewallStatus, rule: &RuleCounts) -> Vec<String> {
    let counts = HtlcTraffic { last_hour: rule.last_hour, last_day: rule.last_day, ..Default::default() };
    let [from, to] = scope_of(rule)
        .map(|peer| peer.map_or_else(|| "-".to_owned(), |peer| peer.chars().take(16).collect()));
    let (rejected, would_reject) =
        (both(&counts, |counts| counts.rejected), both(&counts, |counts| counts.would_reject));
    vec![node.front_node.clone(), rule.rule.clone(), from, to, rejected, would_reject]
}

fn counts_json(counts: Option<HtlcCounts>) -> Value {
    let HtlcCounts { settled, failed, rejected, would_reject, hold_ms } = counts.unwrap_or_default();
    value!({ "settled": settled, "failed": failed, "rejected": rejected, "would_reject": would_reject, "hold_ms": hold_ms })
}

fn traffic_json(traffic: HtlcTraffic) -> Value {
    value!({
        "pending": traffic.pending,
        "pending_msat": traffic.pending_msat,
        "queued": traffic.queued,
        "last_hour": counts_json(traffic.last_hour),
        "last_day": counts_json(traffic.last_day),
    })
}

fn node_json(node: &FirewallStatus, with_peers: bool) -> Value {
    let rule = |rule: &RuleCounts| {
        let [from, to] = scope_of(rule);
        let (last_hour, last_day) = (counts_json(rule.last_hour), counts_json(rule.last_day));
        value!({ "rule": rule.rule, "from": from, "to": to, "last_hour": last_hour, "last_day": last_day })
    };
    let mut all = value!({
        "front_node": node.front_node,
        "kind": node.kind,
        "error": (!node.error.is_empty()).then_some(&node.error),
        "enforcing": node.enforcing,
        "warnings": node.warnings,
        "revision": node.revision,
        "forwards": node.forwards.map(traffic_json),
        "receiving": node.receiving.map(traffic_json),
        "rules": node.rules.iter().map(rule).collect::<Vec<_>>(),
    });
    if with_peers {
        all["peers"] = node.peers.iter().map(peer_json).collect();
    }
    all
}

fn peer_json(peer: &FirewallPeer) -> Value {
    let score = peer.score.unwrap_or_default();
    value!({
        "pubkey": hex::encode(&peer.peer),
        "alias": peer.alias,
        "channels": peer.channels,
        "incoming": peer.incoming.map(traffic_json),
        "outgoing": peer.outgoing.map(traffic_json),
        "receiving": peer.receiving.map(traffic_json),
        "score": {
            "total": score.total,
            "channel_age": score.channel_age,
            "uptime": score.uptime,
            "capacity": score.capacity,
            "forward_success": score.forward_success,
            "hold_time": score.hold_time,
        },
    })
}

/// Channel ids are strings, because they exceed the integers that JavaScript and `jq` represent exactly.
fn forward_json(forward: &Forward) -> Value {
    value!({
        "result": result(forward),
        "added_at_ms": forward.added_at_ns / 1_000_000,
        "resolved_at_ms": forward.resolved_at_ns / 1_000_000,
        "hold_ms": forward.hold_ns / 1_000_000,
        "incoming_peer": hex::encode(&forward.incoming_peer),
        "incoming_chan_id": forward.incoming_chan_id.to_string(),
        "incoming_htlc_id": forward.incoming_htlc_id,
        "incoming_amount_msat": forward.incoming_amount_msat,
        "outgoing_peer": hex::encode(&forward.outgoing_peer),
        "outgoing_chan_id": forward.outgoing_chan_id.to_string(),
        "outgoing_htlc_id": forward.outgoing_htlc_id,
        "outgoing_amount_msat": forward.outgoing_amount_msat,
    })
}
