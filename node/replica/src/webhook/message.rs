//! The messages that webhook receivers get. Fields may be added but never changed or removed; `docs/webhooks.md` lists
//! them.

use crate::paid_offers;
use crate::payout_causes::{description, payee, remedy};
use mux_raft::machine::model::{Annotation, Event, EventKind, Invoice, InvoiceState};
use mux_raft::machine::sending::{Outcome, OutgoingPayment, PaymentEnd};
use mux_raft::types::{LogTimeMs, Msat, PaymentHash, SetId};
use serde::Serialize;
use std::collections::BTreeMap;
use time::UtcDateTime;

/// The types of events that a webhook can select.
pub const EVENT_TYPES: [&str; 10] = [
    "invoice.open",
    "invoice.accepted",
    "invoice.settling",
    "invoice.settled",
    "invoice.partial",
    "invoice.canceled",
    "invoice.expired",
    "payment.in_flight",
    "payment.succeeded",
    "payment.failed",
];

/// A change of an invoice's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The sequence number of the event.
    pub sequence: u64,
    /// The log time of the event, in milliseconds.
    pub time_ms: LogTimeMs,
    /// The invoice's payment hash.
    pub hash: PaymentHash,
    /// The invoice's new state.
    pub state: InvoiceState,
    /// The amount that is held, being settled or received.
    pub amount_msat: Option<Msat>,
    /// The HTLC set that is held or being settled.
    pub set_id: Option<SetId>,
    /// The Lightning address that the invoice was created for, if any.
    pub lightning_address: Option<String>,
}

impl Change {
    /// Returns the state change that an event describes, or `None` if the event concerns only HTLCs. `addresses` maps
    /// payment hashes to Lightning addresses.
    #[must_use]
    pub fn of(event: &Event, addresses: &BTreeMap<PaymentHash, String>) -> Option<Self> {
        let (amount_msat, set_id) = match &event.kind {
            EventKind::Added | EventKind::Canceled | EventKind::Voided | EventKind::Expired => (None, None),
            EventKind::Accepted { set_id, amount_msat } | EventKind::Settling { set_id, amount_msat } => {
                (Some(*amount_msat), Some(*set_id))
            }
            EventKind::Settled { received_msat } | EventKind::Partial { received_msat } => {
                (Some(*received_msat), None)
            }
            // Report a failed HTLC set only if the invoice is OPEN again. Otherwise the next event has its new state.
            EventKind::SetFailed { .. } if event.state == InvoiceState::Open => (None, None),
            EventKind::SetFailed { .. } | EventKind::HtlcJoined { .. } | EventKind::HtlcFinal { .. } => {
                return None;
            }
        };
        let Event { sequence, time_ms, hash, state, .. } = *event;
        let lightning_address = addresses.get(&hash).cloned();
        Some(Self { sequence, time_ms, hash, state, amount_msat, set_id, lightning_address })
    }

    pub(super) fn event_type(&self) -> String {
        format!("invoice.{}", state_name(self.state).to_ascii_lowercase())
    }
}

/// A message body with its id. Both are identical for every attempt from any replica, as long as the configuration does
/// not change and retention has not removed the invoice or the payment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The `webhook-id` header, which receivers use to detect duplicates.
    pub id: String,
    /// The JSON body.
    pub body: Vec<u8>,
    /// The `type` in the body.
    pub(super) event_type: String,
}

#[derive(Serialize)]
struct Body<Data> {
    r#type: String,
    timestamp: String,
    data: Data,
}

/// What the application knows an invoice or a payment by.
#[derive(Serialize)]
struct Purpose<'a> {
    application: Option<&'a str>,
    description: Option<String>,
    reference: Option<String>,
    metadata: BTreeMap<String, String>,
}

impl<'a> Purpose<'a> {
    fn new(
        application: Option<&'a str>,
        description: Option<String>,
        annotation: Option<&Annotation>,
    ) -> Self {
        let Annotation { reference, metadata } = annotation.cloned().unwrap_or_default();
        let given = |text: &String| !text.is_empty();
        Self {
            application,
            description: description.filter(given),
            reference: Some(reference).filter(given),
            metadata,
        }
    }
}

#[derive(Serialize)]
struct InvoiceData<'a> {
    sequence: u64,
    payment_hash: String,
    state: String,
    amount_msat: Option<u64>,
    set_id: Option<String>,
    lightning_address: Option<String>,
    requested_msat: Option<u64>,
    #[serde(flatten)]
    purpose: Purpose<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offer: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    internal: bool,
}

#[derive(Serialize)]
struct PaymentData<'a> {
    sequence: u64,
    payment_hash: String,
    payment_index: u64,
    state: &'static str,
    amount_msat: u64,
    fee_msat: Option<u64>,
    failure: Option<&'a str>,
    recipient: Option<String>,
    #[serde(flatten)]
    purpose: Purpose<'a>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    internal: bool,
    #[serde(flatten)]
    explanation: Option<Explanation<'a>>,
}

