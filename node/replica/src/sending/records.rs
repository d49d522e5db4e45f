//! Converts between LND's payment messages and the cluster's records.

use super::core::{PaymentRecord, RecordStatus};
use super::nodes::describe;
use super::paths::{BlindedPaths, explain_failure};
pub use crate::payout_causes::failure;
use crate::payout_causes::{failure_with, payee};
use bytes::Bytes;
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{Hop, HtlcAttempt, Payment, PaymentFailureReason as LndReason, Route};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::receiving::internal::INTERNAL_CHAN_ID;
use mux_raft::machine::sending::{
    Attempt, AttemptRequest, AttemptTag, Cause, Failure, FailureReason, HTLCS_BYTES_MAX, Outcome,
    OutgoingPayment, SendingCommand, Success,
};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{Msat, NodePubkey, Preimage};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_front_node::{PROXY_STOPS, TAG_RECORD, settled_msat};
use muxd_lightning::wrapper;
use prost::Message as _;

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
    let Ok(invoice) = ForeignInvoice::stored(&message.payment_request) else { return };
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

/// Removes the paying node's key and its channels' data from an HTLC that applications see.
pub(super) fn hide_paying_node(htlc: &mut HtlcAttempt) {
    if let Some(route) = &mut htlc.route {
        (route.source_pub_key, route.custom_channel_data) = Default::default();
    }
    if let Some(failure) = &mut htlc.failure {
        failure.channel_update = None;
    }
}

/// Encodes the settled HTLCs without their preimage. If they are too large, keeps only the last hop of each route, and
/// then only the first HTLCs.
fn stored_htlcs(mut htlcs: Vec<HtlcAttempt>) -> Vec<u8> {
    htlcs.retain(|htlc| htlc.status() == HtlcStatus::Succeeded);
    htlcs.iter_mut().for_each(|htlc| htlc.preimage = Bytes::new());
    htlcs.iter_mut().for_each(hide_paying_node);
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
    let hop = failed_hop(&payment.htlcs);
    let (reason, detail) = match payment.failure_reason() {
        LndReason::FailureReasonTimeout => (FailureReason::Timeout, "the payment timed out"),
        LndReason::FailureReasonNoRoute => {
            return hop.map_or_else(|| Cause::NoRoute.failure(), |hop| failure_with(Cause::Hop, &hop));
        }
        LndReason::FailureReasonIncorrectPaymentDetails => {
            (FailureReason::IncorrectDetails, "the receiver refused the payment")
        }
        LndReason::FailureReasonInsufficientBalance => {
            (FailureReason::InsufficientBalance, "the front node's outbound liquidity is too low")
        }
        LndReason::FailureReasonCanceled => {
            (FailureReason::Canceled, "the call to LND ended before the payment did")
        }
        LndReason::FailureReasonError | LndReason::FailureReasonNone => match explain_failure(&payment.htlcs)
        {
            Some(in_path) => return in_path.failure(),
            None => (FailureReason::Error, "LND reported an error: see its log output"),
        },
    };
    failure(
        reason,
        &hop.map_or_else(|| detail.to_owned(), |hop| format!("{detail}; the last HTLC failed{hop}")),
    )
}

/// Describes where and why the last HTLC failed.
fn failed_hop(htlcs: &[HtlcAttempt]) -> Option<String> {
    let last = htlcs.iter().filter(|htlc| htlc.failure.is_some()).max_by_key(|htlc| htlc.resolve_time_ns)?;
    let (hops, failure) = (&last.route.as_ref()?.hops, last.failure.as_ref()?);
    // The paying node has the index 0, and is not among the hops.
    let (at, code) = (usize::try_from(failure.failure_source_index).ok()?, failure.code().as_str_name());
    let node = at.checked_sub(1).map_or(Some("the front node"), |at| Some(&hops.get(at)?.pub_key))?;
    Some(match hops.get(at) {
        Some(next) => format!(" with {code} at hop {at} of {}: {node}, channel {}", hops.len(), next.chan_id),
        None => format!(" with {code} at the receiver"),
    })
}

