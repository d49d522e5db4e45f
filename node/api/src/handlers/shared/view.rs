//! Converts state machine records to API messages. The rule for revealing a preimage to a client is implemented only
//! here.

use super::context::Context;
use mux_proto::mux::v1 as proto;
use mux_raft::archive::FoundInvoice;
use mux_raft::machine::State;
use mux_raft::machine::applications::offers::OfferPayment;
use mux_raft::machine::model::Tip;
use mux_raft::machine::model::{
    Event, EventKind, FailReason, FinalState, Htlc, Invoice, InvoiceKind, InvoiceState, Verdict,
};
use mux_raft::types::NodePubkey;
use mux_raft::types::{Msat, Preimage};
use muxd_lightning::keys::ClusterKeys;

/// Returns the preimage if the invoice is decided in the applied state. A preimage must never be revealed before the
/// settle decision is committed.
pub(crate) fn preimage(keys: &ClusterKeys, invoice: &Invoice) -> Option<Preimage> {
    if !invoice.state.is_decided() {
        return None;
    }
    match invoice.terms.kind {
        InvoiceKind::Hold => {
            invoice.preimage.as_ref().map(|kept| keys.secrets().open_preimage(&invoice.hash, kept))
        }
        InvoiceKind::Stored | InvoiceKind::Stateless => {
            keys.secrets().preimage(&invoice.hash, &invoice.secret)
        }
    }
}

/// Converts an invoice and the HTLCs of its set to the API message.
pub(crate) fn invoice(context: &Context, found: &FoundInvoice) -> proto::Invoice {
    let (keys, invoice) = (&context.keys, &found.invoice);
    let addresses = context.addresses.current();
    let (address, description) = addresses.read(invoice);
    let (set, calendar) = (invoice.set.as_ref(), context.calendar());
    let annotation = invoice.annotation.as_deref().cloned().unwrap_or_default();
    proto::Invoice {
        reference: annotation.reference,
        metadata: annotation.metadata.into_iter().collect(),
        hash: bytes(&invoice.hash.0),
        state: invoice_state(invoice.state).into(),
        amount_msat: invoice.terms.amount_msat.0,
        amount_paid_msat: match invoice.state {
            InvoiceState::Accepted | InvoiceState::Settling => collectable_msat(found).0,
            _ => set.map_or(0, |set| set.sum_msat.0),
        },
        amount_received_msat: invoice.received_msat.0,
        payment_request: invoice.payment_request.clone(),
        description: description.to_owned(),
        description_hash: invoice.description_hash.map_or_else(Default::default, |hash| bytes(&hash)),
        created_at_ms: calendar.date(invoice.created_at_ms),
        expires_at_ms: calendar.date_as_of(invoice.terms.expires_at_ms, invoice.created_at_ms),
        decided_at_ms: calendar.date(invoice.decided_at_ms),
        finalized_at_ms: calendar.date(invoice.finalized_at_ms),
        set_id: set.and_then(|set| set.id).map_or_else(Default::default, |id| bytes(&id.0)),
        add_index: invoice.add_index,
        decision_index: invoice.decision_index,
        settle_index: if invoice.state == InvoiceState::Settling { 0 } else { invoice.settle_index },
        stateless: invoice.terms.kind == InvoiceKind::Stateless,
        preimage: preimage(keys, invoice).map_or_else(Default::default, |preimage| bytes(&preimage.0)),
        htlcs: found.htlcs.iter().map(htlc).collect(),
        settle_deadline_height: found.settle_deadline_height.unwrap_or(0),
        settle_deadline_ms: calendar.date(found.settle_deadline_ms.unwrap_or(0)),
        lightning_address: address.to_owned(),
        application: context.application_name(invoice.owner()),
        set_timeout_at_ms: calendar
            .date(context.read_cluster(|state| state.sets().set_timeout_at_ms(invoice)).unwrap_or(0)),
        offer: invoice.offer_payment.as_deref().map(offer_payment),
        internal: invoice.is_paid_internally(),
    }
}

fn offer_payment(payment: &OfferPayment) -> proto::OfferPayment {
    proto::OfferPayment {
        offer_id: bytes(&payment.offer.0),
        quantity: payment.quantity.unwrap_or(0),
        payer_key: bytes(&payment.payer_key.0),
        payer_note: payment.note.clone(),
    }
}

/// The sum of the invoice's HTLC set without the parts that are known to be lost.
pub(crate) fn collectable_msat(found: &FoundInvoice) -> Msat {
    let is_lost = |htlc: &&Htlc| matches!(htlc.final_state, FinalState::Failed | FinalState::OperatorLost);
    let lost = found.htlcs.iter().filter(is_lost).map(|htlc| htlc.outgoing_amount_msat.0);
    Msat(lost.fold(found.invoice.set.as_ref().map_or(0, |set| set.sum_msat.0), u64::saturating_sub))
}

/// Returns a front node's key, which is empty for an internal payment.
pub(crate) fn node_key(node: &NodePubkey) -> bytes::Bytes {
    if node.is_internal() { bytes::Bytes::new() } else { bytes(&node.0) }
}

pub(crate) fn htlc(htlc: &Htlc) -> proto::HtlcInfo {
    proto::HtlcInfo {
        front_node: node_key(&htlc.key.node),
        chan_id: htlc.key.chan_id,
        htlc_id: htlc.key.htlc_id,
        hash: bytes(&htlc.hash.0),
        outgoing_amount_msat: htlc.outgoing_amount_msat.0,
        incoming_amount_msat: htlc.incoming_amount_msat.0,
        incoming_expiry: htlc.incoming_expiry,
        verdict: verdict(htlc.verdict),
        r#final: final_state(htlc.final_state).into(),
        on_chain: htlc.on_chain,
        session: htlc.session,
        note: note(htlc).into(),
    }
}

