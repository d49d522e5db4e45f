//! Records the details of HTLCs that [`crate::machine::model::parts`] defines.

use super::ReceivingHandler;
use super::command::{HTLCS_PER_ENTRY_MAX, ProposedHtlc};
use crate::machine::model::parts::{CustomRecords, FAILED_PARTS_MAX, Part, RECORD_BYTES_PER_ENTRY_MAX};
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{DetailsCause, FailReason, Htlc, Invoice, InvoiceKind, OfferPayment};
use crate::types::{CircuitKey, Msat, NodePubkey, SessionId};

impl ReceivingHandler<'_> {
    pub(super) fn record_part(&mut self, htlc: &Htlc, total_msat: Msat) {
        if !self.rules.parts {
            return;
        }
        let part = Part {
            key: htlc.key,
            amount_msat: htlc.outgoing_amount_msat,
            total_msat,
            incoming_expiry: htlc.incoming_expiry,
            joined_at_height: self.nodes().height_for(&htlc.key.node),
            joined_at_ms: self.now.time_ms,
            failed_at_ms: None,
            custom_records: CustomRecords::default(),
        };
        let parts = self.receiving.parts.entry(htlc.hash).or_default();
        parts.retain(|earlier| earlier.key != part.key);
        parts.push(part);
    }

    pub(super) fn record_failed_part(&mut self, key: &CircuitKey, reason: FailReason) {
        let Some(parts) =
            self.receiving.htlcs.get(key).and_then(|htlc| self.receiving.parts.get_mut(&htlc.hash))
        else {
            return;
        };
        if let Some(part) = unfailed(parts, key) {
            part.failed_at_ms = Some(self.now.time_ms);
            if !matches!(reason, FailReason::IncorrectDetails { cause: DetailsCause::Canceled, .. }) {
                part.custom_records = CustomRecords::default();
            }
        }
        let failed = parts.iter().enumerate().filter(|(_, part)| part.failed_at_ms.is_some());
        if let Some(oldest) = failed.map(|(at, _)| at).nth_back(FAILED_PARTS_MAX) {
            parts.remove(oldest);
        }
    }

    /// Applies `OfferHtlcsWithRecords`. The records of an HTLC that joins no set are dropped.
    pub(crate) fn receive_htlcs_with_records(
        &mut self,
        node: NodePubkey,
        session: SessionId,
        htlcs: &[ProposedHtlc],
        records: &[CustomRecords],
        offer_payments: impl Iterator<Item = Option<OfferPayment>>,
    ) -> Reply {
        let size: usize = records.iter().map(CustomRecords::size).sum();
        if htlcs.len() > HTLCS_PER_ENTRY_MAX
            || records.len() != htlcs.len()
            || size > RECORD_BYTES_PER_ENTRY_MAX
        {
            return invalid(Reason::HtlcsTooLong);
        }
        let reply = self.receive_htlcs(node, session, htlcs);
        for ((htlc, records), payment) in
            htlcs.iter().zip(records).zip(offer_payments).filter(|((_, records), _)| !records.0.is_empty())
        {
            let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
            if let Some(part) =
                self.receiving.parts.get_mut(&htlc.hash).and_then(|parts| unfailed(parts, &key))
            {
                part.custom_records.clone_from(records);
            }
            if let Some(payment) = payment {
                self.record_offer_payment(htlc, &payment);
            }
        }
        reply
    }

    /// Describes the invoice that an HTLC created for a BOLT 12 offer, even if that HTLC was failed.
    pub(crate) fn record_offer_payment(&mut self, htlc: &ProposedHtlc, payment: &OfferPayment) {
        let is_blank = |invoice: &Invoice| {
            invoice.terms.kind == InvoiceKind::Stateless
                && invoice.offer_payment.is_none()
                && invoice.secret == htlc.secret
        };
        if !self.rules.offers || !self.receiving.invoice(&htlc.hash).is_some_and(is_blank) {
            return;
        }
        let description =
            self.applications.offers.get(&payment.offer).map(|offer| offer.record.description.clone());
        self.applications.offers.last_event = Some(self.receiving.last_event);
        self.edit().change_invoice(&htlc.hash, |invoice| {
            invoice.description = description.unwrap_or_default();
            invoice.offer_payment = Some(Box::new(payment.truncated()));
        });
    }
}

fn unfailed<'parts>(parts: &'parts mut [Part], key: &CircuitKey) -> Option<&'parts mut Part> {
    parts.iter_mut().find(|part| part.key == *key && part.failed_at_ms.is_none())
}
