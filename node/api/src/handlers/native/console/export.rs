//! Exports the invoices that finished in a period as CSV.
//!
//! The rows follow the events that made the invoices final. A past period therefore never changes, and its total equals
//! that of the payment series.

use super::event_search::{BATCH, BATCHES_PER_CALL, sequence_before};
use crate::handlers::native::spreadsheet::{as_text, as_time, csv_page};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{Consistency, ExportInvoicesRequest, ExportInvoicesResponse};
use mux_raft::archive::ScopedCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::model::{Event, EventKind, Invoice};
use mux_raft::types::Scope;
use muxd_common::time::format_ms;
use muxd_replica::lnurl::Addresses;

const HEADER: [&str; 12] = [
    "description",
    "finished_at_utc",
    "state",
    "received_msat",
    "amount_msat",
    "created_at_utc",
    "payment_hash",
    "lightning_address",
    "settle_index",
    "offer_id",
    "quantity",
    "payer_note",
];

const ROWS_PER_PAGE: usize = 1_000;

/// An event that made an invoice final, with the amount received. The invoice is absent if it was deleted or pruned.
struct Row {
    event: Event,
    received_msat: u64,
    invoice: Option<Invoice>,
}

pub(super) async fn export_invoices(
    context: &Context,
    request: ExportInvoicesRequest,
) -> Result<ExportInvoicesResponse, ApiError> {
    if request.to_ms != 0 && request.to_ms <= request.from_ms {
        return Err(ApiError::Invalid("the period is empty: its end must be after its start".into()));
    }
    context.barrier(Consistency::Linearizable.into()).await?;
    let (rows, mut page) = context.console_work(move |cell, _| read_page(cell, request)).await?;
    if rows.iter().any(|row| row.invoice.is_none()) {
        let warning = "some invoices were deleted or are past their retention, so their rows have only the time, state, \
                       received amount and hash";
        page.warnings.push(warning.into());
    }
    let is_first = request.after_sequence == 0;
    page.csv = write(&rows, is_first, &context.addresses.current())
        .map_err(|error| ApiError::Internal(error.to_string()))?;
    page.invoices = rows.len() as u64;
    page.received_msat = rows.iter().map(|row| row.received_msat).fold(0, u64::saturating_add);
    Ok(page)
}

/// Returns the rows of one page, and the page with its cursor and warnings.
fn read_page(
    cell: ScopedCell<'_>,
    request: ExportInvoicesRequest,
) -> Result<(Vec<Row>, ExportInvoicesResponse), ArchiveUnreadable> {
    let (mut rows, mut page) = (Vec::new(), ExportInvoicesResponse::default());
    let calendar = cell.unscoped().read(|state| state.cluster.calendar().clone());
    let period = request.from_ms..if request.to_ms == 0 { u64::MAX } else { request.to_ms };
    let span = calendar.span(&period);
    let mut after = request.after_sequence;
    if after == 0 {
        // Any application's event can prove that pruning has not reached the period.
        after = sequence_before(cell.unscoped().scoped(Scope::Cluster), span.start)?;
    }
    for _ in 0..BATCHES_PER_CALL {
        let batch = cell.event_page(after, BATCH)?;
        if batch.follows_pruning {
            let oldest = cell.unscoped().list_events(after, 1)?.pop();
            page.warnings.push(format!(
                "the export is incomplete: the retention setting has removed the records before {}",
                format_ms(oldest.map_or(0, |event| calendar.date(event.time_ms)))
            ));
        }
        if batch.events.is_empty() {
            return Ok((rows, page));
        }
        for event in batch.events {
            if event.time_ms >= span.end {
                return Ok((rows, page));
            }
            after = event.sequence;
            let event = calendar.dated_event(&event);
            let received_msat = match event.kind {
                _ if !period.contains(&event.time_ms) => continue,
                EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => {
                    received_msat.0
                }
                EventKind::Canceled | EventKind::Voided | EventKind::Expired if request.include_unpaid => 0,
                _ => continue,
            };
            let invoice = cell.find_invoice(&event.hash)?.map(|found| Invoice {
                created_at_ms: calendar.date(found.invoice.created_at_ms),
                ..found.invoice
            });
            rows.push(Row { event, received_msat, invoice });
        }
        if rows.len() >= ROWS_PER_PAGE {
            break;
        }
    }
    page.next_sequence = after;
    Ok((rows, page))
}

fn write(rows: &[Row], with_header: bool, addresses: &Addresses) -> Result<String, csv::Error> {
    let records = rows.iter().map(|Row { event, received_msat, invoice }| {
        let (address, description) =
            invoice.as_ref().map(|invoice| addresses.read(invoice)).unwrap_or_default();
        let of_invoice = |field: &dyn Fn(&Invoice) -> String| invoice.as_ref().map(field).unwrap_or_default();
        let offer = invoice.as_ref().and_then(|invoice| invoice.offer_payment.as_deref());
        [
            as_text(description),
            as_time(event.time_ms),
            format!("{:?}", event.state).to_uppercase(),
            received_msat.to_string(),
            of_invoice(&|invoice| invoice.terms.amount_msat.0.to_string()),
            of_invoice(&|invoice| as_time(invoice.created_at_ms)),
            event.hash.to_string(),
            as_text(address),
            of_invoice(&|invoice| invoice.settle_index.to_string()),
            offer.as_ref().map(|paid| paid.offer.to_string()).unwrap_or_default(),
            offer.as_ref().and_then(|paid| paid.quantity).unwrap_or(0).to_string(),
            offer.map(|paid| as_text(&paid.note)).unwrap_or_default(),
        ]
    });
    csv_page(with_header.then_some(HEADER), records)
}
