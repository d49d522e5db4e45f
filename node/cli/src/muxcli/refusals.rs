//! The refused HTLCs in `muxcli invoice show` and `muxcli htlc list`.

use super::connect::{Client, ConsoleApi};
use super::failover::CallEffect;
use super::output::{short, table, warn};
use mux_proto::mux::v1::{GetInvoiceTimelineRequest, HtlcRefusal, TimelineEntry};
use mux_raft::types::PaymentHash;
use muxd_common::input::amount::format_amount;
use muxd_common::time::format_ms;
use serde_json::{Value, json};

/// Returns an invoice's refusals. A failure is only a warning, because a macaroon may permit `GetInvoice` alone.
pub(super) async fn of_invoice(client: &mut Client, hash: &PaymentHash) -> Option<Vec<HtlcRefusal>> {
    let hash = bytes::Bytes::copy_from_slice(&hash.0);
    // No event has a later sequence number, so the replica searches none.
    let request = GetInvoiceTimelineRequest { hash: hash.clone(), after_sequence: i64::MAX.unsigned_abs() };
    let timeline = client.call(CallEffect::Reads, request, ConsoleApi::get_invoice_timeline).await;
    let timeline = timeline.map_err(|why| warn(&[format!("cannot show the refused HTLCs: {why}")])).ok()?;
    let refusal = |entry: TimelineEntry| HtlcRefusal {
        time_ms: entry.time_ms,
        hash: hash.clone(),
        front_node_alias: entry.front_node,
        amount_msat: entry.amount_msat,
        reason: entry.detail,
        ..Default::default()
    };
    Some(timeline.refusals.into_iter().map(refusal).collect())
}

/// Formats a section that follows other output, or nothing if there are no refusals.
pub(super) fn to_text(refusals: &[HtlcRefusal]) -> String {
    if refusals.is_empty() {
        return String::new();
    }
    let rows = refusals.iter().map(|refusal| {
        vec![
            format_ms(refusal.time_ms),
            refusal.front_node_alias.clone(),
            short(&refusal.hash),
            format_amount(refusal.amount_msat),
            refusal.reason.clone(),
        ]
    });
    format!("\n{}", table(&["REFUSED", "FRONT NODE", "INVOICE", "AMOUNT", "REASON"], rows))
}

pub(super) fn to_json(refusal: &HtlcRefusal) -> Value {
    json!({
        "time_ms": refusal.time_ms,
        "hash": hex::encode(&refusal.hash),
        "front_node_alias": refusal.front_node_alias,
        "amount_msat": refusal.amount_msat,
        "reason": refusal.reason,
    })
}
