//! Lists invoices with LND's paging rules: `index_offset` is exclusive, a reversed page is still in ascending order,
//! and the response's offsets are those of its first and last invoice.

use super::error::LndError;
use super::view;
use crate::api::RpcResult;
use crate::api::context::Context;
use crate::api::error::ApiError;
use mux_proto::lndapi::lnrpc;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage};
use mux_raft::machine::model::InvoiceState;
use tonic::Response;

/// The page size if the request has none.
const COUNT_DEFAULT: u64 = 100;

/// Maximum number of invoices in one response (about 50 MB). A larger result is rejected instead of truncated, because
/// clients treat a short page as the last page.
const COUNT_MAX: usize = 50_000;

/// Number of invoices to read from storage at a time.
const BATCH: usize = 1_000;

pub(super) async fn list_invoices(
    context: &Context,
    request: lnrpc::ListInvoiceRequest,
) -> RpcResult<lnrpc::ListInvoiceResponse> {
    let (start, end) = (request.creation_date_start, request.creation_date_end);
    if start != 0 && end != 0 && start >= end {
        return Err(LndError::Refused(format!("start date({start}) must be before end date({end})")).into());
    }
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let count = if request.num_max_invoices == 0 { COUNT_DEFAULT } else { request.num_max_invoices };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let mut invoices = Vec::new();
    let mut next = first_page(&request, count);
    while let Some(page) = next {
        let found = context.look_up(move |cell| cell.list_invoices(page)).await?;
        next = found.last().and_then(|last| page_after(page, last.invoice.add_index));
        let wanted = found.iter().filter(|found| is_wanted(context, &request, found));
        invoices.extend(wanted.take(count - invoices.len()).map(|found| view::invoice(context, found)));
        if invoices.len() > COUNT_MAX {
            let why =
                format!("there are more than {COUNT_MAX} invoices: request at most {COUNT_MAX} per call");
            return Err(ApiError::TooMany(why).into());
        }
        if invoices.len() == count {
            break;
        }
    }
    if request.reversed {
        invoices.reverse();
    }
    Ok(Response::new(lnrpc::ListInvoiceResponse {
        first_index_offset: invoices.first().map_or(0, |invoice| invoice.add_index),
        last_index_offset: invoices.last().map_or(0, |invoice| invoice.add_index),
        invoices,
    }))
}

fn first_page(request: &lnrpc::ListInvoiceRequest, count: usize) -> Option<InvoicePage> {
    let (first, last) = match (request.reversed, request.index_offset) {
        (false, offset) => (offset.checked_add(1)?, u64::MAX),
        (true, 0) => (1, u64::MAX),
        (true, offset) => (1, offset - 1),
    };
    let newest_first = request.reversed;
    let takes_all =
        !request.pending_only && request.creation_date_start == 0 && request.creation_date_end == 0;
    let limit = if takes_all { count.min(BATCH) } else { BATCH };
    let page = InvoicePage { order: InvoiceOrder::Added, first, last, newest_first, limit };
    (first <= last).then_some(page)
}

/// Returns the page that follows the invoice with this `add_index`.
fn page_after(page: InvoicePage, add_index: u64) -> Option<InvoicePage> {
    let next = if page.newest_first {
        InvoicePage { last: add_index.checked_sub(1)?, ..page }
    } else {
        InvoicePage { first: add_index.checked_add(1)?, ..page }
    };
    (next.first <= next.last).then_some(next)
}

fn is_wanted(context: &Context, request: &lnrpc::ListInvoiceRequest, found: &FoundInvoice) -> bool {
    let invoice = &found.invoice;
    let is_pending = !matches!(invoice.state, InvoiceState::Canceled | InvoiceState::Expired)
        && view::settled_at_ms(context, invoice).is_none();
    let created_s = invoice.created_at_ms / 1_000;
    (is_pending || !request.pending_only)
        && created_s >= request.creation_date_start
        && (request.creation_date_end == 0 || created_s <= request.creation_date_end)
}
