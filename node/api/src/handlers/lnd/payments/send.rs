//! `SendPaymentV2`.

use super::track::{self, failed_payment};
use super::{Call, Updates};
use crate::handlers::lnd::decode::decode;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::payments::earlier;
use crate::handlers::shared::payments::order::{hash_of, order};
use crate::handlers::shared::payments::outcome::{already_sent, audit, require_own};
use crate::handlers::shared::payments::unpayable::is_for_invoice;
use futures::{TryStreamExt as _, stream};
use mux_proto::lnrpc::Payment;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::{Failure, FailureReason, OutgoingPayment};
use mux_raft::types::PaymentHash;
use muxd_replica::sending::records::{failure, lnd_reason};
use muxd_replica::sending::{OpenCall, START_WITHIN, Started};
use tokio::time::sleep_until;
use tonic::Status;

const NO_BUDGET: &str = "this macaroon has no budget for outgoing payments: see `muxcli budget add`";
const NO_APPLICATION_BUDGET: &str =
    "this macaroon has no budget for outgoing payments: see `muxcli app set` and `muxcli app rotate`";
const NO_INVOICE: &str = "the cluster pays only invoices, and neither keysend nor AMP";

/// The result of a request to pay.
pub(super) enum Sent {
    Recorded(Box<OutgoingPayment>),
    /// The cluster does not make the payment, for this reason, and has verified that the hash is not paid.
    Declined(Failure),
}

pub(in crate::handlers::lnd) async fn send_payment(
    call: Call,
    request: SendPaymentRequest,
) -> Result<Updates<Payment>, Status> {
    match send(&call, request.clone()).await? {
        Sent::Recorded(payment) => {
            let mut open_call = request.cancelable.then(|| call.context.sender.cancel_on_drop(&payment));
            let updates = track::updates(call.context, *payment, request.no_inflight_updates, require_own);
            // After an error, it is this replica that ends the call.
            Ok(Updates::new(updates.inspect_err(move |_| open_call.take().map_or((), OpenCall::disarm))))
        }
        Sent::Declined(why) => Ok(Updates::new(stream::iter([Ok(declined(&call, request, &why))]))),
    }
}

pub(super) async fn send(call: &Call, request: SendPaymentRequest) -> Result<Sent, Status> {
    Box::pin(earlier::require_unsent(&call.context, &request.payment_request, &request.payment_hash)).await?;
    let Some(root_key) = call.caller.spending_key.filter(|_| is_for_invoice(&request)) else {
        let why = match (call.caller.spending_key, call.context.scope().application()) {
            (Some(_), _) => NO_INVOICE,
            (None, Some(_)) => NO_APPLICATION_BUDGET,
            (None, None) => NO_BUDGET,
        };
        let hash = hash_of(&call.context, &request.payment_request, &request.payment_hash);
        return decline(call, hash, failure(FailureReason::NoRoute, why)).await;
    };
    let order = order(&call.context, root_key, request)?;
    let (hash, deadline) = (order.hash, call.deadline.min(call.caller.arrived + START_WITHIN));
    crate::handlers::shared::context::record_payment_hash(&hash);
    match call.context.sender.start(order, deadline).await.map_err(ApiError::from)? {
        Started::Payment(payment) => {
            audit(&call.context, &call.audit, &payment);
            Ok(Sent::Recorded(payment))
        }
        Started::Declined(why) => decline(call, Some(hash), why).await,
        blocked @ (Started::InFlight | Started::Paid) => Err(already_sent(&blocked)),
    }
}

/// Fails a payment without a record, if the hash is neither paid nor in flight.
async fn decline(call: &Call, hash: Option<PaymentHash>, why: Failure) -> Result<Sent, Status> {
    if let Some((root_key, hash)) = call.caller.spending_key.zip(hash) {
        call.context.sender.note_declined(root_key, &hash);
        // No record excludes an earlier send of the caller, which another replica may still be starting.
        sleep_until(call.caller.arrived + START_WITHIN).await;
    }
    require_unpaid(call, hash).await?;
    metrics::counter!("mux_outgoing_declined_total").increment(1);
    // Log the reason, because LND's `Payment` message has no field for it.
    if call.quota().may_warn() {
        let application = call.context.application_name(call.context.scope().application());
        tracing::warn!(application, "failed an application's outgoing payment: {}", why.detail);
    }
    Ok(Sent::Declined(why))
}

/// Checks that a failure may be reported for this hash.
pub(super) async fn require_unpaid(call: &Call, hash: Option<PaymentHash>) -> Result<(), Status> {
    let Some(hash) = hash else { return Ok(()) };
    let (latest, records) = track::latest_with_records(call, hash).await?;
    if let Some(blocked) =
        latest.as_ref().and_then(Started::blocked_by).or_else(|| Started::blocked_at(&records))
    {
        return Err(already_sent(&blocked));
    }
    let silent = records.iter().find_map(|(node, record)| Some((node, record.as_ref().err()?)));
    silent.map_or(Ok(()), |(node, why)| Err(track::unknown_at(&call.context, node, why)))
}

fn declined(call: &Call, request: SendPaymentRequest, why: &Failure) -> Payment {
    let invoice = decode(call.context.config.network, &request.payment_request).ok();
    let invoice_msat = invoice.as_ref().map_or(0, |invoice| invoice.num_msat);
    let amounts = [invoice_msat, request.amt_msat, request.amt.saturating_mul(1_000)];
    let value_msat = amounts.into_iter().find(|amount| *amount > 0).unwrap_or(0);
    let hash = invoice.map_or_else(|| hex::encode(&request.payment_hash), |invoice| invoice.payment_hash);
    Payment {
        value: value_msat / 1_000,
        value_sat: value_msat / 1_000,
        value_msat,
        payment_request: request.payment_request,
        failure_reason: lnd_reason(why.reason).into(),
        ..failed_payment(&call.context, hash)
    }
}
