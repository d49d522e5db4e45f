//! `mux.v1.SearchService`: finds invoices and outgoing payments from what a customer can show.
//!
//! A hash, a preimage or a payment request is looked up in the archive's index. Any other search scans its period, a
//! limited number of records per call. The text may be a preimage, so no error or log line may contain it.

mod filter;
mod position;
#[cfg(test)]
mod tests;

pub(super) use filter::Filter;
pub(super) use position::number_before;

use super::console::within_limit;
use super::invoices::{Cursor, InvoiceScan, page_size};
use super::sending;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::{RpcResult, view};
use mux_proto::mux::v1::search_service_server::SearchService;
use mux_proto::mux::v1::{ListOutgoingPaymentsRequest, SearchRequest, SearchResponse};
use mux_raft::archive::{FoundInvoice, InvoiceOrder, ScopedCell};
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::types::{PaymentHash, Preimage};
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::payment_request::parse_foreign_invoice;
use std::sync::Arc;
use tonic::{Request, Response};

/// Marks a cursor as a decision index. A search first scans the invoices that were created in its period, and then
/// the earlier ones that were paid in it.
const PAID: u64 = 1 << 63;

/// The implementation of `mux.v1.SearchService`.
pub(crate) struct SearchApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl SearchService for SearchApi {
    async fn search_invoices(&self, request: Request<SearchRequest>) -> RpcResult<SearchResponse> {
        let (context, request) = (&self.0, request.into_inner());
        context.barrier(request.consistency).await?;
        let (found, next) = match look_up(context, &request, |cell, hash| cell.find_invoice(hash)).await? {
            Some(found) => (found, None),
            None => {
                let (from_ms, to_ms) = (request.from_ms, request.to_ms);
                let filter =
                    Filter::new(&request.text, request.amount_msat, from_ms, to_ms, context.calendar())?;
                let (cursor, limit) = (request.cursor, page_size(request.limit));
                context.console_work(move |cell, _| scan_invoices(cell, filter, cursor, limit)).await?
            }
        };
        let next = next.unwrap_or_default();
        Ok(Response::new(SearchResponse {
            invoices: found.iter().map(|found| view::invoice(context, found)).collect(),
            payments: Vec::new(),
            next_cursor: next.index,
            reached_ms: context.calendar().date(next.time_ms),
        }))
    }

    async fn search_payments(&self, request: Request<SearchRequest>) -> RpcResult<SearchResponse> {
        let (context, request) = (&self.0, request.into_inner());
        sending::require_complete(context).await?;
        let scope = context.scope();
        // An application can track a payment without an owner, but its search must not find one.
        let named = look_up(context, &request, move |cell, hash| {
            Ok(cell.find_payment(hash)?.filter(|payment| scope.includes(payment.owner())))
        });
        if let Some(found) = named.await? {
            let payments = sending::views(context, &found);
            return Ok(Response::new(SearchResponse { payments, ..Default::default() }));
        }
        let SearchRequest { text: search, amount_msat, from_ms, to_ms, cursor: before_index, limit, .. } =
            request;
        let list =
            ListOutgoingPaymentsRequest { search, from_ms, to_ms, before_index, limit, ..Default::default() };
        let page = sending::scan(context, list, amount_msat).await?;
        Ok(Response::new(SearchResponse {
            invoices: Vec::new(),
            payments: page.payments,
            next_cursor: page.next_before_index,
            reached_ms: page.reached_ms,
        }))
    }
}

/// Runs [`find_named`] for the request's text.
async fn look_up<T: Send + 'static>(
    context: &Context,
    request: &SearchRequest,
    find: impl Fn(ScopedCell<'_>, &PaymentHash) -> Result<Option<T>, ArchiveUnreadable> + Send + 'static,
) -> Result<Option<Vec<T>>, ApiError> {
    let text = within_limit("text", request.text.clone())?;
    if text.is_empty() || request.cursor != 0 {
        return Ok(None);
    }
    context.console_work(move |cell, _| find_named(text.trim(), |hash| find(cell, hash))).await
}

/// Returns the records that a hash, a preimage or a payment request names, or `None` for any other text.
fn find_named<T>(
    text: &str,
    find: impl Fn(&PaymentHash) -> Result<Option<T>, ArchiveUnreadable>,
) -> Result<Option<Vec<T>>, ArchiveUnreadable> {
    if let Ok(invoice) = parse_foreign_invoice(text) {
        return Ok(Some(Vec::from_iter(find(&invoice.hash)?)));
    }
    let Ok(hash) = parse_identifier::<PaymentHash>(text) else { return Ok(None) };
    let found: Vec<_> = find(&hash)?.into_iter().chain(find(&Preimage(hash.0).payment_hash())?).collect();
    // A description of 43 letters is also valid Base64, but has no padding.
    let is_identifier = text.ends_with('=') || text.bytes().filter(u8::is_ascii_hexdigit).count() >= 64;
    Ok((is_identifier || !found.is_empty()).then_some(found))
}

/// Returns one page of a search, and the cursor if there is another page.
fn scan_invoices(
    cell: ScopedCell<'_>,
    filter: Filter,
    cursor: u64,
    limit: usize,
) -> Result<(Vec<FoundInvoice>, Option<Cursor>), ArchiveUnreadable> {
    let (phase, has_start) = (cursor & PAID, filter.is_past(0));
    let order = if phase == PAID { InvoiceOrder::Decided } else { InvoiceOrder::Added };
    let mut scan =
        InvoiceScan { order, after: cursor & !PAID, newest_first: true, limit, wanted: Vec::new(), filter };
    scan.skip_later_invoices(cell)?;
    let (found, next) = scan.run(cell)?;
    let next_phase = (phase != PAID && has_start).then_some(Cursor { index: PAID, time_ms: 0 });
    Ok((found, next.map(|next| Cursor { index: next.index | phase, ..next }).or(next_phase)))
}
