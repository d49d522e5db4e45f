//! Looks up and lists invoices.

use super::cancel_invoice::payment_hash;
use super::context::Context;
use super::error::ApiError;
use super::{RpcResult, view};
use mux_proto::mux::v1 as proto;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage, ScopedCell};
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::Scope;
use tonic::Response;

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

/// Minimum number of invoices to read from storage at a time.
const SCAN_BATCH_MIN: usize = 250;

/// Maximum number of batches that one list call reads while it filters invoices by state. At the limit, the call
/// returns the index from which the client can continue.
const SCAN_BATCHES_MAX: usize = 20;

/// The states in which an invoice is always in memory.
const IN_FLIGHT: [InvoiceState; 2] = [InvoiceState::Accepted, InvoiceState::Settling];

pub(super) async fn get_invoice(
    context: &Context,
    request: proto::GetInvoiceRequest,
) -> RpcResult<proto::GetInvoiceResponse> {
    let hash = payment_hash(&request.hash)?;
    context.barrier(request.consistency).await?;
    let Some(found) = context.find_invoice(hash).await? else {
        let why = format!(
            "no invoice {hash} was found; a stateless invoice is not stored until its first HTLC arrives"
        );
        return Err(ApiError::NotFound(why).into());
    };
    Ok(Response::new(proto::GetInvoiceResponse { invoice: Some(view::invoice(context, &found)) }))
}

pub(super) async fn list_invoices(
    context: &Context,
    request: proto::ListInvoicesRequest,
) -> RpcResult<proto::ListInvoicesResponse> {
    let limit = page_size(request.limit);
    let wanted = states(&request.states)?;
    context.barrier(request.consistency).await?;
    let scope = match request.application.as_str() {
        "" => context.scope(),
        name => Scope::Application(context.application_named(name)?),
    };
    let scan =
        InvoiceScan { after: request.after_add_index, newest_first: request.newest_first, limit, wanted };
    let (found, next_add_index) = context.look_up_cluster(move |cell| scan.run(cell.scoped(scope))).await?;
    let invoices = found.iter().map(|found| view::invoice(context, found)).collect();
    Ok(Response::new(proto::ListInvoicesResponse { invoices, next_add_index }))
}

/// A query for one page of invoices, filtered by state.
struct InvoiceScan {
    /// The add index to start after (exclusive). With `newest_first`, the scan runs downwards and 0 starts at the
    /// newest invoice.
    after: u64,
    newest_first: bool,
    limit: usize,
    /// The states to include. Empty means all states.
    wanted: Vec<InvoiceState>,
}

impl InvoiceScan {
    /// Returns the page and the cursor for the next page, which is 0 after the last page.
    fn run(&self, cell: ScopedCell<'_>) -> Result<(Vec<FoundInvoice>, u64), ArchiveUnreadable> {
        let (mut page, mut last) = (Vec::new(), self.after);
        if !self.wanted.is_empty() && self.wanted.iter().all(|state| IN_FLIGHT.contains(state)) {
            return Ok(self.in_flight(cell));
        }
        let counts = cell.read(|state| state.invoice_counts());
        if !self.wanted.is_empty() && !self.wanted.iter().any(|state| counts.contains_key(state)) {
            return Ok((page, 0));
        }
        for _ in 0..SCAN_BATCHES_MAX {
            let batch = cell.list_invoices(self.batch_after(last))?;
            if batch.is_empty() {
                return Ok((page, 0));
            }
            let mut batch = batch.into_iter();
            for found in batch.by_ref() {
                last = found.invoice.add_index;
                if self.wanted.is_empty() || self.wanted.contains(&found.invoice.state) {
                    page.push(found);
                }
                if page.len() == self.limit {
                    break;
                }
            }
            if page.len() == self.limit {
                let more = batch.next().is_some() || !cell.list_invoices(self.batch_after(last))?.is_empty();
                return Ok((page, if more { last } else { 0 }));
            }
        }
        Ok((page, last))
    }

    /// Lists invoices in the states of [`IN_FLIGHT`] without reading the archive.
    fn in_flight(&self, cell: ScopedCell<'_>) -> (Vec<FoundInvoice>, u64) {
        let range = self.batch_after(self.after);
        let mut matching: Vec<_> = cell.read(|state| {
            let invoices = state.accepted_sets().chain(state.invoices_decided(0..=u64::MAX));
            let invoices = invoices.filter(|invoice| {
                self.wanted.contains(&invoice.state)
                    && (range.first..=range.last).contains(&invoice.add_index)
            });
            invoices.map(|invoice| (invoice.add_index, invoice.hash)).collect()
        });
        matching.sort_unstable();
        if self.newest_first {
            matching.reverse();
        }
        let next = if matching.len() > self.limit { matching[self.limit - 1].0 } else { 0 };
        let page = matching.iter().take(self.limit).filter_map(|(_, hash)| cell.invoice_in_memory(hash));
        (page.filter(|found| self.wanted.contains(&found.invoice.state)).collect(), next)
    }

    fn batch_after(&self, last: u64) -> InvoicePage {
        let (first, last) = match (self.newest_first, last) {
            (true, 0) => (1, u64::MAX),
            (true, last) => (1, last.saturating_sub(1)),
            (false, last) => (last.saturating_add(1), u64::MAX),
        };
        let order = InvoiceOrder::Added;
        InvoicePage {
            order,
            first,
            last,
            newest_first: self.newest_first,
            limit: self.limit.max(SCAN_BATCH_MIN),
        }
    }
}

/// Applies the default and the maximum to a requested page size.
pub(super) fn page_size(limit: u32) -> usize {
    match usize::try_from(limit).unwrap_or(PAGE_MAX) {
        0 => PAGE_DEFAULT,
        limit => limit.min(PAGE_MAX),
    }
}

fn states(wanted: &[i32]) -> Result<Vec<InvoiceState>, ApiError> {
    use InvoiceState as S;
    let all = [S::Open, S::Accepted, S::Settling, S::Settled, S::Partial, S::Canceled, S::Expired];
    wanted
        .iter()
        .map(|number| {
            let known = all.into_iter().find(|state| i32::from(view::invoice_state(*state)) == *number);
            known.ok_or_else(|| ApiError::Invalid(format!("unknown invoice state {number}")))
        })
        .collect()
}