#[derive(Serialize)]
struct Explanation<'a> {
    destination: Option<String>,
    attempts: Vec<AttemptData<'a>>,
    remedy: Option<String>,
}

#[derive(Serialize)]
struct AttemptData<'a> {
    front_node: String,
    failure: Option<&'a str>,
}

/// Returns the payment's end, unless the event with this sequence number is its start.
fn end_at(sequence: u64, payment: &OutgoingPayment) -> Option<&PaymentEnd> {
    payment.end.as_ref().filter(|end| end.sequence == sequence)
}

/// Returns the log time of a payment's start or end.
pub(super) fn payment_event_time(sequence: u64, payment: &OutgoingPayment) -> LogTimeMs {
    end_at(sequence, payment).map_or(payment.created_at_ms, |end| end.time_ms)
}

impl Message {
    /// Builds the message for a state change. The invoice comes with its description, unless it is no longer stored.
    pub(super) fn of(change: &Change, found: Option<(&Invoice, &str)>, application: Option<&str>) -> Self {
        let (state, (invoice, description)) = (state_name(change.state), found.unzip());
        let annotation = invoice.and_then(|invoice| invoice.annotation.as_deref());
        let data = InvoiceData {
            sequence: change.sequence,
            payment_hash: hex::encode(change.hash.0),
            state: state.to_owned(),
            amount_msat: change.amount_msat.map(|amount| amount.0),
            set_id: change.set_id.map(|id| hex::encode(id.0)),
            lightning_address: change.lightning_address.clone(),
            requested_msat: invoice.map(|invoice| invoice.terms.amount_msat.0),
            purpose: Purpose::new(application, description.map(str::to_owned), annotation),
            offer: invoice.and_then(|invoice| invoice.offer_payment.as_deref()).map(paid_offers::to_json),
            internal: change.state.is_decided() && invoice.is_some_and(Invoice::is_paid_internally),
        };
        // The id includes the time, because a restore by version 0.7.0 or earlier reused sequence numbers.
        let id = format!("evt_{}_{}", change.sequence, change.time_ms);
        Self::new(id, change.event_type(), change.time_ms, data)
    }

    /// Builds the message for the start or the end of an outgoing payment, whichever has this sequence number.
    pub(super) fn of_payment(sequence: u64, payment: &OutgoingPayment, application: Option<&str>) -> Self {
        let (state, fee_msat, failure) = match end_at(sequence, payment).map(|end| &end.outcome) {
            None => ("IN_FLIGHT", None, None),
            // Another client of the front node has paid that fee.
            Some(Outcome::Succeeded(success)) if success.is_foreign => ("SUCCEEDED", Some(0), None),
            Some(Outcome::Succeeded(success)) => ("SUCCEEDED", Some(success.fee_msat.0), None),
            Some(Outcome::Failed(failure)) => ("FAILED", None, Some(failure.detail.as_str())),
        };
        let attempts =
            payment.attempts.iter().filter(|_| !payment.is_internal()).map(|attempt| AttemptData {
                front_node: attempt.request.node.to_string(),
                failure: attempt.failure.as_ref().map(|failure| &*failure.detail),
            });
        let explanation = failure.map(|_| Explanation {
            destination: payee(payment).map(|payee| payee.to_string()),
            attempts: attempts.collect(),
            remedy: remedy(payment),
        });
        let data = PaymentData {
            sequence,
            payment_hash: hex::encode(payment.hash.0),
            payment_index: payment.index,
            state,
            amount_msat: payment.amount_msat.0,
            fee_msat,
            failure,
            recipient: payment.details.recipient.as_ref().map(ToString::to_string),
            purpose: Purpose::new(application, description(payment), payment.annotation()),
            internal: payment.is_internal(),
            explanation,
        };
        let time_ms = payment_event_time(sequence, payment);
        let state_name = state.to_ascii_lowercase();
        // A restore may give an event a new sequence number. A hash succeeds at most once over a route, and a tag is random.
        let id = match (payment.id.is_signed(), fee_msat) {
            (false, _) => format!("pay_{sequence}_{time_ms}"),
            (true, Some(_)) if !payment.is_internal() => format!("pay_{}_{state_name}", payment.hash),
            (true, _) => format!("pay_{}_{state_name}", hex::encode(&payment.id.0[..8])),
        };
        Self::new(id, format!("payment.{state_name}"), time_ms, data)
    }

    /// Builds a test message, which receivers should ignore.
    #[must_use]
    pub fn test(webhook: u64, now_ms: u64) -> Self {
        #[derive(Serialize)]
        struct TestMessageData {
            webhook: u64,
        }
        Self::new(
            format!("test_{webhook}_{now_ms}"),
            "webhook.test".into(),
            now_ms,
            TestMessageData { webhook },
        )
    }

