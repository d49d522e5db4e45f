//! Looks up and lists invoices.

use super::search::{Filter, number_before};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::identifiers::payment_hash;
use crate::handlers::shared::{RpcResult, view};
use mux_proto::mux::v1 as proto;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage, ScopedCell, Selection};
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::types::Scope;
use tonic::Response;

const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;

/// Minimum number of invoices to read from storage at a time for a filtered list.
const SCAN_BATCH_MIN: usize = 250;

/// Maximum number of batches that one list call reads while it filters invoices. At the limit, the call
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
        // The caller may have passed a preimage, so the error does not repeat it.
        let why = "no invoice with this hash was found; a stateless invoice is not stored until its first HTLC \
                   arrives, and `muxcli search` finds an invoice by its preimage";
        return Err(ApiError::NotFound(why.into()).into());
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
    let scan = InvoiceScan {
        order: InvoiceOrder::Added,
        after: request.after_add_index,
        newest_first: request.newest_first,
        limit,
        wanted,
        filter: Filter::new(&request.search, 0, request.from_ms, 0, context.calendar())?,
    };
    let (found, next) = if request.reference.is_empty() {
        context.read_page(scope, scan.filter.is_search(), move |cell| scan.run(cell)).await?
    } else {
        let all = context
            .read_page(scope, false, move |cell| cell.invoices_with_reference(&request.reference))
            .await?;
        scan.page_of(all.map_err(ApiError::from)?)
    };
    let Cursor { index: next_add_index, time_ms: reached_ms } = next.unwrap_or_default();
    let reached_ms = context.calendar().date(reached_ms);
    let invoices = found.iter().map(|found| view::invoice(context, found)).collect();
    Ok(Response::new(proto::ListInvoicesResponse { invoices, next_add_index, reached_ms }))
}

/// The last invoice that a scan examined.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    pub(super) index: u64,
    pub(super) time_ms: u64,
}

/// A query for one filtered page of invoices.
pub(super) struct InvoiceScan {
    /// `Added` lists the invoices that were created in the filter's period, and `Decided` the others that were paid in it.
    pub(super) order: InvoiceOrder,
    /// The index to start after (exclusive). With `newest_first`, the scan runs downwards and 0 starts at the newest
    /// invoice.
    pub(super) after: u64,
    pub(super) newest_first: bool,
    pub(super) limit: usize,
    /// The states to include. Empty means all states.
    pub(super) wanted: Vec<InvoiceState>,
    pub(super) filter: Filter,
}

impl InvoiceScan {
    /// Makes a scan that would start at the newest invoice start at the end of its period.
    pub(super) fn skip_later_invoices(&mut self, cell: ScopedCell<'_>) -> Result<(), ArchiveUnreadable> {
        let Some(end_ms) = self.filter.end_ms().filter(|_| self.after == 0) else { return Ok(()) };
        let newest = cell.list_invoices(InvoicePage { limit: 1, ..self.batch_after(0) })?;
        let last = newest.first().map_or(0, |found| self.cursor_at(&found.invoice).index);
        let before = number_before(end_ms, last, |after| {
            let page =
                InvoicePage { order: self.order, first: after + 1, last, newest_first: false, limit: 1 };
            let next = cell.list_invoices(page)?.first().map(|found| self.cursor_at(&found.invoice));
            Ok(next.map(|next| (next.index, next.time_ms)))
        })?;
        self.after = before.saturating_add(1);
        Ok(())
    }

