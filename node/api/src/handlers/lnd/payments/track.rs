//! `TrackPaymentV2` and `TrackPayments`.

use super::{Call, Updates};
use crate::handlers::lnd::error::bytes_32;
use crate::handlers::lnd::view::seconds;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::payment_events::events;
use crate::handlers::shared::payments::earlier;
use crate::handlers::shared::payments::outcome::final_state;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future, stream};
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{Payment, PaymentFailureReason};
use mux_proto::routerrpc::{TrackPaymentRequest, TrackPaymentsRequest};
use mux_raft::machine::State;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{NodePubkey, PaymentHash, Scope};
use muxd_replica::sending::records::lnd_payment;
use muxd_replica::sending::{
    HashView, NodeRecord, PayingNodeError, START_WITHIN, not_reconciled, payment_for, record_state,
    shows_only_state,
};
use std::sync::Arc;
use tokio::time::sleep_until;
use tonic::{Status, Streaming};

pub(super) fn permission_denied() -> Status {
    Status::unknown("permission denied")
}

/// Waits for a read barrier, and checks that the state has every payment that the cluster has sent.
pub(super) async fn require_complete(call: &Call) -> Result<(), Status> {
    call.context.consensus.read_barrier().await.map_err(ApiError::from)?;
    require_reconciled(call)
}

fn require_reconciled(call: &Call) -> Result<(), Status> {
    // A spending macaroon proves that the original cluster could send, even if the backup is older than any budget.
    let could_send =
        call.caller.spending_key.is_some() && call.context.read_cluster(State::needs_payment_reconciliation);
    if could_send || call.context.sender.needs_reconciliation() {
        return Err(ApiError::from(not_reconciled()).into());
    }
    Ok(())
}

/// Returns the caller's view of a hash by a linearizable read.
async fn view(call: &Call, hash: PaymentHash) -> Result<HashView, Status> {
    if !planted(Mutant::SendTracksStale) {
        call.context.consensus.read_barrier().await.map_err(ApiError::from)?;
    }
    // Check this first, because a reconciliation that ends during the lookup would vouch for an outdated result.
    let reconciled = require_reconciled(call);
    let view = call.context.sender.view(call.context.scope(), hash).await.map_err(ApiError::from)?;
    if view.latest.as_ref().is_none_or(OutgoingPayment::has_failed) {
        reconciled?;
    }
    Ok(view)
}

/// Returns the latest payment of a hash and the paying nodes' records of it, as far as the caller may see them.
pub(super) async fn latest_with_records(
    call: &Call,
    hash: PaymentHash,
) -> Result<(Option<OutgoingPayment>, Vec<(NodePubkey, NodeRecord)>), Status> {
    let mut records = call.context.sender.look_up_foreign(&hash, &call.quota()).await;
    let view = view(call, hash).await?;
    view.hide_records(&mut records);
    Ok((view.latest, records))
}

pub(in crate::handlers::lnd) async fn track_payment(
    call: Call,
    request: TrackPaymentRequest,
) -> Result<Updates<Payment>, Status> {
    let hash = PaymentHash(bytes_32("hash", &request.payment_hash)?);
    let only_final = request.no_inflight_updates;
    let found = match view(&call, hash).await?.latest.filter(|payment| !payment.has_failed()) {
        Some(payment) => {
            // An adopted payment has no preimage, but the application's former node does.
            if payment.success().is_some_and(|paid| paid.is_foreign)
                && let Ok(Some(found)) = earlier::payout(&call.context, hash, START_WITHIN / 6).await
                && found.0.status() == PaymentStatus::Succeeded
            {
                Some(node_updates(&call.context, found, true, only_final))
            } else {
                Some(updates(Arc::clone(&call.context), payment, only_final, Ok))
            }
        }
        None => Box::pin(confirm_unpaid(&call, hash, only_final)).await?,
    };
    let is_unknown =
        |root_key| !call.context.read_cluster(|state| state.sending.was_declined(root_key, &hash));
    match found {
        Some(updates) if call.caller.may_read => Ok(updates),
        Some(_) => Err(permission_denied()),
        None if call.caller.spending_key.is_some_and(is_unknown) => {
            Err(Status::not_found("payment isn't initiated"))
        }
        // Such a payment is declined without a record, and LNbits keeps funds locked after NOT_FOUND.
        None => Ok(Updates::new(stream::iter([Ok(failed_payment(&call.context, hash.to_string()))]))),
    }
}

