//! `muxcli hints`.

use super::connect::{Client, RouteHintApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{json, node_name, pairs, short, table, warn};
use mux_proto::mux::v1::{ExplainRouteHintsRequest, HintCandidate};
use mux_raft::types::Msat;
use muxd_common::input::amount::format_amount;
use serde_json::{Value, json as value};

pub(super) async fn run(client: &mut Client, amount: Option<Msat>, as_json: bool) -> Result<String, Failure> {
    let request = ExplainRouteHintsRequest { amount_msat: amount.map_or(0, |amount| amount.0) };
    let answer = client.call(CallEffect::Reads, request, RouteHintApi::explain_route_hints).await?;
    if as_json {
        return Ok(json(&value!({
            "receivable_msat": answer.receivable_msat,
            "receivable_after_loss_msat": answer.receivable_after_loss_msat,
            "front_nodes": answer.front_nodes.iter().map(to_json).collect::<Vec<_>>(),
            "warnings": answer.warnings,
        })));
    }
    warn(&answer.warnings);
    let totals = pairs([
        ("Largest receivable payment", format_amount(answer.receivable_msat)),
        ("After losing any one node", format_amount(answer.receivable_after_loss_msat)),
    ]);
    let header = ["FRONT NODE", "HINT", "REACHABLE", "OUTBOUND", "ZONE", "MAIN PEER", "SCORE", "NOTE"];
    Ok(format!("{totals}\n{}", table(&header, answer.front_nodes.iter().map(to_row))))
}

fn to_row(node: &HintCandidate) -> Vec<String> {
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    vec![
        node_name(&node.alias, &node.kind),
        match node.hops {
            0 => "left out".to_owned(),
            1 => "1 hop".to_owned(),
            hops => format!("{hops} hops"),
        },
        node.reachable_msat.map_or_else(|| "unknown".to_owned(), format_amount),
        node.outbound_msat.map_or_else(|| "unknown".to_owned(), format_amount),
        or_dash(node.zone.clone()),
        or_dash(short(&node.main_peer)),
        or_dash(if node.main_peer.is_empty() { String::new() } else { node.main_peer_score.to_string() }),
        node.note.clone(),
    ]
}

fn to_json(node: &HintCandidate) -> Value {
    let has_peer = !node.main_peer.is_empty();
    value!({
        "alias": node.alias,
        "pubkey": hex::encode(&node.pub_key),
        "kind": node.kind,
        "zone": node.zone,
        "hops": node.hops,
        "reachable_msat": node.reachable_msat,
        "outbound_msat": node.outbound_msat,
        "main_peer": has_peer.then(|| hex::encode(&node.main_peer)),
        "main_peer_score": has_peer.then_some(node.main_peer_score),
        "note": node.note,
    })
}
