//! Exports the invoices that finished in a period as CSV.
//!
//! The rows follow the events that made the invoices final. A past period therefore never changes, and its total equals
//! that of the payment series.

use super::event_search::{BATCH, BATCHES_PER_CALL, sequence_before};
use crate::handlers::context::Context;
use crate::handlers::error::ApiError;
use mux_proto::mux::v1::{Consistency, ExportInvoicesRequest, ExportInvoicesResponse};
use mux_raft::consensus::StateCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::model::{Event, EventKind, Invoice};
use muxd_common::time::format_ms;
use muxd_replica::lnurl::Addresses;

/// The byte order mark makes Excel read the file as UTF-8.
const BYTE_ORDER_MARK: &str = "\u{feff}";

/// The description comes first, because only there do its quotes also hold in a spreadsheet that splits at semicolons.
const HEADER: [&str; 9] = [
    "description",
    "finished_at_utc",
    "state",
    "received_msat",
    "amount_msat",
    "created_at_utc",
    "payment_hash",
    "lightning_address",
    "settle_index",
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
    page.csv =
        write(&rows, is_first, &context.addresses).map_err(|error| ApiError::Internal(error.to_string()))?;
    page.invoices = rows.len() as u64;
    page.received_msat = rows.iter().map(|row| row.received_msat).fold(0, u64::saturating_add);
    Ok(page)
}

/// Returns the rows of one page, and the page with its cursor and warnings.
fn read_page(
    cell: &StateCell,
    request: ExportInvoicesRequest,
) -> Result<(Vec<Row>, ExportInvoicesResponse), ArchiveUnreadable> {
    let (mut rows, mut page) = (Vec::new(), ExportInvoicesResponse::default());
    let mut after = request.after_sequence;
    if after == 0 {
        after = sequence_before(cell, request.from_ms)?;
    }
    for _ in 0..BATCHES_PER_CALL {
        let batch = cell.list_events(after, BATCH)?;
        if let Some(first) =
            batch.first().filter(|first| cell.read(|state| state.are_events_pruned(after, first.sequence)))
        {
            page.warnings.push(format!(
                "the export is incomplete: the retention setting has removed the records before {}",
                format_ms(first.time_ms)
            ));
        }
        if batch.is_empty() {
            return Ok((rows, page));
        }
        for event in batch {
            if request.to_ms != 0 && event.time_ms >= request.to_ms {
                return Ok((rows, page));
            }
            after = event.sequence;
            let received_msat = match event.kind {
                _ if event.time_ms < request.from_ms => continue,
                EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => {
                    received_msat.0
                }
                EventKind::Canceled | EventKind::Voided | EventKind::Expired if request.include_unpaid => 0,
                _ => continue,
            };
            let invoice = cell.find_invoice(&event.hash)?.map(|found| found.invoice);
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
    let start = if with_header { BYTE_ORDER_MARK } else { "" };
    let mut builder = csv::WriterBuilder::new();
    builder.quote_style(csv::QuoteStyle::NonNumeric).terminator(csv::Terminator::CRLF);
    let mut out = builder.from_writer(Vec::from(start));
    if with_header {
        out.write_record(HEADER)?;
    }
    let time = |ms| format_ms(ms).trim_end_matches('Z').to_owned();
    for Row { event, received_msat, invoice } in rows {
        let (address, description) =
            invoice.as_ref().map(|invoice| addresses.read(invoice)).unwrap_or_default();
        let of_invoice = |field: &dyn Fn(&Invoice) -> String| invoice.as_ref().map(field).unwrap_or_default();
        out.write_record([
            as_text(description),
            time(event.time_ms),
            format!("{:?}", event.state).to_uppercase(),
            received_msat.to_string(),
            of_invoice(&|invoice| invoice.terms.amount_msat.0.to_string()),
            of_invoice(&|invoice| time(invoice.created_at_ms)),
            event.hash.to_string(),
            as_text(address),
            of_invoice(&|invoice| invoice.settle_index.to_string()),
        ])?;
    }
    out.flush()?;
    Ok(String::from_utf8_lossy(out.get_ref()).into_owned())
}

/// Puts an apostrophe before a text that a spreadsheet could take for a formula, number, date or truth value. Removing
/// one leading apostrophe restores any text.
fn as_text(text: &str) -> String {
    const MONTHS: [&str; 12] =
        ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
    let lower = text.to_lowercase();
    let first_word = lower.split(|sign: char| !sign.is_alphabetic()).next().unwrap_or_default();
    let is_date = MONTHS.iter().any(|month| first_word.starts_with(month)) && text.contains(char::is_numeric);
    let is_safe = !first_word.is_empty() && !is_date && !matches!(lower.trim(), "true" | "false");
    if is_safe || text.is_empty() { text.to_owned() } else { format!("'{text}") }
}

#[cfg(test)]
mod tests {
    use super::as_text;

    #[test]
    fn only_text_that_a_spreadsheet_would_interpret_gets_an_apostrophe() {
        for text in ["", "Tea", "Order 17", "茶", "a=1", "Market"] {
            assert_eq!(as_text(text), text);
        }
        for text in [
            "=1+1", "+1", "-1", "@SUM(A1)", "\t=1", " =1", "\r=1", "＝1", "007", "1/2", "SEPT2", "True", "'a",
        ] {
            assert_eq!(as_text(text), format!("'{text}"));
        }
    }
}
