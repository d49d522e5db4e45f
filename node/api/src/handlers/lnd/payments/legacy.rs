//! The payment calls of LND 0.20 and earlier, and the calls that send along a given route, which always fail.

use super::send::{self, Sent, require_unpaid};
use super::{Call, Updates, track};
use crate::handlers::lnd::decode::decode;
use crate::handlers::shared::payments::order::{amount, hash_of};
use crate::handlers::shared::payments::outcome::{final_state, require_own};
use bytes::Bytes;
use futures::TryStreamExt as _;
use mux_proto::lnrpc::fee_limit::Limit;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{self, Payment, PaymentFailureReason as Reason, SendResponse};
use mux_proto::routerrpc::{self, PaymentState};
use mux_raft::machine::sending::Outcome;
use muxd_replica::sending::records::lnd_payment;
use tonic::Status;

/// Up to this amount, LND's default fee limit is the amount itself. Above it, the limit is 5 %.
const FULL_FEE_MSAT_MAX: i64 = 1_000_000;

pub(super) const NO_PATH: &str = "unable to find a path to destination";

pub(in crate::handlers::lnd) async fn send_payment_sync(
    call: Call,
    request: lnrpc::SendRequest,
) -> Result<SendResponse, Status> {
    let named = hash_bytes(request.payment_hash, &request.payment_hash_string);
    let hash = hash_of(&call.context, &request.payment_request, &named);
    let invoice_msat =
        decode(call.context.config.network, &request.payment_request).map_or(0, |one| one.num_msat);
    // Unlike `SendPaymentV2`, this call ignores an amount if the invoice has one.
    let amt_msat = if invoice_msat > 0 { 0 } else { amount(request.amt, request.amt_msat)?.0.cast_signed() };
    let translated = routerrpc::SendPaymentRequest {
        payment_hash: if request.payment_request.is_empty() { named.clone() } else { Bytes::new() },
        payment_request: request.payment_request,
        amt_msat,
        fee_limit_msat: fee_limit(
            request.fee_limit.and_then(|limit| limit.limit),
            invoice_msat.max(amt_msat),
        ),
        outgoing_chan_id: request.outgoing_chan_id,
        cltv_limit: i32::try_from(request.cltv_limit).unwrap_or(i32::MAX),
        dest_custom_records: request.dest_custom_records,
        last_hop_pubkey: request.last_hop_pubkey,
        allow_self_payment: request.allow_self_payment,
        ..routerrpc::SendPaymentRequest::default()
    };
    let payment_hash = hash.map_or(named, |hash| hash.0.to_vec().into());
    let response = SendResponse { payment_hash, ..SendResponse::default() };
    let payment = match send::send(&call, translated).await? {
        Sent::Declined(why) => {
            return Ok(SendResponse { payment_error: format!("{NO_PATH}: {}", why.detail), ..response });
        }
        // Clients of this call often refund after any error, so it waits for a lost quorum to return.
        Sent::Recorded(payment) => require_own(final_state(&call.context, *payment, false).await?)?,
    };
    let shown = lnd_payment(&payment);
    if let Some(Outcome::Failed(failure)) = payment.outcome() {
        let payment_error = format!("{}: {}", error_text(shown.failure_reason()), failure.detail);
        return Ok(SendResponse { payment_error, ..response });
    }
    let first = shown.htlcs.first().and_then(|htlc| htlc.route.clone()).unwrap_or_default();
    let total_amt_msat = shown.value_msat.saturating_add(shown.fee_msat);
    let route = lnrpc::Route {
        total_fees: shown.fee_sat,
        total_fees_msat: shown.fee_msat,
        total_amt: total_amt_msat / 1_000,
        total_amt_msat,
        ..first
    };
    Ok(SendResponse { payment_preimage: preimage(&shown), payment_route: Some(route), ..response })
}

pub(super) fn fee_limit(limit: Option<Limit>, amount_msat: i64) -> i64 {
    match limit {
        Some(Limit::Fixed(sat)) => sat.saturating_mul(1_000),
        Some(Limit::FixedMsat(msat)) => msat,
        Some(Limit::Percent(percent)) => amount_msat.saturating_mul(percent) / 100,
        None if amount_msat <= FULL_FEE_MSAT_MAX => amount_msat,
        None => amount_msat / 20,
    }
}

