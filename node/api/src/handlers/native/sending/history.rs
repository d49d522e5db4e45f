//! Reads outgoing payments and their events.

use super::view;
use crate::handlers::native::invoices::page_size;
use crate::handlers::native::search::{Filter, number_before};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::events::AFTER_SEQUENCE;
use crate::handlers::shared::payment_events::{BATCH, events};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use mux_proto::mux::v1::{self, OutgoingPaymentState};
use mux_raft::archive::ScopedCell;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{PaymentHash, Scope};
use muxd_replica::sending::not_reconciled;
use std::sync::Arc;
use tonic::{Response, Status};

/// The number of events that one page of a filtered listing examines.
const SCAN_MAX: usize = 4_000;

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
    let (last, wanted) = (request.before_index.wrapping_sub(1), request.state());
    let (events, is_cut) = if wanted == OutgoingPaymentState::InFlight || !request.reference.is_empty() {
        let reference = request.reference.clone();
        let all = if reference.is_empty() {
            context.read_cluster(|state| state.scoped(scope).payments_in_flight().cloned().collect())
        } else {
            context.read_page(scope, false, move |cell| cell.payments_with_reference(&reference)).await??
        };
        let mut events =
            Vec::from_iter(all.into_iter().filter(|one| one.index <= last).map(|one| (one.index, one)));
        events.sort_by_key(|(index, _)| std::cmp::Reverse(*index));
        (events, false)
    } else {
        let is_filtered =
            wanted != OutgoingPaymentState::Unspecified || request.to_ms != 0 || filter.is_search();
        // A payment has two events.
        let scan = if is_filtered { SCAN_MAX } else { 2 * limit + BATCH };
        let end_ms = filter.end_ms().filter(|_| request.before_index == 0);
        let read = context.read_page(scope, filter.is_search(), move |cell| {
            let last = end_ms.map_or(Ok(last), |end_ms| sequence_before(cell, end_ms))?;
            cell.payment_events(1..=last, true, scan)
        });
        let events = read.await?;
        // The log time never decreases, so a payment that started before the period ends the search.
        let is_past =
            events.iter().any(|(sequence, one)| *sequence == one.index && filter.is_past(one.created_at_ms));
        let is_cut = events.len() == scan && !is_past;
        (events, is_cut)
    };
    let mut next_before_index = events.last().filter(|_| is_cut).map_or(0, |(sequence, _)| *sequence);
    let oldest = events.iter().rfind(|(sequence, payment)| *sequence == payment.index);
    let mut reached_ms = oldest.filter(|_| is_cut).map_or(0, |(_, payment)| payment.created_at_ms);
    let starts = events.into_iter().filter(|(sequence, payment)| *sequence == payment.index);
    let mut found: Vec<_> = starts
        .map(|(_, payment)| payment)
        .filter(|payment| filter.covers(payment.created_at_ms))
        .filter(|payment| wanted == OutgoingPaymentState::Unspecified || view::state(payment) == wanted)
        .collect();
    if filter.is_search() {
        // Decoding thousands of payment requests takes too long for an async thread.
        let matching =
            found.into_iter().filter(move |payment| filter.matches_payment(payment)).take(limit + 1);
        found = context.console_work(move |_, _| Ok(matching.collect::<Vec<_>>())).await?;
    }
    if found.len() > limit {
        found.truncate(limit);
        (next_before_index, reached_ms) =
            found.last().map_or((0, 0), |payment| (payment.index, payment.created_at_ms));
    }
    Ok(v1::ListOutgoingPaymentsResponse {
        payments: views(context, &found),
        next_before_index,
        reached_ms: calendar.date(reached_ms),
    })
}

pub(in crate::handlers) fn views(
    context: &Context,
    payments: &[OutgoingPayment],
) -> Vec<v1::OutgoingPayment> {
    let doubts = context.sender.doubts();
    payments.iter().map(|payment| view::payment(context, payment, &doubts)).collect()
}

/// Returns the sequence number after which all payments started at or after `time_ms`.
fn sequence_before(cell: ScopedCell<'_>, time_ms: u64) -> Result<u64, ArchiveUnreadable> {
    number_before(time_ms, cell.unscoped().read(State::payment_sequence), |after| {
        let next = cell.payment_events(after + 1..=u64::MAX, false, 1)?.pop();
        Ok(next.map(|(sequence, payment)| {
            let end = payment.end.as_ref().filter(|end| end.sequence == sequence);
            (sequence, end.map_or(payment.created_at_ms, |end| end.time_ms))
        }))
    })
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
