//! `ListPayments`.

use super::Call;
use super::track::{permission_denied, require_complete};
use mux_proto::lnrpc::{ListPaymentsRequest, ListPaymentsResponse, Payment};
use mux_raft::archive::ScopedCell;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::Scope;
use muxd_replica::sending::payment_for;
use muxd_replica::sending::records::lnd_payment;
use tonic::Status;

/// LND's default for `max_payments`.
const PAGE_DEFAULT: usize = 100;

/// The most payments in one response.
const PAGE_MAX: usize = 50_000;

/// The number of events that one archive read returns.
const BATCH: usize = 512;

pub(in crate::handlers::lnd) async fn list_payments(
    call: Call,
    request: ListPaymentsRequest,
) -> Result<ListPaymentsResponse, Status> {
    let ListPaymentsRequest { creation_date_start: start, creation_date_end: end, .. } = request;
    if start != 0 && end != 0 && start >= end {
        return Err(Status::unknown(format!("start date({start}) must be before end date({end})")));
    }
    require_complete(&call).await?;
    let (totals, in_flight) =
        call.context.read(|state| (state.sending_totals(), state.payments_in_flight().count()));
    let total = (totals.succeeded + totals.failed + in_flight as u64).saturating_sub(totals.replaced);
    if total > 0 && !call.caller.may_read {
        return Err(permission_denied());
    }
    let scope = call.context.scope();
    let mut payments = call.context.look_up(move |cell| page(cell, scope, &request)).await?;
    if payments.len() > PAGE_MAX {
        return Err(Status::resource_exhausted(format!("more than {PAGE_MAX} payments: lower max_payments")));
    }
    call.context.sender.add_htlcs(&mut payments);
    if request.omit_hops {
        let htlcs = payments.iter_mut().flat_map(|payment| &mut payment.htlcs);
        htlcs.filter_map(|htlc| htlc.route.as_mut()).for_each(|route| route.hops.clear());
    }
    Ok(ListPaymentsResponse {
        first_index_offset: payments.first().map_or(0, |payment| payment.payment_index),
        last_index_offset: payments.last().map_or(0, |payment| payment.payment_index),
        total_num_payments: if request.count_total_payments { total } else { 0 },
        payments,
    })
}

/// Returns the requested payments in ascending order, but at most one more than [`PAGE_MAX`].
fn page(
    cell: ScopedCell<'_>,
    scope: Scope,
    request: &ListPaymentsRequest,
) -> Result<Vec<Payment>, ArchiveUnreadable> {
    let wanted = match request.max_payments {
        0 => PAGE_DEFAULT,
        count => usize::try_from(count).unwrap_or(usize::MAX).min(PAGE_MAX + 1),
    };
    let (mut first, mut last) = match (request.reversed, request.index_offset) {
        (true, 0) => (1, u64::MAX),
        (true, offset) => (1, offset - 1),
        (false, offset) => (offset.saturating_add(1), u64::MAX),
    };
    let (mut payments, calendar) =
        (Vec::new(), cell.unscoped().read(|state| state.cluster.calendar().clone()));
    while payments.len() < wanted {
        let events = cell.payment_events(first..=last, request.reversed, BATCH)?;
        let Some((reached, _)) = events.last() else { break };
        if request.reversed {
            last = reached - 1
        } else {
            first = reached + 1
        }
        for (sequence, payment) in events {
            let payment = calendar.dated_payment(&payment);
            if sequence == payment.index && payments.len() < wanted && is_listed(cell, request, &payment)? {
                payments.push(lnd_payment(&payment_for(&payment, scope)));
            }
        }
    }
    if request.reversed {
        payments.reverse();
    }
    Ok(payments)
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
