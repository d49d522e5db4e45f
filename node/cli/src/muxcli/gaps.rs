//! Formats the periods for which a restore or a check of the books lacks receipts.

use mux_proto::mux::v1::ReceiptGap;
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};

/// Names a front node. One that was removed has no alias.
pub(super) fn node_text(alias: &str, pub_key: &[u8]) -> String {
    match (alias, pub_key) {
        (_, []) => "any front node".into(),
        ("", _) => hex::encode(pub_key),
        _ => alias.into(),
    }
}

/// Formats one indented line per gap.
pub(super) fn to_text(gaps: &[ReceiptGap]) -> String {
    let line = |gap: &ReceiptGap| {
        let (node, cause) = (node_text(&gap.alias, &gap.front_node), shown::line(&gap.cause));
        format!("  {node}, {} to {}: {cause}\n", format_ms(gap.from_ms), format_ms(gap.to_ms))
    };
    gaps.iter().map(line).collect()
}

pub(super) fn to_json(gaps: &[ReceiptGap]) -> Value {
    let entry = |gap: &ReceiptGap| {
        value!({
            "front_node": hex::encode(&gap.front_node),
            "alias": gap.alias,
            "from_ms": gap.from_ms,
            "to_ms": gap.to_ms,
            "cause": gap.cause,
        })
    };
    gaps.iter().map(entry).collect()
}
