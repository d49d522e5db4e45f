//! Writes entries as CSV or JSON Lines, and sums them.

use super::entry::{Entry, Page};
use crate::handlers::native::spreadsheet::{as_text, as_time, csv_page};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::view::channel_id;
use mux_proto::mux::v1::{ExportLedgerResponse, LedgerFormat, LedgerTotal};
use mux_raft::machine::books::ledger::{LedgerRow, RowKind, Sums};
use mux_raft::machine::cluster::clock::Calendar;
use mux_raft::types::{ApplicationId, NodePubkey};
use muxd_common::time::format_ms;
use serde_json::Value;
use std::collections::BTreeMap;

const COLUMNS: [&str; 24] = [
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
    "internal",
    "on_chain",
    "payee",
    "preimage",
    "lightning_address",
    "reference",
    "metadata",
];

/// The number of columns in an export of events, which the ledger has not booked.
const EVENT_COLUMNS: usize = 17;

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

/// Returns the response for a page, with the text, totals and gaps of its entries.
pub(super) fn write(
    context: &Context,
    page: Page,
    format: LedgerFormat,
    is_first: bool,
) -> Result<ExportLedgerResponse, csv::Error> {
    let (mut totals, mut gaps, calendar) = (BTreeMap::new(), Vec::new(), context.calendar());
    let pair_of = |entry: &Entry| entry.row.map_or((None, None), |row| (row.owner, row.node));
    for entry in &page.entries {
        let (owner, node) = pair_of(entry);
        let total = totals.entry((owner, node)).or_insert_with(|| named_total(context, owner, node));
        match &entry.row {
            Some(row) => count(total, row.sums()),
            None => gaps.push(entry.details.description.clone()),
        }
    }
    let rows = page.entries.iter().map(|entry| fields(entry, &totals[&pair_of(entry)], &calendar));
    let columns = &COLUMNS[..if page.is_booked { COLUMNS.len() } else { EVENT_COLUMNS }];
    let text = match format {
        LedgerFormat::JsonLines => rows.map(|row| json_line(columns, row)).collect::<String>(),
        LedgerFormat::Csv | LedgerFormat::Unspecified => {
            let cells = rows.map(|row| row.into_iter().take(columns.len()).map(Field::into_csv));
            csv_page(is_first.then(|| columns.iter().copied()), cells)?
        }
    };
    Ok(ExportLedgerResponse {
        text,
        next_cursor: page.next_cursor,
        totals: totals.into_values().filter(|total| total.rows > 0).collect(),
        gaps,
        notes: page.notes,
        closed: page.is_closed,
        reached_ms: page.reached_ms,
    })
}

/// Returns a total that has only the names of an owner and a front node.
pub(super) fn named_total(
    context: &Context,
    owner: Option<ApplicationId>,
    node: Option<NodePubkey>,
) -> LedgerTotal {
    let alias = context.read_cluster(|state| {
        state
            .cluster
            .all_front_nodes()
            .find(|front| Some(front.node) == node)
            .map(|front| front.alias.clone())
    });
    LedgerTotal {
        internal: node == Some(NodePubkey::INTERNAL),
        application: context.application_name(owner),
        front_node: alias.unwrap_or_default(),
        front_node_key: node
            .filter(|node| !node.is_internal())
            .map(|node| hex::encode(node.0))
            .unwrap_or_default(),
        ..LedgerTotal::default()
    }
}

fn count(total: &mut LedgerTotal, sums: Sums) {
    total.rows += 1;
    total.received_msat = total.received_msat.saturating_add(sums.received_msat);
    total.hint_fee_msat = total.hint_fee_msat.saturating_add(sums.hint_fee_msat);
    total.sent_msat = total.sent_msat.saturating_add(sums.sent_msat);
    total.routing_fee_msat = total.routing_fee_msat.saturating_add(sums.routing_fee_msat);
    total.lost_msat = total.lost_msat.saturating_add(sums.lost_msat);
    total.net_msat = total.net_msat.saturating_add(sums.net_msat());
}

fn fields<'a>(entry: &'a Entry, names: &'a LedgerTotal, calendar: &Calendar) -> [Field<'a>; COLUMNS.len()] {
    let (row, details) = (entry.row.as_ref(), &entry.details);
    let kind = match row.map(|row| row.kind) {
        Some(RowKind::Received) => "received",
        Some(RowKind::Sent) => "sent",
        Some(RowKind::Lost) => "lost",
        Some(RowKind::Unexpected) => "unexpected",
        Some(RowKind::MissingParts) | None => "gap",
    };
    let (sums, offer) = (row.map(LedgerRow::sums).unwrap_or_default(), row.and_then(|row| row.offer));
    let htlc = row
        .filter(|row| row.node != Some(NodePubkey::INTERNAL))
        .and_then(|row| row.htlc)
        .map(|(channel, index)| format!("{}/{index}", channel_id(channel)));
    let mark = |is_set: bool| Field::Identifier(if is_set { "yes" } else { "no" }.into());
    [
        Field::Text(&details.description),
        Field::Time(row.map(|row| calendar.date(row.time_ms))),
        Field::Identifier(kind.into()),
        Field::Text(&names.application),
        Field::Text(&names.front_node),
        Field::Amount(sums.received_msat.into()),
        Field::Amount(sums.hint_fee_msat.into()),
        Field::Amount(sums.sent_msat.into()),
        Field::Amount(sums.routing_fee_msat.into()),
        Field::Amount(sums.lost_msat.into()),
        Field::Amount(sums.net_msat().into()),
        Field::Identifier(row.map(|row| row.hash.to_string()).unwrap_or_default()),
        Field::Identifier(names.front_node_key.clone()),
        Field::Identifier(htlc.unwrap_or_default()),
        Field::Identifier(
            offer.map(|(id, _)| id).or(details.offer).map(|id| id.to_string()).unwrap_or_default(),
        ),
        Field::Amount(offer.and_then(|(_, quantity)| quantity).unwrap_or(0).into()),
        Field::Text(&details.payer_note),
        mark(row.is_some_and(|row| row.is_internal)),
        mark(row.is_some_and(|row| row.is_on_chain)),
        Field::Identifier(details.payee.clone()),
        Field::Identifier(details.preimage.clone()),
        Field::Text(&details.address),
        Field::Text(&details.reference),
        Field::Text(&details.metadata),
    ]
}

fn json_line(columns: &[&str], row: [Field<'_>; COLUMNS.len()]) -> String {
    let members = columns.iter().zip(row).map(|(name, field)| format!("\"{name}\":{}", field.into_json()));
    format!("{{{}}}\n", members.collect::<Vec<_>>().join(","))
}