fn error_text(reason: Reason) -> &'static str {
    match reason {
        Reason::FailureReasonTimeout => "timeout",
        Reason::FailureReasonNoRoute => "no_route",
        Reason::FailureReasonIncorrectPaymentDetails => "incorrect_payment_details",
        Reason::FailureReasonInsufficientBalance => "insufficient_balance",
        Reason::FailureReasonError | Reason::FailureReasonCanceled | Reason::FailureReasonNone => "error",
    }
}

fn preimage(payment: &Payment) -> Bytes {
    hex::decode(&payment.payment_preimage).unwrap_or_default().into()
}

/// Returns the payment hash of a request, which may be given as bytes or as hex.
fn hash_bytes(hash: Bytes, hash_hex: &str) -> Bytes {
    if hash_hex.is_empty() { hash } else { hex::decode(hash_hex).unwrap_or_default().into() }
}

pub(in crate::handlers::lnd) async fn send_payment(
    call: Call,
    request: routerrpc::SendPaymentRequest,
) -> Result<Updates<routerrpc::PaymentStatus>, Status> {
    Ok(Updates::new(send::send_payment(call, request).await?.map_ok(status)))
}

pub(in crate::handlers::lnd) async fn track_payment(
    call: Call,
    request: routerrpc::TrackPaymentRequest,
) -> Result<Updates<routerrpc::PaymentStatus>, Status> {
    Ok(Updates::new(track::track_payment(call, request).await?.map_ok(status)))
}

fn status(payment: Payment) -> routerrpc::PaymentStatus {
    let state = match (payment.status(), payment.failure_reason()) {
        (PaymentStatus::Succeeded, _) => PaymentState::Succeeded,
        (PaymentStatus::Failed, Reason::FailureReasonTimeout) => PaymentState::FailedTimeout,
        (PaymentStatus::Failed, Reason::FailureReasonNoRoute) => PaymentState::FailedNoRoute,
        (PaymentStatus::Failed, Reason::FailureReasonIncorrectPaymentDetails) => {
            PaymentState::FailedIncorrectPaymentDetails
        }
        (PaymentStatus::Failed, Reason::FailureReasonInsufficientBalance) => {
            PaymentState::FailedInsufficientBalance
        }
        (PaymentStatus::Failed, _) => PaymentState::FailedError,
        _ => PaymentState::InFlight,
    };
    let preimage = if state == PaymentState::Succeeded { preimage(&payment) } else { Bytes::new() };
    routerrpc::PaymentStatus { state: state.into(), preimage, htlcs: payment.htlcs }
}

/// Returns the failed HTLC attempt that LND reports when it has no channel to the first hop.
pub(in crate::handlers::lnd) async fn send_to_route_v2(
    call: Call,
    request: routerrpc::SendToRouteRequest,
) -> Result<lnrpc::HtlcAttempt, Status> {
    require_unpaid(&call, request.payment_hash.as_ref().try_into().ok()).await?;
    let code = lnrpc::failure::FailureCode::UnknownNextPeer.into();
    Ok(lnrpc::HtlcAttempt {
        status: lnrpc::htlc_attempt::HtlcStatus::Failed.into(),
        failure: Some(lnrpc::Failure { code, failure_source_index: 0, ..Default::default() }),
        ..lnrpc::HtlcAttempt::default()
    })
}

pub(in crate::handlers::lnd) async fn send_to_route(
    call: Call,
    request: routerrpc::SendToRouteRequest,
) -> Result<routerrpc::SendToRouteResponse, Status> {
    Ok(routerrpc::SendToRouteResponse {
        failure: send_to_route_v2(call, request).await?.failure,
        ..Default::default()
    })
}

pub(in crate::handlers::lnd) async fn send_to_route_sync(
    call: Call,
    request: lnrpc::SendToRouteRequest,
) -> Result<SendResponse, Status> {
    let payment_hash = hash_bytes(request.payment_hash, &request.payment_hash_string);
    require_unpaid(&call, payment_hash.as_ref().try_into().ok()).await?;
    let payment_error = format!("{NO_PATH}: the cluster does not send along a given route");
    Ok(SendResponse { payment_error, payment_hash, ..SendResponse::default() })
}