/// Looks again for a payment of a hash that is unknown or has failed, because the caller may refund on the answer.
async fn confirm_unpaid(
    call: &Call,
    hash: PaymentHash,
    only_final: bool,
) -> Result<Option<Updates<Payment>>, Status> {
    let earlier = earlier::payout(&call.context, hash, START_WITHIN).await?;
    let is_live = earlier.as_ref().is_some_and(|(payment, _)| payment.status() != PaymentStatus::Failed);
    let later = if is_live { None } else { later_payment(call, hash, only_final).await? };
    Ok(later.or_else(|| earlier.map(|found| node_updates(&call.context, found, true, only_final))))
}

/// Returns the updates of a payment that the cluster or a paying node has, once no start can be under way.
async fn later_payment(
    call: &Call,
    hash: PaymentHash,
    only_final: bool,
) -> Result<Option<Updates<Payment>>, Status> {
    let context = &call.context;
    if !context.sender.is_in_use() {
        return Ok(None);
    }
    // A replica may still be starting a payment for a call that its client has given up.
    sleep_until(call.caller.arrived + START_WITHIN).await;
    let (latest, mut records) = latest_with_records(call, hash).await?;
    let Some(payment) = latest else {
        return at_front_nodes(context, records, only_final);
    };
    // Another client of a node may have paid the hash. An open record with a tag is a request that was cut off.
    records.retain(|(_, record)| {
        matches!(record, Ok(Some((record, _))) if payment.has_failed() && match record.status() {
            PaymentStatus::Succeeded => true,
            PaymentStatus::Failed => false,
            _ => context.sender.own_tag(record).is_none(),
        })
    });
    let elsewhere = at_front_nodes(context, records, only_final)?;
    Ok(elsewhere.or_else(|| Some(updates(Arc::clone(context), payment, only_final, Ok))))
}

/// The error for a paying node that did not answer, if the answer would otherwise be a failure.
pub(super) fn unknown_at(context: &Context, node: &NodePubkey, why: &PayingNodeError) -> Status {
    Status::unavailable(format!(
        "cannot tell whether {} has paid this hash: {why}",
        context.sender.alias(node)
    ))
}

/// Returns the updates of a payment that a paying node knows and the cluster does not, for example because the
/// application used that node before it moved to the cluster.
fn at_front_nodes(
    context: &Context,
    records: Vec<(NodePubkey, NodeRecord)>,
    only_final: bool,
) -> Result<Option<Updates<Payment>>, Status> {
    let weight = |record: &NodeRecord| match record {
        Ok(None) => 0,
        Ok(Some((payment, _))) if payment.status() == PaymentStatus::Failed => 1,
        Err(_) => 2,
        Ok(Some((payment, _))) if payment.status() != PaymentStatus::Succeeded => 3,
        Ok(Some(_)) => 4,
    };
    let Some((node, record)) = records.into_iter().max_by_key(|(_, record)| weight(record)) else {
        return Ok(None);
    };
    let record = record.map_err(|why| unknown_at(context, &node, &why))?;
    Ok(record.map(|record| node_updates(context, record, context.scope() == Scope::Cluster, only_final)))
}

