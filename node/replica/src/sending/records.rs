//! Converts between LND's payment messages and the cluster's records.

use super::core::{PaymentRecord, RecordStatus};
use super::paths::{BlindedPaths, explain_failure};
use bytes::Bytes;
use mux_proto::lndapi::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lndapi::lnrpc::payment::PaymentStatus;
use mux_proto::lndapi::lnrpc::{HtlcAttempt, Payment, PaymentFailureReason as LndReason};
use mux_proto::lndapi::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::{
    Attempt, AttemptRequest, AttemptTag, DETAIL_BYTES_MAX, Failure, FailureReason, HTLCS_BYTES_MAX, Outcome,
    OutgoingPayment, SendingCommand, Success,
};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{Msat, NodePubkey, Preimage};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_front_node::{TAG_RECORD, settled_msat};
use muxd_lightning::wrapper;
use prost::Message as _;

/// Creates a failure whose explanation fits into the Raft log. Applications read it, so it has no file paths.
pub fn failure(reason: FailureReason, detail: &str) -> Failure {
    let detail = muxd_common::server_paths::log_and_hide_paths(detail);
    Failure { reason, detail: detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned() }
}

/// Builds the message that an attempt sends to LND.
pub(super) fn send_request(
    payment: &OutgoingPayment,
    request: &AttemptRequest,
) -> Result<SendPaymentRequest, prost::DecodeError> {
    let mut message = SendPaymentRequest::decode(payment.order.options.as_slice())?;
    message.payment_request.clone_from(&payment.order.payment_request);
    message.fee_limit_msat = signed(payment.fee_limit_msat);
    message.timeout_seconds = request.timeout_s.into();
    // Without this, LND would ignore the gRPC deadline.
    message.cancelable = !planted(Mutant::SendNotCancelable);
    message.first_hop_custom_records.insert(TAG_RECORD, request.tag.0.to_vec().into());
    restrict_paths(&mut message, payment.amount_msat, request.node, &payment.attempts);
    Ok(message)
}

/// Adapts a message to the blinded paths that remain for a node after these attempts.
pub(super) fn restrict_paths(
    message: &mut SendPaymentRequest,
    amount: Msat,
    node: NodePubkey,
    attempts: &[Attempt],
) {
    let Ok(invoice) = message.payment_request.parse::<ForeignInvoice>() else { return };
    let paths = BlindedPaths::of(&invoice);
    let positions = paths.for_attempt(node, attempts);
    if (1..invoice.blinded_paths.len()).contains(&positions.len()) {
        message.payment_request = wrapper::with_paths(&invoice, &positions, &mut rand::rng());
    }
    if let Some(part_msat) = paths.part_msat(&positions, amount.0)
        && invoice.allows_parts()
        && (message.max_parts == 0 || part_msat.saturating_mul(message.max_parts.into()) >= amount.0)
        && !(1..part_msat).contains(&message.max_shard_size_msat)
    {
        message.max_shard_size_msat = part_msat;
    }
}

/// Returns the tag of the attempt that created LND's record, if the cluster did.
pub fn tag_of(payment: &Payment) -> Option<AttemptTag> {
    payment.first_hop_custom_records.get(&TAG_RECORD)?.as_ref().try_into().ok().map(AttemptTag)
}

/// Returns what the payee has received according to LND's record, which must have its hops.
pub fn sent_msat(payment: &Payment) -> Option<Msat> {
    settled_msat(payment)?.checked_sub(payment.fee_msat.try_into().ok()?).map(Msat)
}

/// Returns when a record's last HTLC was settled, by the node's clock.
pub fn settled_at_ms(payment: &Payment) -> u64 {
    let settled = payment.htlcs.iter().filter(|htlc| htlc.status() == HtlcStatus::Succeeded);
    settled.map(|htlc| htlc.resolve_time_ns).fold(payment.creation_time_ns, i64::max).unsigned_abs()
        / 1_000_000
}

/// Returns [`settled_at_ms`] for the end of an attempt, if its stored HTLCs have that time.
pub(super) fn settled_at_ms_of(end: &SendingCommand) -> Option<u64> {
    let SendingCommand::EndAttempt { outcome: Outcome::Succeeded(success), .. } = end else { return None };
    Some(settled_at_ms(&Payment::decode(success.htlcs.as_slice()).ok()?)).filter(|time_ms| *time_ms > 0)
}

pub(super) fn record(payment: Payment) -> PaymentRecord {
    let tag = tag_of(&payment);
    let status = match payment.status() {
        PaymentStatus::InFlight | PaymentStatus::Initiated => RecordStatus::InFlight {
            has_htlc: payment.htlcs.iter().any(|htlc| htlc.status() != HtlcStatus::Failed),
        },
        PaymentStatus::Succeeded => success(payment).map_or(RecordStatus::Invalid, RecordStatus::Succeeded),
        PaymentStatus::Failed => RecordStatus::Failed(failure_of(&payment)),
        PaymentStatus::Unknown => RecordStatus::Invalid,
    };
    PaymentRecord { tag, status }
}

fn success(payment: Payment) -> Option<Success> {
    let preimage = Preimage(hex::decode(&payment.payment_preimage).ok()?.try_into().ok()?);
    let fee_msat = Msat(payment.fee_msat.try_into().ok()?);
    Some(Success { preimage, fee_msat, htlcs: stored_htlcs(payment.htlcs), is_foreign: false })
}

