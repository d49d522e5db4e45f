//! Where an outgoing payment went, why an attempt failed, and what to do about it.
//!
//! The Raft log stores a [`Failure`]: a coarse reason and a sentence. Only this module reads the sentence.

use mux_proto::lnrpc::Payment;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::{DETAIL_BYTES_MAX, Failure, FailureReason, Outcome, OutgoingPayment};
use mux_raft::types::NodePubkey;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use muxd_front_node::PROXY_STOPS;
use prost::Message as _;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Unreachable,
    ProxyStops,
    /// The request expired, or was refused, while the node did not answer.
    TooSlow,
    /// The attempt waited for HTLC slots, and sent nothing.
    Waited,
    /// The attempt waited for a disabled node, and sent nothing.
    Disabled,
    /// LND found no route with the HTLC slots that the attempt had.
    Restricted,
    /// The attempt only tracked another client's payment.
    OtherClient,
    /// A blinded path failed, whose key begins with these bytes.
    Path(u64),
    Hop,
    /// LND tried no route. [`Self::CallerFee`] and [`Self::BudgetFee`] also say whose fee limit applied.
    NoRoute,
    CallerFee,
    BudgetFee,
    Cap,
    Other(FailureReason),
}

/// The words by which each cause is stored. The Raft log keeps them, so never change them.
const STORED: [(Cause, FailureReason, &str); 13] = [
    (Cause::Unreachable, FailureReason::Refused, "the front node is unreachable"),
    (Cause::ProxyStops, FailureReason::Refused, PROXY_STOPS),
    (Cause::TooSlow, FailureReason::Timeout, "the front node did not answer in time"),
    (Cause::Waited, FailureReason::Refused, "the payment had to wait for its budget's share of HTLC slots"),
    (Cause::Disabled, FailureReason::Timeout, "the payment had to wait, because the front node was disabled"),
    (Cause::Restricted, FailureReason::Refused, "no route was found within the budget's share of HTLC slots"),
    (
        Cause::OtherClient,
        FailureReason::Refused,
        "another client's payment of the invoice failed on the front node",
    ),
    (Cause::Hop, FailureReason::NoRoute, "the last HTLC failed"),
    (Cause::NoRoute, FailureReason::NoRoute, "no route was found within the fee limit"),
    (Cause::CallerFee, FailureReason::NoRoute, "no route was found within the caller's fee limit"),
    (Cause::BudgetFee, FailureReason::NoRoute, "no route was found within the budget's fee limit"),
    (Cause::Cap, FailureReason::Refused, "sending.payment_max_sat"),
    (Cause::Cap, FailureReason::Refused, "sending.day_max_sat"),
];
const PATH: (&str, &str) =
    ("the receiver's blinded path ", " failed: the receiver may be offline or lack liquidity");

impl Cause {
    pub(crate) fn of(Failure { reason, detail }: &Failure) -> Self {
        let key = detail
            .strip_prefix(PATH.0)
            .and_then(|rest| u64::from_str_radix(rest.strip_suffix(PATH.1)?, 16).ok());
        let stored = || STORED.iter().find(|(_, own, words)| own == reason && detail.contains(words));
        key.map(Self::Path).or_else(|| Some(stored()?.0)).unwrap_or(Self::Other(*reason))
    }

    pub(crate) fn of_path(key: &[u8]) -> Self {
        Self::Path(key.first_chunk().copied().map_or(0, u64::from_be_bytes))
    }

    /// Returns the stored form, whose sentence ends with `more`.
    pub(crate) fn failure_with(self, more: &str) -> Failure {
        match (self, STORED.iter().find(|(cause, ..)| *cause == self)) {
            (_, Some((_, reason, words))) => failure(*reason, &format!("{words}{more}")),
            (Self::Other(reason), None) => failure(reason, more),
            (Self::Path(key), None) => {
                failure(FailureReason::Error, &format!("{}{key:016x}{}", PATH.0, PATH.1))
            }
            (_, None) => unreachable!("{self:?} has no stored form"),
        }
    }

    pub(crate) fn failure(self) -> Failure {
        self.failure_with("")
    }

    const fn remedy(self) -> &'static str {
        use FailureReason as Reason;
        match self {
            Self::Hop | Self::Path(_) => {
                "Send it again later or in a smaller amount, or ask the receiver to check its channels and inbound liquidity."
            }
            Self::NoRoute | Self::CallerFee => {
                "Send it again with a higher fee limit, or check that the receiver is reachable."
            }
            Self::BudgetFee => {
                "Raise the budget's fee limit with `muxcli app set` or `muxcli budget set`, or check that the receiver is reachable."
            }
            Self::Other(Reason::OverBudget) => {
                "Wait, or raise the budget with `muxcli app set` or `muxcli budget set`."
            }
            Self::Cap => "Lower the fee limit, wait, or raise the cap in [sending] of the node's proxy.toml.",
            Self::Waited | Self::Restricted => {
                "Send it again when fewer of this budget's payments are in flight."
            }
            Self::Disabled => "Enable the node with `muxcli front-node enable`, and send it again.",
            Self::Other(Reason::InsufficientBalance) => "Add outbound liquidity to a paying node.",
            Self::Other(Reason::IncorrectDetails) => "Ask the receiver for a new invoice.",
            Self::Other(Reason::Resolved) => {
                "Check on the front node that it was not paid before you send it again."
            }
            _ => "Check the paying nodes with `muxcli payment status`, and send it again.",
        }
    }
}

/// Creates a failure whose explanation fits into the Raft log. Applications read it, so it has no file paths.
pub fn failure(reason: FailureReason, detail: &str) -> Failure {
    let detail = muxd_common::server_paths::log_and_hide_paths(detail);
    Failure { reason, detail: detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned() }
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
    for sentence in [last].into_iter().chain(earlier).map(|failure| Cause::of(failure).remedy()) {
        sentences.extend((!sentences.contains(&sentence)).then_some(sentence));
    }
    Some(sentences.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_cause_survives_the_log_and_released_sentences_keep_their_meaning() {
        for cause in STORED
            .map(|(cause, ..)| cause)
            .into_iter()
            .chain([Cause::Path(2), Cause::Other(FailureReason::Fenced)])
        {
            assert_eq!(Cause::of(&cause.failure()), cause);
        }
        let stops = "the front node answered: the proxy refused the payment: this proxy process is stopping";
        assert_eq!(Cause::of(&failure(FailureReason::Refused, stops)), Cause::ProxyStops);
        let path = "the receiver's blinded path 0202020202020202 failed: the receiver may be offline or lack liquidity";
        assert_eq!(Cause::of_path(&[2; 33]).failure(), failure(FailureReason::Error, path));
    }
}