/// Passes a node's updates on. Of a payment that is not the caller's, it shows only the state.
fn node_updates(
    context: &Context,
    record: (Payment, Streaming<Payment>),
    is_own: bool,
    only_final: bool,
) -> Updates<Payment> {
    let (first, later) = record;
    let later = later
        .map_err(|status| Status::unavailable(status.message()))
        .take_until(context.stop().cancelled_owned());
    let sender = Arc::clone(&context.sender);
    let all = stream::iter([Ok(first)]).chain(later).map_ok(move |payment| {
        let may_be_own = is_own || sender.own_tag(&payment).is_some();
        if may_be_own { Payment { payment_index: 0, ..payment } } else { record_state(payment) }
    });
    let is_final =
        |payment: &Payment| matches!(payment.status(), PaymentStatus::Succeeded | PaymentStatus::Failed);
    Updates::new(all.try_filter(move |payment| future::ready(!only_final || is_final(payment))))
}

/// Returns the stream of a payment's states, which ends with its final state or with the error of `check`.
pub(super) fn updates(
    context: Arc<Context>,
    payment: OutgoingPayment,
    only_final: bool,
    check: fn(OutgoingPayment) -> Result<OutgoingPayment, Status>,
) -> Updates<Payment> {
    let shown = |context: &Context, payment: &OutgoingPayment| {
        context.sender.lnd_payment(&payment_for(payment, context.scope()))
    };
    let progress = (payment.end.is_none() && !only_final).then(|| {
        if shows_only_state(&payment, context.scope()) {
            stream::iter([shown(&context, &payment)]).boxed()
        } else {
            context.sender.progress_of(&payment).boxed()
        }
    });
    let last = async move { Ok(shown(&context, &check(final_state(&context, payment, true).await?)?)) };
    let last = last.boxed().shared();
    let progress = stream::iter(progress).flatten().map(Ok).take_until(last.clone());
    Updates::new(progress.chain(stream::once(last)))
}

pub(in crate::handlers::lnd) async fn track_payments(
    call: Call,
    request: TrackPaymentsRequest,
) -> Result<Updates<Payment>, Status> {
    require_complete(&call).await?;
    let Call { context, caller, .. } = call;
    let progress = (!request.no_inflight_updates).then(|| context.sender.progress_of_all(context.scope()));
    let (sequence, mut in_flight): (_, Vec<_>) = context.read(|state| {
        let dated = |payment| lnd_payment(&state.unscoped().cluster.calendar().dated_payment(payment));
        (state.unscoped().payment_sequence(), state.payments_in_flight().map(dated).collect())
    });
    context.sender.add_htlcs(&mut in_flight);
    // `None` marks the end of the events, and so of the whole stream.
    let (sender, scope) = (Arc::clone(&context.sender), context.scope());
    let events = events(context, sequence)
        .map_ok(move |(_, payment)| sender.lnd_payment(&payment_for(&payment, scope)))
        .map(Some)
        .chain(stream::iter([None]));
    let progress = stream::iter(progress).flatten().map(|payment| Some(Ok(payment)));
    let later = stream::select(events, progress).scan((), |(), update| future::ready(update));
    let is_wanted =
        move |payment: &Payment| !request.no_inflight_updates || payment.status() != PaymentStatus::InFlight;
    let all = stream::iter(in_flight)
        .map(Ok)
        .chain(later)
        .try_filter(move |payment| future::ready(is_wanted(payment)));
    Ok(Updates::new(all.map(move |update| {
        update.and_then(|payment| caller.may_read.then_some(payment).ok_or_else(permission_denied))
    })))
}

/// Returns the state of a payment that the cluster declined without a record.
pub(super) fn failed_payment(context: &Context, payment_hash: String) -> Payment {
    let now_s = seconds(context.wiring.clock.wall_ms());
    Payment {
        payment_hash,
        payment_preimage: hex::encode([0; 32]),
        creation_date: now_s,
        creation_time_ns: now_s.saturating_mul(1_000_000_000),
        status: PaymentStatus::Failed.into(),
        failure_reason: PaymentFailureReason::FailureReasonNoRoute.into(),
        ..Payment::default()
    }
}