    /// Returns the page, and the cursor if there is another page.
    pub(super) fn run(
        &self,
        cell: ScopedCell<'_>,
    ) -> Result<(Vec<FoundInvoice>, Option<Cursor>), ArchiveUnreadable> {
        let (mut page, mut last) = (Vec::new(), Cursor { index: self.after, time_ms: 0 });
        if !self.wanted.is_empty() && self.wanted.iter().all(|state| IN_FLIGHT.contains(state)) {
            return Ok(self.in_flight(cell));
        }
        let counts = cell.read(|state| state.invoice_counts());
        if !self.wanted.is_empty() && !self.wanted.iter().any(|state| counts.contains_key(state)) {
            return Ok((page, None));
        }
        let selection = Selection::invoices(&self.wanted, self.filter.span());
        for _ in 0..SCAN_BATCHES_MAX {
            let batch = cell.select_invoices(self.batch_after(last.index), selection.as_ref())?;
            let is_past = |found: &FoundInvoice| self.filter.is_past(self.cursor_at(&found.invoice).time_ms);
            if batch.is_empty() || (self.newest_first && batch.iter().all(is_past)) {
                return Ok((page, None));
            }
            let mut batch = batch.into_iter();
            for found in batch.by_ref() {
                last = self.cursor_at(&found.invoice);
                if self.includes(&found.invoice) {
                    page.push(found);
                }
                if page.len() == self.limit {
                    break;
                }
            }
            if page.len() == self.limit {
                let next = InvoicePage { limit: 1, ..self.batch_after(last.index) };
                let more =
                    batch.next().is_some() || !cell.select_invoices(next, selection.as_ref())?.is_empty();
                return Ok((page, more.then_some(last)));
            }
        }
        Ok((page, Some(last)))
    }

    fn includes(&self, invoice: &Invoice) -> bool {
        (self.wanted.is_empty() || self.wanted.contains(&invoice.state))
            && self.filter.covers(self.cursor_at(invoice).time_ms)
            && (self.order == InvoiceOrder::Added || !self.filter.covers(invoice.created_at_ms))
            && self.filter.matches_invoice(invoice)
    }

    fn cursor_at(&self, invoice: &Invoice) -> Cursor {
        match self.order {
            InvoiceOrder::Decided => Cursor { index: invoice.decision_index, time_ms: invoice.decided_at_ms },
            _ => Cursor { index: invoice.add_index, time_ms: invoice.created_at_ms },
        }
    }

    /// Lists invoices in the states of [`IN_FLIGHT`] without reading the archive.
    fn in_flight(&self, cell: ScopedCell<'_>) -> (Vec<FoundInvoice>, Option<Cursor>) {
        let range = self.batch_after(self.after);
        let mut matching: Vec<_> = cell.read(|state| {
            let invoices = state.accepted_sets().chain(state.invoices_decided(0..=u64::MAX));
            let invoices =
                invoices.filter(|invoice| range.contains(invoice.add_index) && self.includes(invoice));
            invoices.map(|invoice| (self.cursor_at(invoice), invoice.hash)).collect()
        });
        matching.sort_unstable_by_key(|(at, _)| at.index);
        if self.newest_first {
            matching.reverse();
        }
        let next = (matching.len() > self.limit).then(|| matching[self.limit - 1].0);
        let page = matching.iter().take(self.limit).filter_map(|(_, hash)| cell.invoice_in_memory(hash));
        (page.filter(|found| self.wanted.contains(&found.invoice.state)).collect(), next)
    }

    /// Returns the page of these invoices, which are in no order.
    fn page_of(&self, mut all: Vec<FoundInvoice>) -> (Vec<FoundInvoice>, Option<Cursor>) {
        let range = self.batch_after(self.after);
        all.retain(|one| range.contains(one.invoice.add_index) && self.includes(&one.invoice));
        all.sort_unstable_by_key(|one| one.invoice.add_index);
        if self.newest_first {
            all.reverse();
        }
        let next = (all.len() > self.limit).then(|| self.cursor_at(&all[self.limit - 1].invoice));
        all.truncate(self.limit);
        (all, next)
    }

    fn batch_after(&self, last: u64) -> InvoicePage {
        let is_filtered =
            self.filter.is_search() || self.filter.span() != (0..u64::MAX) || !self.wanted.is_empty();
        let limit = if is_filtered { self.limit.max(SCAN_BATCH_MIN) } else { self.limit };
        InvoicePage::following(self.order, last, self.newest_first, limit)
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
