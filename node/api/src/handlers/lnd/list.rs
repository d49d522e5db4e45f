//! Lists invoices with LND's paging rules: `index_offset` is exclusive, a reversed page is still in ascending order,
//! and the response's offsets are those of its first and last invoice.

use super::error::LndError;
use super::view;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::pages::{ListLimits, PageWriter, indexes_in};
use mux_proto::lnrpc;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage, Selection};
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::LogTimeMs;
use std::ops::Range;

/// The maximum is Aperture's page size.
const LIMITS: ListLimits = ListLimits { name: "invoices", default: 100, most: 100_000 };

/// The fewest records in one read of a filtered list, because some do not match.
pub(super) const FILTERED_READ_MIN: usize = 64;

/// The states that LND's API can show as neither SETTLED nor CANCELED.
const PENDING: [InvoiceState; 4] =
    [InvoiceState::Open, InvoiceState::Accepted, InvoiceState::Settling, InvoiceState::Partial];

/// Returns the log time that holds all records between two of LND's dates, which are inclusive, in seconds, or 0 for none.
pub(super) fn created_between(context: &Context, start: u64, end: u64) -> Result<Range<LogTimeMs>, LndError> {
    if start != 0 && end != 0 && start >= end {
        return Err(LndError::Refused(format!("start date({start}) must be before end date({end})")));
    }
    let end_ms = if end == 0 { u64::MAX } else { end.saturating_add(1).saturating_mul(1_000) };
    Ok(context.calendar().span(&(start.saturating_mul(1_000)..end_ms)))
}

pub(super) async fn list_invoices(
    context: &Context,
    request: &lnrpc::ListInvoiceRequest,
) -> RpcResult<lnrpc::ListInvoiceResponse> {
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let created = created_between(context, request.creation_date_start, request.creation_date_end)?;
    let selection = Selection::invoices(if request.pending_only { &PENDING } else { &[] }, created);
    let counts = context.read(|state| state.invoice_counts());
    let listed = counts.iter().filter(|(state, _)| !request.pending_only || PENDING.contains(state));
    let mut page = InvoicePage::following(InvoiceOrder::Added, request.index_offset, request.reversed, 0);
    let [newest, ..] = context.read_cluster(|state| state.receiving.last_numbers());
    let is_dated = request.creation_date_start != 0 || request.creation_date_end != 0;
    let existing =
        if is_dated { 0 } else { indexes_in(page, newest).min(listed.map(|(_, count)| count).sum()) };
    let mut writer = PageWriter::new(context, LIMITS, request.num_max_invoices, existing);
    while let Some(room) = writer.room() {
        page.limit = if selection.is_some() { room.max(FILTERED_READ_MIN) } else { room };
        let selection = selection.clone();
        let mut found = context.look_up(move |cell| cell.select_invoices(page, selection.as_ref())).await?;
        let Some(last) = found.last() else { break };
        page = page.after(last.invoice.add_index);
        found.retain(|found| is_wanted(context, request, found));
        found.truncate(room);
        found.sort_by_key(|found| found.invoice.add_index);
        let indexes = Vec::from_iter(found.iter().map(|found| found.invoice.add_index));
        let (all, mut invoices) = (view::with_parts(context, found).await?, Vec::new());
        let turn = context.page_turn.lock().await;
        for one in all {
            view::yield_if_signed(&one).await;
            invoices.push(view::invoice(context, &one));
        }
        tokio::task::yield_now().await;
        drop(turn);
        writer.push(&lnrpc::ListInvoiceResponse { invoices, ..Default::default() }, &indexes).await?;
    }
    Ok(writer.finish(request.reversed, |first_index_offset, last_index_offset| lnrpc::ListInvoiceResponse {
        first_index_offset,
        last_index_offset,
        invoices: Vec::new(),
    }))
}

fn is_wanted(context: &Context, request: &lnrpc::ListInvoiceRequest, found: &FoundInvoice) -> bool {
    let invoice = &found.invoice;
    let is_pending = !matches!(invoice.state, InvoiceState::Canceled | InvoiceState::Expired)
        && view::settled_at_ms(context, invoice).is_none()
        && !view::is_lost(context, found);
    let created_s = context.calendar().date(invoice.created_at_ms) / 1_000;
    (is_pending || !request.pending_only)
        && created_s >= request.creation_date_start
        && (request.creation_date_end == 0 || created_s <= request.creation_date_end)
}
