//! One movement of money at one front node.

use lightning_invoice::SignedRawBolt11Invoice;
use mux_raft::machine::model::{Event, FinalState, Htlc, Invoice, Verdict};
use mux_raft::machine::offers::OfferPayment;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{ApplicationId, NodePubkey, PaymentHash};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum EntryKind {
    #[default]
    Received,
    Sent,
    /// A part that did not arrive after the decision to settle.
    Lost,
    /// A part that the front node settled although the cluster had failed it.
    Unexpected,
    /// A reason why entries may be missing.
    Gap,
}

impl EntryKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Received => "received",
            Self::Sent => "sent",
            Self::Lost => "lost",
            Self::Unexpected => "unexpected",
            Self::Gap => "gap",
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Entry {
    pub(super) kind: EntryKind,
    pub(super) description: String,
    pub(super) time_ms: Option<u64>,
    pub(super) owner: Option<ApplicationId>,
    pub(super) node: Option<NodePubkey>,
    pub(super) hash: Option<PaymentHash>,
    /// The channel id and the HTLC's index in that channel.
    pub(super) htlc: Option<(u64, u64)>,
    pub(super) received_msat: u64,
    pub(super) hint_fee_msat: u64,
    pub(super) sent_msat: u64,
    /// The parts of an outgoing payment that its payee failed.
    pub(super) unsettled_msat: u64,
    pub(super) routing_fee_msat: u64,
    pub(super) lost_msat: u64,
    pub(super) offer: Option<OfferPayment>,
}

impl Entry {
    pub(super) fn gap(description: String) -> Self {
        Self { kind: EntryKind::Gap, description, ..Self::default() }
    }

    /// Returns an entry without amounts. `owner` applies if the invoice was pruned.
    pub(super) fn of_event(event: &Event, invoice: Option<&Invoice>, owner: Option<ApplicationId>) -> Self {
        Self {
            description: invoice.map(|invoice| invoice.description.clone()).unwrap_or_default(),
            time_ms: Some(event.time_ms),
            owner: invoice.map_or(owner, Invoice::owner),
            hash: Some(event.hash),
            offer: invoice.and_then(Invoice::offer_payment),
            ..Self::default()
        }
    }

    /// Returns a copy with the front node and the amounts of a final HTLC.
    pub(super) fn with_part(&self, htlc: &Htlc) -> Self {
        let (key, amount_msat) = (htlc.key, htlc.outgoing_amount_msat.0);
        let part = Self { node: Some(key.node), htlc: Some((key.chan_id, key.htlc_id)), ..self.clone() };
        if !is_settled(htlc.final_state) {
            return Self { kind: EntryKind::Lost, lost_msat: amount_msat, ..part };
        }
        let kind =
            if htlc.verdict == Some(Verdict::Settle) { EntryKind::Received } else { EntryKind::Unexpected };
        let hint_fee_msat = htlc.incoming_amount_msat.0.saturating_sub(amount_msat);
        Self { kind, received_msat: amount_msat, hint_fee_msat, ..part }
    }

    /// Returns an entry if this sequence number is the successful end of a payment that the cluster paid for.
    pub(super) fn of_payment(sequence: u64, payment: &OutgoingPayment) -> Option<Self> {
        let end = payment.end.as_ref().filter(|end| end.sequence == sequence)?;
        let success = payment.success().filter(|success| !success.is_foreign)?;
        let invoice = payment.order.payment_request.parse::<SignedRawBolt11Invoice>().ok();
        let description =
            invoice.and_then(|invoice| Some(invoice.raw_invoice().description()?.as_inner().0.clone()));
        Some(Self {
            kind: EntryKind::Sent,
            description: description.unwrap_or_default(),
            time_ms: Some(end.time_ms),
            owner: payment.owner(),
            node: payment.attempts.last().map(|attempt| attempt.request.node),
            hash: Some(payment.hash),
            sent_msat: payment.sent_msat().0,
            unsettled_msat: payment.amount_msat.0.saturating_sub(payment.sent_msat().0),
            routing_fee_msat: success.fee_msat.0,
            ..Self::default()
        })
    }

    /// Explains why a payment's row has less than the amount that LND's API shows.
    pub(super) fn partial_note(&self) -> Option<String> {
        let hash = self.hash.filter(|_| self.unsettled_msat > 0)?;
        let (sent_msat, amount_msat) = (self.sent_msat, self.sent_msat.saturating_add(self.unsettled_msat));
        Some(format!("the payee of payment {hash} settled only {sent_msat} of its {amount_msat} msat"))
    }

    /// Returns the change of the front node's channel balances.
    pub(super) fn net_msat(&self) -> i64 {
        0_i64
            .saturating_add_unsigned(self.received_msat.saturating_add(self.hint_fee_msat))
            .saturating_sub_unsigned(self.sent_msat.saturating_add(self.routing_fee_msat))
    }
}

pub(super) fn is_settled(state: FinalState) -> bool {
    matches!(state, FinalState::Settled | FinalState::OperatorSettled)
}