/// Explains why an HTLC that is being claimed on chain is not final yet. Returns an empty string for other HTLCs.
fn note(htlc: &Htlc) -> &'static str {
    let claimed = htlc.on_chain && htlc.verdict == Some(Verdict::Settle) && !htlc.final_state.is_final();
    if claimed {
        "the front node is claiming this HTLC on chain; on LND, it is final once the claim has 6 confirmations, if the macaroon permits reading blocks \
         (`lncli pendingchannels` shows a confirmed claim at stage 2)"
    } else {
        ""
    }
}

fn verdict(verdict: Option<Verdict>) -> String {
    match verdict {
        None => "held".into(),
        Some(Verdict::Settle) => "settle".into(),
        Some(Verdict::Fail(reason)) => format!("fail: {}", fail_reason(reason)),
    }
}

/// Returns a human-readable reason why an HTLC was failed.
pub(super) fn fail_reason(reason: FailReason) -> String {
    match reason {
        FailReason::IncorrectDetails { cause, .. } => format!("incorrect details ({cause:?})"),
        FailReason::MppTimeout => "mpp timeout".into(),
        FailReason::Temporary { cause } => format!("temporary ({cause:?})"),
    }
}

fn final_state(state: FinalState) -> &'static str {
    match state {
        FinalState::Open => "open",
        FinalState::Settled => "settled",
        FinalState::Failed => "failed",
        FinalState::Unconfirmed => "unconfirmed",
        FinalState::OperatorSettled => "operator-settled",
        FinalState::OperatorLost => "operator-lost",
    }
}

pub(crate) fn invoice_state(state: InvoiceState) -> proto::InvoiceState {
    match state {
        InvoiceState::Open => proto::InvoiceState::Open,
        InvoiceState::Accepted => proto::InvoiceState::Accepted,
        InvoiceState::Settling => proto::InvoiceState::Settling,
        InvoiceState::Settled => proto::InvoiceState::Settled,
        InvoiceState::Partial => proto::InvoiceState::Partial,
        InvoiceState::Canceled => proto::InvoiceState::Canceled,
        InvoiceState::Expired => proto::InvoiceState::Expired,
    }
}

/// Converts an event to the API message. `address`, `application` and `offer` are those of its invoice.
pub(crate) fn event(
    event: &Event,
    address: String,
    application: String,
    offer: Option<&OfferPayment>,
) -> proto::SubscribeEventsResponse {
    use proto::EventKind as Kind;
    let (kind, amount_msat) = match event.kind {
        EventKind::Added => (Kind::Added, Msat::ZERO),
        EventKind::HtlcJoined { amount_msat, .. } => (Kind::HtlcJoined, amount_msat),
        EventKind::Accepted { amount_msat, .. } => (Kind::Accepted, amount_msat),
        EventKind::SetFailed { amount_msat, .. } => (Kind::SetFailed, amount_msat),
        EventKind::Settling { amount_msat, .. } => (Kind::Settling, amount_msat),
        EventKind::Settled { received_msat } => (Kind::Settled, received_msat),
        EventKind::Partial { received_msat } => (Kind::Partial, received_msat),
        EventKind::Canceled | EventKind::Voided => (Kind::Canceled, Msat::ZERO),
        EventKind::Expired => (Kind::Expired, Msat::ZERO),
        EventKind::HtlcFinal { state: FinalState::Unconfirmed, .. } => (Kind::HtlcUnconfirmed, Msat::ZERO),
        EventKind::HtlcFinal { .. } => (Kind::HtlcFinal, Msat::ZERO),
    };
    let set_id = match event.kind {
        EventKind::Accepted { set_id, .. } | EventKind::Settling { set_id, .. } => bytes(&set_id.0),
        _ => bytes::Bytes::new(),
    };
    let detail = match event.kind {
        EventKind::HtlcJoined { key, .. } => key.to_string(),
        EventKind::SetFailed { reason, .. } => fail_reason(reason),
        EventKind::Voided => {
            "voided by a restore: the invoice may have been paid after the backup was taken".into()
        }
        EventKind::HtlcFinal { key, state } => format!("{key} {}", final_state(state)),
        _ => String::new(),
    };
    proto::SubscribeEventsResponse {
        sequence: event.sequence,
        kind: kind.into(),
        hash: bytes(&event.hash.0),
        log_time_ms: event.time_ms,
        invoice_state: invoice_state(event.state).into(),
        amount_msat: amount_msat.0,
        set_id,
        detail,
        lightning_address: address,
        application,
        offer: offer.map(offer_payment),
    }
}

pub(crate) fn bytes(of: &[u8]) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(of)
}

/// Formats a short channel id as BOLT 7 does: block, transaction and output.
pub(crate) fn channel_id(id: u64) -> String {
    format!("{}x{}x{}", id >> 40, (id >> 16) & 0xff_ffff, id & 0xffff)
}

/// Returns the highest chain tip among the front nodes whose height is plausible.
pub(crate) fn best_tip(state: &State) -> Option<Tip> {
    let tips =
        state.cluster.front_nodes().filter(|front| !front.height_flagged).filter_map(|front| front.tip);
    // A Core Lightning node may not know the hash of its tip.
    tips.max_by_key(|tip| (tip.height, tip.hash != [0; 32]))
}
