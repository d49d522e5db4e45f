//! Reads outgoing payments and their events.

use super::view;
use crate::handlers::native::invoices::page_size;
use crate::handlers::native::search::Filter;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::events::AFTER_SEQUENCE;
use crate::handlers::shared::payment_events::{BATCH, events};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::mux::v1::{self, OutgoingPaymentState};
use mux_raft::archive::{InvoiceOrder, InvoicePage, RecordState, ScopedCell, Selection};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{PaymentHash, Scope};
use muxd_replica::sending::not_reconciled;
use std::sync::Arc;
use tonic::{Response, Status};

/// The number of payments that one page of a filtered listing examines.
const SCAN_MAX: usize = 2_000;

/// Returns the latest payment of a hash by a linearizable read.
pub(super) async fn find(context: &Context, hash: &[u8]) -> Result<OutgoingPayment, ApiError> {
    let hash = PaymentHash::try_from(hash).map_err(|error| ApiError::Invalid(format!("hash: {error}")))?;
    context.consensus.read_barrier().await?;
    let is_incomplete = context.sender.needs_reconciliation();
    let found = context.sender.view(context.scope(), hash).await?.latest;
    if is_incomplete && found.as_ref().is_none_or(OutgoingPayment::has_failed) {
        return Err(not_reconciled().into());
    }
    // The caller may have passed a preimage, so the error does not repeat it.
    let why =
        "the cluster has no outgoing payment with this hash; `muxcli search` finds a payment by its preimage";
    found.ok_or_else(|| ApiError::NotFound(why.into()))
}

pub(in crate::handlers) async fn require_complete(context: &Context) -> Result<(), ApiError> {
    context.consensus.read_barrier().await?;
    if context.sender.needs_reconciliation() { Err(not_reconciled().into()) } else { Ok(()) }
}

pub(super) async fn list(
    context: &Context,
    request: v1::ListOutgoingPaymentsRequest,
) -> Result<v1::ListOutgoingPaymentsResponse, ApiError> {
    require_complete(context).await?;
    scan(context, request, 0).await
}

/// Returns one page of payments. An amount of 0 matches all. Call [`require_complete`] first.
pub(in crate::handlers) async fn scan(
    context: &Context,
    request: v1::ListOutgoingPaymentsRequest,
    amount_msat: u64,
) -> Result<v1::ListOutgoingPaymentsResponse, ApiError> {
    let calendar = context.calendar();
    let filter = Filter::new(&request.search, amount_msat, request.from_ms, request.to_ms, calendar.clone())?;
    let scope = match request.application.as_str() {
        "" => context.scope(),
        name => Scope::Application(context.application_named(name)?),
    };
    let limit = page_size(request.limit);
    let wanted = request.state();
    let page = InvoicePage::following(InvoiceOrder::Payments, request.before_index, true, limit + 1);
    let scan = PaymentScan { filter, wanted, page };
    let (mut found, reached) = if request.reference.is_empty() {
        context.read_page(scope, scan.filter.is_search(), move |cell| scan.run(cell)).await?
    } else {
        let read = move |cell: ScopedCell<'_>| {
            Ok(cell.payments_with_reference(&request.reference)?.map(|mut all| {
                all.retain(|payment| page.contains(payment.index) && scan.includes(payment));
                all.sort_by_key(|payment| std::cmp::Reverse(payment.index));
                all
            }))
        };
        (context.read_page(scope, false, read).await??, None)
    };
    let last_shown =
        found.get(limit - 1).filter(|_| found.len() > limit).map(|one| (one.index, one.created_at_ms));
    let (next_before_index, reached_ms) = last_shown.or(reached).unwrap_or_default();
    found.truncate(limit);
    Ok(v1::ListOutgoingPaymentsResponse {
        payments: views(context, &found),
        next_before_index,
        reached_ms: calendar.date(reached_ms),
    })
}

/// A query for one filtered page of payments, newest first.
struct PaymentScan {
    filter: Filter,
    wanted: OutgoingPaymentState,
    page: InvoicePage,
}

impl PaymentScan {
    fn includes(&self, payment: &OutgoingPayment) -> bool {
        (self.wanted == OutgoingPaymentState::Unspecified || view::state(payment) == self.wanted)
            && self.filter.covers(payment.created_at_ms)
            && self.filter.matches_payment(payment)
    }

    /// Returns at least a full page or all that match, or else the index and the time of the last payment that it examined.
    fn run(
        &self,
        cell: ScopedCell<'_>,
    ) -> Result<(Vec<OutgoingPayment>, Option<Position>), ArchiveUnreadable> {
        let states = match self.wanted {
            OutgoingPaymentState::Unspecified => vec![RecordState::Paid, RecordState::Failed],
            OutgoingPaymentState::Succeeded => vec![RecordState::Paid],
            OutgoingPaymentState::Failed => vec![RecordState::Failed],
            OutgoingPaymentState::InFlight => {
                let all = cell.read(|state| Vec::from_iter(state.payments_in_flight().cloned()));
                let mut found = Vec::from_iter(
                    all.into_iter().filter(|one| self.page.contains(one.index) && self.includes(one)),
                );
                found.sort_by_key(|payment| std::cmp::Reverse(payment.index));
                return Ok((found, None));
            }
        };
        let (selection, mut found) = (Selection::States(states, self.filter.span()), Vec::new());
        let (mut page, mut examined) = (self.page, 0);
        loop {
            let batch = cell.select_payments(page, &selection)?;
            let Some(reached) = batch.last().map(|last| (last.index, last.created_at_ms)) else {
                return Ok((found, None));
            };
            (page, examined) = (
                InvoicePage { limit: page.limit.max(BATCH), ..page.after(reached.0) },
                examined + batch.len(),
            );
            found.extend(batch.into_iter().filter(|payment| self.includes(payment)));
            // The log time never decreases, so a payment that started before the period ends the search.
            if found.len() >= self.page.limit || self.filter.is_past(reached.1) {
                return Ok((found, None));
            }
            if examined >= SCAN_MAX {
                return Ok((found, Some(reached)));
            }
        }
    }
}

/// The index of a payment, and the log time of its start.
type Position = (u64, u64);

pub(in crate::handlers) fn views(
    context: &Context,
    payments: &[OutgoingPayment],
) -> Vec<v1::OutgoingPayment> {
    let doubts = context.sender.doubts();
    payments.iter().map(|payment| view::payment(context, payment, &doubts)).collect()
}

pub(super) async fn subscribe(
    context: &Arc<Context>,
    request: v1::SubscribePaymentEventsRequest,
) -> RpcResult<BoxStream<'static, Result<v1::PaymentEvent, Status>>> {
    require_complete(context).await?;
    let latest = context.read_cluster(State::payment_sequence);
    let after = if request.from_now { latest } else { request.after_sequence };
    if after > latest {
        let why = format!(
            "the latest payment event is {latest}: {after} is from another cluster or from before a restore"
        );
        return Err(ApiError::OutOfRange(why).into());
    }
    let shown = Arc::clone(context);
    let events = events(Arc::clone(context), after).map_ok(move |(sequence, payment)| v1::PaymentEvent {
        sequence,
        payment: Some(view::payment(&shown, &payment, &Default::default())),
    });
    let mut response = Response::new(events.boxed());
    response.metadata_mut().insert(AFTER_SEQUENCE, after.into());
    Ok(response)
}
