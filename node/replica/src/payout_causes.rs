//! Where an outgoing payment went, why an attempt failed, and what to do about it.

use lightning_invoice::SignedRawBolt11Invoice;
use mux_proto::lnrpc::Payment;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::{Cause, DETAIL_BYTES_MAX, Failure, FailureReason, Outcome, OutgoingPayment};
use mux_raft::types::NodePubkey;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use prost::Message as _;

const fn remedy_for(cause: Cause) -> &'static str {
    use FailureReason as Reason;
    match cause {
        Cause::Hop | Cause::Path(_) => {
            "Send it again later or in a smaller amount, or ask the receiver to check its channels and inbound liquidity."
        }
        Cause::NoRoute | Cause::CallerFee => {
            "Send it again with a higher fee limit, or check that the receiver is reachable."
        }
        Cause::BudgetFee => {
            "Raise the budget's fee limit with `muxcli app set` or `muxcli budget set`, or check that the receiver is reachable."
        }
        Cause::Other(Reason::OverBudget) => {
            "Wait, or raise the budget with `muxcli app set` or `muxcli budget set`."
        }
        Cause::Cap => "Lower the fee limit, wait, or raise the cap in [sending] of the node's proxy.toml.",
        Cause::Waited | Cause::Restricted => {
            "Send it again when fewer of this budget's payments are in flight."
        }
        Cause::Disabled => "Enable the node with `muxcli front-node enable`, and send it again.",
        Cause::Other(Reason::InsufficientBalance) => "Add outbound liquidity to a paying node.",
        Cause::Other(Reason::IncorrectDetails) => "Ask the receiver for a new invoice.",
        Cause::Other(Reason::Resolved) => {
            "Check on the front node that it was not paid before you send it again."
        }
        _ => "Check the paying nodes with `muxcli payment status`, and send it again.",
    }
}

/// Creates a failure whose explanation fits into the Raft log. Applications read it, so it has no file paths.
pub fn failure(reason: FailureReason, detail: &str) -> Failure {
    let detail = muxd_common::server_paths::log_and_hide_paths(detail);
    let detail = detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned();
    Failure { reason, detail, cause: Some(Cause::Other(reason)) }
}

/// Creates a failure with this cause, whose explanation ends with `more`.
pub(crate) fn failure_with(cause: Cause, more: &str) -> Failure {
    let Failure { reason, detail, cause } = cause.failure();
    Failure { cause, ..failure(reason, &(detail + more)) }
}

/// Returns the cause for a blinded path that failed.
pub(crate) fn of_path(key: &[u8]) -> Cause {
    Cause::Path(key.first_chunk().copied().map_or(0, u64::from_be_bytes))
}

/// Returns the description in a payment's request.
pub fn description(payment: &OutgoingPayment) -> Option<String> {
    let invoice = payment.order.payment_request.parse::<SignedRawBolt11Invoice>().ok()?;
    Some(invoice.raw_invoice().description()?.as_inner().0.clone())
}

/// Returns a payment's destination, unless blinded paths hide it or retention has removed it.
pub fn payee(payment: &OutgoingPayment) -> Option<NodePubkey> {
    if let Ok(invoice) = ForeignInvoice::stored(&payment.order.payment_request) {
        return invoice.blinded_paths.is_empty().then(|| NodePubkey(invoice.payee.serialize()));
    }
    let ordered = || SendPaymentRequest::decode(&*payment.order.options).ok()?.dest.as_ref().try_into().ok();
    ordered().map(NodePubkey).or_else(|| {
        let htlc = Payment::decode(payment.success()?.htlcs.as_slice()).ok()?.htlcs.pop()?;
        htlc.route?.hops.pop()?.pub_key.parse().ok()
    })
}

/// Returns what to do about a failed payment: one sentence for each different cause, the last one first.
pub fn remedy(payment: &OutgoingPayment) -> Option<String> {
    let Outcome::Failed(last) = payment.outcome()? else { return None };
    if last.reason == FailureReason::CanceledByCaller {
        return Some("Send it again, and keep the call open or leave out `cancelable`.".to_owned());
    }
    let earlier = payment.attempts.iter().rev().filter_map(|attempt| attempt.failure.as_ref());
    let mut sentences = Vec::new();
    for sentence in [last].into_iter().chain(earlier).map(|failure| remedy_for(failure.cause())) {
        sentences.extend((!sentences.contains(&sentence)).then_some(sentence));
    }
    Some(sentences.join(" "))
}
