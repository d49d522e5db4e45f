//! Writes entries as CSV or JSON Lines, and sums them.

use super::entry::{Entry, EntryKind};
use crate::handlers::context::Context;
use crate::handlers::spreadsheet::{as_text, as_time, csv_page};
use crate::handlers::view::channel_id;
use mux_proto::mux::v1::{ExportLedgerResponse, LedgerFormat, LedgerTotal};
use muxd_common::time::format_ms;
use serde_json::Value;
use std::collections::BTreeMap;

const COLUMNS: [&str; 17] = [
    "description",
    "time_utc",
    "kind",
    "application",
    "front_node",
    "received_msat",
    "hint_fee_msat",
    "sent_msat",
    "routing_fee_msat",
    "lost_msat",
    "net_msat",
    "payment_hash",
    "front_node_key",
    "htlc",
    "offer_id",
    "quantity",
    "payer_note",
];

enum Field<'a> {
    /// Text that a payer, payee or operator chose.
    Text(&'a str),
    Identifier(String),
    Time(Option<u64>),
    Amount(i128),
}

impl Field<'_> {
    fn into_csv(self) -> String {
        match self {
            Self::Text(text) => as_text(text),
            Self::Identifier(text) => text,
            Self::Time(ms) => ms.map(as_time).unwrap_or_default(),
            Self::Amount(msat) => msat.to_string(),
        }
    }

    fn into_json(self) -> String {
        match self {
            Self::Text(text) => Value::from(text).to_string(),
            Self::Identifier(text) => format!("\"{text}\""),
            Self::Time(ms) => format!("\"{}\"", ms.map(format_ms).unwrap_or_default().replace(' ', "T")),
            Self::Amount(msat) => msat.to_string(),
        }
    }
}

/// Returns a response with the text, totals and gaps of the entries.
pub(super) fn write(
    context: &Context,
    entries: &[Entry],
    format: LedgerFormat,
    is_first: bool,
) -> Result<ExportLedgerResponse, csv::Error> {
    let (mut totals, mut gaps) = (BTreeMap::new(), Vec::new());
    for entry in entries {
        let total = totals.entry((entry.owner, entry.node)).or_insert_with(|| named_total(context, entry));
        match entry.kind {
            EntryKind::Gap => gaps.push(entry.description.clone()),
            _ => count(total, entry),
        }
    }
    let rows = entries.iter().map(|entry| fields(entry, &totals[&(entry.owner, entry.node)]));
    let text = match format {
        LedgerFormat::JsonLines => rows.map(json_line).collect::<String>(),
        LedgerFormat::Csv | LedgerFormat::Unspecified => {
            csv_page(is_first.then_some(COLUMNS), rows.map(|row| row.map(Field::into_csv)))?
        }
    };
    let totals = totals.into_values().filter(|total| total.rows > 0).collect();
    Ok(ExportLedgerResponse { text, totals, gaps, ..ExportLedgerResponse::default() })
}

fn named_total(context: &Context, entry: &Entry) -> LedgerTotal {
    let alias = context.read_cluster(|state| {
        state.all_front_nodes().find(|front| Some(front.node) == entry.node).map(|front| front.alias.clone())
    });
    LedgerTotal {
        application: context.application_name(entry.owner),
        front_node: alias.unwrap_or_default(),
        front_node_key: entry.node.map(|node| hex::encode(node.0)).unwrap_or_default(),
        ..LedgerTotal::default()
    }
}

fn count(total: &mut LedgerTotal, entry: &Entry) {
    total.rows += 1;
    total.received_msat = total.received_msat.saturating_add(entry.received_msat);
    total.hint_fee_msat = total.hint_fee_msat.saturating_add(entry.hint_fee_msat);
    total.sent_msat = total.sent_msat.saturating_add(entry.sent_msat);
    total.routing_fee_msat = total.routing_fee_msat.saturating_add(entry.routing_fee_msat);
    total.lost_msat = total.lost_msat.saturating_add(entry.lost_msat);
    total.net_msat = total.net_msat.saturating_add(entry.net_msat());
}

fn fields<'a>(entry: &'a Entry, names: &'a LedgerTotal) -> [Field<'a>; COLUMNS.len()] {
    let htlc = entry.htlc.map(|(channel, index)| format!("{}/{index}", channel_id(channel)));
    let offer = entry.offer.as_ref();
    [
        Field::Text(&entry.description),
        Field::Time(entry.time_ms),
        Field::Identifier(entry.kind.name().into()),
        Field::Text(&names.application),
        Field::Text(&names.front_node),
        Field::Amount(entry.received_msat.into()),
        Field::Amount(entry.hint_fee_msat.into()),
        Field::Amount(entry.sent_msat.into()),
        Field::Amount(entry.routing_fee_msat.into()),
        Field::Amount(entry.lost_msat.into()),
        Field::Amount(entry.net_msat().into()),
        Field::Identifier(entry.hash.map(|hash| hash.to_string()).unwrap_or_default()),
        Field::Identifier(names.front_node_key.clone()),
        Field::Identifier(htlc.unwrap_or_default()),
        Field::Identifier(offer.map(|paid| paid.offer.to_string()).unwrap_or_default()),
        Field::Amount(offer.and_then(|paid| paid.quantity).unwrap_or(0).into()),
        Field::Text(offer.map_or("", |paid| paid.note.as_str())),
    ]
}

fn json_line(row: [Field<'_>; COLUMNS.len()]) -> String {
    let members = COLUMNS.iter().zip(row).map(|(name, field)| format!("\"{name}\":{}", field.into_json()));
    format!("{{{}}}\n", members.collect::<Vec<_>>().join(","))
}