    fn new(id: String, r#type: String, time_ms: u64, data: impl Serialize) -> Self {
        let body = Body { r#type: r#type.clone(), timestamp: rfc3339(time_ms), data };
        Self {
            id,
            event_type: r#type,
            body: serde_json::to_vec(&body).expect("serializing a webhook should not fail"),
        }
    }
}

/// Returns the state's name, as used in `mux.v1` and LND's API.
fn state_name(state: InvoiceState) -> &'static str {
    match state {
        InvoiceState::Open => "OPEN",
        InvoiceState::Accepted => "ACCEPTED",
        InvoiceState::Settling => "SETTLING",
        InvoiceState::Settled => "SETTLED",
        InvoiceState::Partial => "PARTIAL",
        InvoiceState::Canceled => "CANCELED",
        InvoiceState::Expired => "EXPIRED",
    }
}

/// Formats Unix time in milliseconds like `2026-02-03T04:05:06.789Z`.
fn rfc3339(ms: u64) -> String {
    let at =
        i64::try_from(ms / 1_000).ok().and_then(|seconds| UtcDateTime::from_unix_timestamp(seconds).ok());
    let at = at.unwrap_or(UtcDateTime::MAX);
    let (hour, minute, second) = at.time().as_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}Z", at.date(), ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::model::FailReason;
    use mux_raft::machine::sending::{AttemptTag, PaymentOrder, Success};
    use mux_raft::types::Preimage;

    fn event(kind: EventKind, state: InvoiceState) -> Event {
        Event { sequence: 7, time_ms: 1_700_000_000_042, hash: PaymentHash([0xab; 32]), state, kind }
    }

    #[test]
    fn the_message_body_has_the_format_that_the_manual_documents() {
        let settled = event(EventKind::Settled { received_msat: Msat(5_000) }, InvoiceState::Settled);
        let message = Message::of(&Change::of(&settled, &BTreeMap::new()).unwrap(), None, Some("shop"));
        assert_eq!(message.id, "evt_7_1700000000042");
        let hash = "ab".repeat(32);
        assert_eq!(
            String::from_utf8(message.body).unwrap(),
            format!(
                "{{\"type\":\"invoice.settled\",\"timestamp\":\"2023-11-14T22:13:20.042Z\",\"data\":{{\"sequence\":7,\
                 \"payment_hash\":\"{hash}\",\"state\":\"SETTLED\",\"amount_msat\":5000,\"set_id\":null,\
                 \"lightning_address\":null,\"requested_msat\":null,\"application\":\"shop\",\"description\":null,\
                 \"reference\":null,\"metadata\":{{}}}}}}"
            )
        );
    }

    #[test]
    fn the_start_message_of_an_outgoing_payment_is_unchanged_after_the_payment_succeeds() {
        let started = OutgoingPayment {
            partial_msat: None,
            details: Default::default(),
            hash: PaymentHash([0xab; 32]),
            id: AttemptTag([1; 16]),
            index: 7,
            root_key: 5,
            order: PaymentOrder::default(),
            amount_msat: Msat(5_000),
            fee_limit_msat: Msat(50),
            created_at_ms: 1_000,
            retry_until_ms: 0,
            attempts: Vec::new(),
            end: None,
        };
        let success =
            Success { preimage: Preimage([2; 32]), fee_msat: Msat(12), htlcs: Vec::new(), is_foreign: false };
        let end = PaymentEnd {
            sequence: 9,
            time_ms: 2_000,
            archived_at_ms: 3_000,
            outcome: Outcome::Succeeded(success),
        };
        let paid = OutgoingPayment { end: Some(end), ..started.clone() };
        assert_eq!(Message::of_payment(7, &paid, None), Message::of_payment(7, &started, None));

        let message = Message::of_payment(9, &paid, None);
        assert_eq!(message.id, "pay_9_2000");
        let expected = serde_json::json!({
            "type": "payment.succeeded",
            "timestamp": "1970-01-01T00:00:02.000Z",
            "data": {
                "sequence": 9,
                "payment_hash": "ab".repeat(32),
                "payment_index": 7,
                "state": "SUCCEEDED",
                "amount_msat": 5_000,
                "fee_msat": 12,
                "failure": null,
                "recipient": null,
                "application": null,
                "description": null,
                "reference": null,
                "metadata": {},
            },
        });
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&message.body).unwrap(), expected);

        let mut foreign = paid;
        let Some(PaymentEnd { outcome: Outcome::Succeeded(success), .. }) = &mut foreign.end else {
            panic!()
        };
        success.is_foreign = true;
        let body: serde_json::Value =
            serde_json::from_slice(&Message::of_payment(9, &foreign, None).body).unwrap();
        assert_eq!(body["data"]["fee_msat"], 0, "another client of the node has paid the fee");
    }

    #[test]
    fn a_failed_set_produces_a_message_only_if_the_invoice_stays_open() {
        let failed = |state| {
            event(EventKind::SetFailed { reason: FailReason::MppTimeout, amount_msat: Msat(1) }, state)
        };
        let change_of = |state| Change::of(&failed(state), &BTreeMap::new());
        assert_eq!(change_of(InvoiceState::Open).unwrap().state, InvoiceState::Open);
        assert_eq!(change_of(InvoiceState::Canceled), None);
        assert_eq!(change_of(InvoiceState::Expired), None);
    }
}
