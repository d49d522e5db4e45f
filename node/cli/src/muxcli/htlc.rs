//! `muxcli htlc …`.

use super::args::{HtlcCommand, HtlcOutcome};
use super::connect::{Client, ClusterApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{json, render, short, table, yes};
use super::refusals;
use mux_proto::mux::v1::{GetStatusRequest, HtlcInfo, HtlcResolution, ListHtlcsRequest, ResolveHtlcRequest};
use mux_raft::types::NodePubkey;
use muxd_common::input::amount::format_amount;
use muxd_common::input::identifier::parse_identifier;
use serde_json::{Value, json as value};
use std::collections::BTreeSet;

pub(super) async fn run(client: &mut Client, command: HtlcCommand, as_json: bool) -> Result<String, Failure> {
    match command {
        HtlcCommand::List { hash, node, unresolved, limit } => {
            let hash = hash.map_or_else(Default::default, |hash| hash.0.to_vec().into());
            let front_node = match node {
                Some(node) => pubkey(client, &node).await?.0.to_vec().into(),
                None => Default::default(),
            };
            let wanted = ListHtlcsRequest { hash, only_unresolved: unresolved, limit, front_node };
            let answer = client.call(CallEffect::Reads, wanted, ClusterApi::list_htlcs).await?;
            let htlcs: Vec<_> = answer.htlcs.iter().map(to_json).collect();
            let refused: Vec<_> = answer.refusals.iter().map(refusals::to_json).collect();
            let is_only_refused = htlcs.is_empty() && !refused.is_empty();
            let current =
                if is_only_refused { "No current HTLCs.\n".into() } else { to_table(&answer.htlcs) };
            let text = current + &refusals::to_text(&answer.refusals);
            Ok(render(as_json, &value!({ "htlcs": htlcs, "refusals": refused }), &text))
        }
        HtlcCommand::Resolve { node, chan_id, htlc_id, outcome } => {
            let resolution = match outcome {
                HtlcOutcome::Settled => HtlcResolution::Settled,
                HtlcOutcome::Lost => HtlcResolution::Lost,
            };
            let front_node = pubkey(client, &node).await?.0.to_vec().into();
            let message = ResolveHtlcRequest { front_node, chan_id, htlc_id, resolution: resolution.into() };
            client.call(CallEffect::Once, message, ClusterApi::resolve_htlc).await?;
            Ok(if as_json { json(&value!({ "resolved": true })) } else { "resolved\n".to_owned() })
        }
    }
}

/// Resolves a front node's public key or alias to its public key.
pub(super) async fn pubkey(client: &Client, node: &str) -> Result<NodePubkey, Failure> {
    if let Ok(pubkey) = parse_identifier(node) {
        return Ok(pubkey);
    }
    let request = client.request(GetStatusRequest {});
    let status = client.cluster().get_status(request).await.map_err(Failure::of_read)?.into_inner();
    let found = status.front_nodes.iter().find(|front| front.alias == node.trim());
    found
        .and_then(|front| NodePubkey::try_from(front.pub_key.as_ref()).ok())
        .ok_or_else(|| Failure::Usage(format!("{node}: no front node has this alias or public key")))
}

pub(super) fn to_table(htlcs: &[HtlcInfo]) -> String {
    if htlcs.is_empty() {
        return "No HTLCs.\n".to_owned();
    }
    let header =
        ["FRONT NODE", "CHANNEL", "HTLC", "INVOICE", "AMOUNT", "EXPIRY", "DECISION", "OUTCOME", "ON CHAIN"];
    let notes: BTreeSet<_> = htlcs.iter().map(|htlc| &htlc.note).filter(|note| !note.is_empty()).collect();
    let notes = notes.iter().map(|note| format!("\nUnresolved on-chain HTLCs: {note}.\n"));
    table(&header, htlcs.iter().map(row)) + &notes.collect::<String>()
}

fn row(htlc: &HtlcInfo) -> Vec<String> {
    vec![
        if htlc.front_node.is_empty() { "internal".into() } else { short(&htlc.front_node) },
        htlc.chan_id.to_string(),
        htlc.htlc_id.to_string(),
        short(&htlc.hash),
        format_amount(htlc.outgoing_amount_msat),
        format!("block {}", htlc.incoming_expiry),
        htlc.verdict.clone(),
        htlc.r#final.clone(),
        yes(htlc.on_chain),
    ]
}

pub(super) fn to_json(htlc: &HtlcInfo) -> Value {
    value!({
        "front_node": hex::encode(&htlc.front_node),
        "chan_id": htlc.chan_id,
        "htlc_id": htlc.htlc_id,
        "hash": hex::encode(&htlc.hash),
        "outgoing_amount_msat": htlc.outgoing_amount_msat,
        "incoming_amount_msat": htlc.incoming_amount_msat,
        "incoming_expiry": htlc.incoming_expiry,
        "verdict": htlc.verdict,
        "final": htlc.r#final,
        "on_chain": htlc.on_chain,
        "session": htlc.session,
        "note": htlc.note,
    })
}