/// Returns the failure of an attempt whose request LND or its proxy has refused.
pub(super) fn refusal(status: &tonic::Status) -> Failure {
    let detail = describe(status);
    let causes = [
        (PROXY_STOPS, Cause::ProxyStops),
        ("sending.payment_max_sat", Cause::Cap),
        ("sending.day_max_sat", Cause::Cap),
    ];
    let cause = causes.into_iter().find_map(|(words, cause)| detail.contains(words).then_some(cause));
    let refused = failure(FailureReason::Refused, &detail);
    Failure { cause: cause.or(refused.cause), ..refused }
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
        FailureReason::CanceledByCaller => LndReason::FailureReasonCanceled,
        // Clients that cannot cancel may not know FAILURE_REASON_CANCELED.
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
        htlcs: Vec::from_iter(
            (payment.is_internal() && payment.end.is_none()).then(|| summary_htlc(payment, 0)),
        ),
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
            let fee_msat = signed(success.fee_msat);
            htlcs.extend(htlcs.is_empty().then(|| summary_htlc(payment, fee_msat)));
            htlcs.iter_mut().for_each(|htlc| htlc.preimage = success.preimage.0.to_vec().into());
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

/// Stands for the HTLCs that retention has removed or an operator has resolved, because clients need one that succeeded.
/// It is also the HTLC of an internal payment.
fn summary_htlc(payment: &OutgoingPayment, fee_msat: i64) -> HtlcAttempt {
    let (status, sent_msat) = match payment.end {
        Some(_) => (HtlcStatus::Succeeded, payment.sent_msat()),
        None => (HtlcStatus::InFlight, payment.amount_msat),
    };
    let (sent_msat, ns) = (signed(sent_msat), |ms| signed(Msat(ms)).saturating_mul(1_000_000));
    let total_amt_msat = sent_msat.saturating_add(fee_msat);
    let pub_key = payee(payment).unwrap_or(NodePubkey([0; 33])).to_string();
    let hop =
        Hop { pub_key, amt_to_forward: sent_msat / 1_000, amt_to_forward_msat: sent_msat, ..Hop::default() };
    let (total_amt, total_fees) = (total_amt_msat / 1_000, fee_msat / 1_000);
    HtlcAttempt {
        status: status.into(),
        route: Some(Route {
            hops: vec![Hop { chan_id: if payment.is_internal() { INTERNAL_CHAN_ID } else { 0 }, ..hop }],
            total_amt,
            total_amt_msat,
            total_fees,
            total_fees_msat: fee_msat,
            ..Route::default()
        }),
        attempt_time_ns: ns(payment.created_at_ms),
        resolve_time_ns: ns(payment.end.as_ref().map_or(0, |end| end.time_ms)),
        ..HtlcAttempt::default()
    }
}

fn signed(amount: Msat) -> i64 {
    i64::try_from(amount.0).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_success_without_stored_htlcs_shows_one_that_succeeded() {
        let success =
            Success { preimage: Preimage([1; 32]), fee_msat: Msat(7), htlcs: Vec::new(), is_foreign: false };
        let payment = crate::sending::core::tests::payment(1, Some(Outcome::Succeeded(success)));
        let [htlc] = &lnd_payment(&payment).htlcs[..] else { panic!("not one HTLC") };
        assert_eq!((htlc.status(), &htlc.preimage[..]), (HtlcStatus::Succeeded, &[1; 32][..]));
        assert_eq!(sent_msat(&lnd_payment(&payment)), Some(payment.amount_msat));
    }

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
                source_pub_key: "03".repeat(33),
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
            assert_eq!(htlcs[0].route.as_ref().unwrap().source_pub_key, "");
        }
    }
}
