//! `ListPayments`.

use super::Call;
use super::track::{permission_denied, require_complete};
use crate::handlers::lnd::list::{FILTERED_READ_MIN, created_between};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::pages::{ListLimits, PageWriter, indexes_in};
use mux_proto::lnrpc::{ListPaymentsRequest, ListPaymentsResponse, Payment};
use mux_raft::archive::{InvoiceOrder, InvoicePage, RecordState, ScopedCell, Selection};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::Scope;
use muxd_replica::sending::payment_for;
use muxd_replica::sending::records::lnd_payment;
use std::sync::Arc;
use tonic::Request;

const LIMITS: ListLimits = ListLimits { name: "payments", default: 100, most: 50_000 };

pub(in crate::handlers::lnd) async fn list_payments(
    context: &Arc<Context>,
    request: Request<ListPaymentsRequest>,
) -> RpcResult<ListPaymentsResponse> {
    let (call, request, scope) = (Call::of(context, &request), request.into_inner(), context.scope());
    require_complete(&call).await?;
    let created = created_between(context, request.creation_date_start, request.creation_date_end)?;
    let (totals, in_flight) =
        context.read(|state| (state.sending_totals(), state.payments_in_flight().count()));
    let total = (totals.succeeded + totals.failed + in_flight as u64).saturating_sub(totals.replaced);
    if total > 0 && !call.caller.may_read {
        return Err(permission_denied());
    }
    let states =
        [RecordState::Paid].into_iter().chain(request.include_incomplete.then_some(RecordState::Failed));
    let selection = Selection::States(states.collect(), created);
    let mut page = InvoicePage::following(InvoiceOrder::Payments, request.index_offset, request.reversed, 0);
    let is_dated = request.creation_date_start != 0 || request.creation_date_end != 0;
    let existing =
        if is_dated { 0 } else { indexes_in(page, context.read_cluster(State::payment_sequence)).min(total) };
    let mut writer = PageWriter::new(context, LIMITS, request.max_payments, existing);
    while let Some(room) = writer.room() {
        let selection = selection.clone();
        let read = context.look_up(move |cell| read_piece(cell, scope, &request, &selection, page, room));
        let Some((mut payments, reached)) = read.await? else { break };
        page = page.after(reached);
        context.sender.add_htlcs(&mut payments);
        if request.omit_hops {
            let htlcs = payments.iter_mut().flat_map(|payment| &mut payment.htlcs);
            htlcs.filter_map(|htlc| htlc.route.as_mut()).for_each(|route| route.hops.clear());
        }
        let indexes = Vec::from_iter(payments.iter().map(|payment| payment.payment_index));
        writer.push(&ListPaymentsResponse { payments, ..Default::default() }, &indexes).await?;
    }
    Ok(writer.finish(request.reversed, |first_index_offset, last_index_offset| ListPaymentsResponse {
        first_index_offset,
        last_index_offset,
        total_num_payments: if request.count_total_payments { total } else { 0 },
        payments: Vec::new(),
    }))
}

/// Returns up to `room` of the requested payments in ascending order, and the index after which to continue.
fn read_piece(
    cell: ScopedCell<'_>,
    scope: Scope,
    request: &ListPaymentsRequest,
    selection: &Selection,
    page: InvoicePage,
    room: usize,
) -> Result<Option<(Vec<Payment>, u64)>, ArchiveUnreadable> {
    let found =
        cell.select_payments(InvoicePage { limit: room.max(FILTERED_READ_MIN), ..page }, selection)?;
    let calendar = cell.unscoped().read(|state| state.cluster.calendar().clone());
    let (mut payments, mut reached) = (Vec::new(), None);
    for payment in found.iter().map(|payment| calendar.dated_payment(payment)) {
        reached = Some(payment.index);
        if is_listed(cell, request, &payment)? {
            payments.push(lnd_payment(&payment_for(&payment, scope)));
        }
        if payments.len() == room {
            break;
        }
    }
    if request.reversed {
        payments.reverse();
    }
    Ok(reached.map(|reached| (payments, reached)))
}

fn is_listed(
    cell: ScopedCell<'_>,
    request: &ListPaymentsRequest,
    payment: &OutgoingPayment,
) -> Result<bool, ArchiveUnreadable> {
    let (created_s, end_s) = (payment.created_at_ms / 1_000, request.creation_date_end);
    if created_s < request.creation_date_start || (end_s != 0 && created_s > end_s) {
        return Ok(false);
    }
    if !request.include_incomplete || !payment.has_failed() {
        return Ok(request.include_incomplete || payment.success().is_some());
    }
    // As in LND, a new payment replaces the failed one with the same hash.
    Ok(cell.find_payment(&payment.hash)?.is_some_and(|latest| latest.index == payment.index))
}