/// Encodes the settled HTLCs without their preimage. If they are too large, keeps only the last hop of each route, and
/// then only the first HTLCs.
fn stored_htlcs(mut htlcs: Vec<HtlcAttempt>) -> Vec<u8> {
    htlcs.retain(|htlc| htlc.status() == HtlcStatus::Succeeded);
    htlcs.iter_mut().for_each(|htlc| htlc.preimage = Bytes::new());
    let mut stored = Payment { htlcs, ..Payment::default() };
    if stored.encoded_len() > HTLCS_BYTES_MAX {
        for route in stored.htlcs.iter_mut().filter_map(|htlc| htlc.route.as_mut()) {
            route.hops = route.hops.pop().into_iter().collect();
            route.hops.iter_mut().for_each(|hop| hop.custom_records.clear());
        }
    }
    while stored.encoded_len() > HTLCS_BYTES_MAX {
        stored.htlcs.pop();
    }
    stored.encode_to_vec()
}

fn failure_of(payment: &Payment) -> Failure {
    let in_path = explain_failure(&payment.htlcs);
    let (reason, detail) = match payment.failure_reason() {
        LndReason::FailureReasonTimeout => (FailureReason::Timeout, "the payment timed out"),
        LndReason::FailureReasonNoRoute => {
            (FailureReason::NoRoute, "no route was found within the fee limit")
        }
        LndReason::FailureReasonIncorrectPaymentDetails => {
            (FailureReason::IncorrectDetails, "the receiver refused the payment")
        }
        LndReason::FailureReasonInsufficientBalance => {
            (FailureReason::InsufficientBalance, "the front node's outbound liquidity is too low")
        }
        LndReason::FailureReasonCanceled => (FailureReason::Canceled, "the sending replica disconnected"),
        LndReason::FailureReasonError | LndReason::FailureReasonNone => {
            (FailureReason::Error, in_path.as_deref().unwrap_or("LND reported an error: see its log output"))
        }
    };
    failure(reason, detail)
}

/// Returns the reason that LND's API shows.
pub fn lnd_reason(reason: FailureReason) -> LndReason {
    match reason {
        FailureReason::Timeout | FailureReason::Fenced => LndReason::FailureReasonTimeout,
        FailureReason::NoRoute => LndReason::FailureReasonNoRoute,
        FailureReason::IncorrectDetails => LndReason::FailureReasonIncorrectPaymentDetails,
        FailureReason::InsufficientBalance | FailureReason::OverBudget => {
            LndReason::FailureReasonInsufficientBalance
        }
        // Older clients do not know FAILURE_REASON_CANCELED.
        FailureReason::Error | FailureReason::Refused | FailureReason::Canceled | FailureReason::Resolved => {
            LndReason::FailureReasonError
        }
    }
}

/// Returns a payment as LND's API shows it.
pub fn lnd_payment(payment: &OutgoingPayment) -> Payment {
    let (value_msat, created_ms) = (signed(payment.amount_msat), signed(Msat(payment.created_at_ms)));
    let shown = Payment {
        payment_hash: payment.hash.to_string(),
        payment_preimage: hex::encode([0; 32]),
        payment_request: payment.order.payment_request.clone(),
        payment_index: payment.index,
        value: value_msat / 1_000,
        value_sat: value_msat / 1_000,
        value_msat,
        creation_date: created_ms / 1_000,
        creation_time_ns: created_ms.saturating_mul(1_000_000),
        status: PaymentStatus::InFlight.into(),
        ..Payment::default()
    };
    match payment.outcome() {
        None => shown,
        Some(Outcome::Failed(failure)) => Payment {
            status: PaymentStatus::Failed.into(),
            failure_reason: lnd_reason(failure.reason).into(),
            ..shown
        },
        Some(Outcome::Succeeded(success)) => {
            let mut htlcs = Payment::decode(success.htlcs.as_slice()).unwrap_or_default().htlcs;
            htlcs.iter_mut().for_each(|htlc| htlc.preimage = success.preimage.0.to_vec().into());
            let fee_msat = signed(success.fee_msat);
            Payment {
                status: PaymentStatus::Succeeded.into(),
                payment_preimage: hex::encode(success.preimage.0),
                fee: fee_msat / 1_000,
                fee_sat: fee_msat / 1_000,
                fee_msat,
                htlcs,
                ..shown
            }
        }
    }
}

fn signed(amount: Msat) -> i64 {
    i64::try_from(amount.0).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lndapi::lnrpc::{Hop, Route};

    #[test]
    fn a_stored_failure_has_no_file_path() {
        let stored =
            failure(FailureReason::Refused, "cannot use the paying macaroon /etc/mux/pay.macaroon: gone");
        assert_eq!(stored.detail, "cannot use the paying macaroon [details are in the replica's log output]");
    }

    #[test]
    fn the_routes_of_a_payment_in_many_parts_fit_into_an_entry() {
        let htlc = |hops: u64| HtlcAttempt {
            status: HtlcStatus::Succeeded.into(),
            preimage: vec![7; 32].into(),
            route: Some(Route {
                hops: (1..=hops)
                    .map(|chan_id| Hop { chan_id, pub_key: "02".repeat(33), ..Hop::default() })
                    .collect(),
                ..Route::default()
            }),
            ..HtlcAttempt::default()
        };
        for (parts, hops_kept, are_all_kept) in [(2, 9, true), (16, 1, true), (1_000, 1, false)] {
            let bytes = stored_htlcs(vec![htlc(9); parts]);
            assert!(bytes.len() <= HTLCS_BYTES_MAX);
            let htlcs = Payment::decode(bytes.as_slice()).unwrap().htlcs;
            let hops = &htlcs[0].route.as_ref().unwrap().hops;
            assert_eq!((hops.len(), hops.last().unwrap().chan_id), (hops_kept, 9));
            assert_eq!(htlcs.len() == parts, are_all_kept);
            assert!(htlcs[0].preimage.is_empty());
        }
    }
}
