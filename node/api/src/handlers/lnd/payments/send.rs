//! `SendPaymentV2` and `EstimateRouteFee`.

use super::order::{hash_of, order};
use super::track::{self, failed_payment};
use super::{Call, Updates, blinded_fee};
use crate::handlers::error::ApiError;
use crate::handlers::lnd::decode::decode;
use futures::{FutureExt as _, stream};
use mux_proto::lndapi::lnrpc::{Payment, PaymentFailureReason};
use mux_proto::lndapi::routerrpc::{RouteFeeRequest, RouteFeeResponse, SendPaymentRequest};
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_common::input::payment_request::bolt12_error;
use muxd_replica::sending::{START_WITHIN, Started};
use tonic::Status;

const NO_BUDGET: &str = "this macaroon has no budget for outgoing payments: see `muxcli budget add`";
const NO_APPLICATION_BUDGET: &str =
    "this macaroon has no budget for outgoing payments: see `muxcli app set` and `muxcli app rotate`";
const NO_INVOICE: &str = "the cluster pays only BOLT 11 invoices";

/// The result of a request to pay.
pub(super) enum Sent {
    Recorded(Box<OutgoingPayment>),
    /// The cluster does not make the payment, for this reason, and has verified that the hash is not paid.
    Declined(&'static str),
}

pub(in crate::handlers::lnd) async fn send_payment(
    call: Call,
    request: SendPaymentRequest,
) -> Result<Updates<Payment>, Status> {
    match send(&call, request.clone()).await? {
        Sent::Recorded(payment) => Ok(track::updates(call.context, *payment, request.no_inflight_updates)),
        Sent::Declined(_) => Ok(Updates::new(stream::iter([Ok(declined(&call, request))]))),
    }
}

pub(super) async fn send(call: &Call, request: SendPaymentRequest) -> Result<Sent, Status> {
    let Some(root_key) = call.caller.spending_key.filter(|_| !request.payment_request.is_empty()) else {
        require_unpaid(call, hash_of(&call.context, &request.payment_request, &request.payment_hash)).await?;
        let why = match (call.caller.spending_key, call.context.scope().application()) {
            (Some(_), _) => NO_INVOICE,
            (None, Some(_)) => NO_APPLICATION_BUDGET,
            (None, None) => NO_BUDGET,
        };
        // Log the reason, because LND's `Payment` message has no field for it.
        tracing::warn!("failed an application's outgoing payment: {why}");
        return Ok(Sent::Declined(why));
    };
    let order = order(&call.context, root_key, request)?;
    crate::handlers::context::record_payment_hash(&order.hash);
    let deadline = call.deadline.min(call.caller.arrived + START_WITHIN);
    let started = call.context.sender.start(order, deadline).await.map_err(ApiError::from)?;
    recorded(started).map(Sent::Recorded)
}

/// Returns the call's own payment, or LND's error for a hash that another call has sent.
fn recorded(started: Started) -> Result<Box<OutgoingPayment>, Status> {
    match started {
        Started::Payment(payment) => Ok(payment),
        Started::InFlight => Err(Status::already_exists("payment is in transition")),
        Started::Paid => Err(Status::already_exists("invoice is already paid")),
    }
}

/// Checks that a failure may be reported for this hash.
pub(super) async fn require_unpaid(call: &Call, hash: Option<PaymentHash>) -> Result<(), Status> {
    let Some(hash) = hash else { return Ok(()) };
    let (latest, records) = track::latest_with_records(call, hash).await?;
    if let Some(blocked) =
        latest.as_ref().and_then(Started::blocked_by).or_else(|| Started::blocked_at(&records))
    {
        return recorded(blocked).map(drop);
    }
    let silent = records.iter().find_map(|(node, record)| Some((node, record.as_ref().err()?)));
    silent.map_or(Ok(()), |(node, why)| Err(track::unknown_at(&call.context, node, why)))
}

fn declined(call: &Call, request: SendPaymentRequest) -> Payment {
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
        ..failed_payment(&call.context, hash)
    }
}

/// Asks the healthy paying nodes in the order of their balances, until one finds a route.
pub(in crate::handlers::lnd) async fn estimate_route_fee(
    call: Call,
    request: RouteFeeRequest,
) -> Result<RouteFeeResponse, Status> {
    if let Some(error) = bolt12_error(&request.payment_request) {
        return Err(Status::unknown(error.to_string()));
    }
    let Some(nodes) = call.context.sender.nodes() else {
        return Err(Status::failed_precondition("sending is off: add [[paying_nodes]] to the configuration"));
    };
    let mut usable = nodes.status(call.context.consensus.state());
    usable.retain(|node| node.connected && !node.disabled && node.problem.is_empty());
    usable.sort_by_key(|node| std::cmp::Reverse(node.outbound_msat));
    let blinded = decode(call.context.config.network, &request.payment_request).ok().filter(|invoice| {
        request.dest.is_empty() && invoice.num_msat > 0 && !invoice.blinded_paths.is_empty()
    });
    let mut result = Err(Status::unavailable("no paying node is available"));
    for node in usable.iter().filter_map(|node| NodePubkey::try_from(node.pub_key.as_ref()).ok()) {
        let Ok(client) = nodes.client(&node).await else { continue };
        let estimate = match &blinded {
            Some(invoice) => blinded_fee::estimate(invoice, node, |leg| client.estimate(leg)).boxed(),
            None => client.estimate(request.clone()).boxed(),
        };
        let estimate = call.context.stop.run_until_cancelled(estimate).await;
        let estimate = estimate.ok_or_else(|| Status::unavailable("this replica is shutting down"))?;
        result = estimate.map_err(|status| Status::new(status.code(), status.message()));
        if result
            .as_ref()
            .is_ok_and(|found| found.failure_reason() == PaymentFailureReason::FailureReasonNone)
        {
            break;
        }
    }
    result
}
