//! Emits the gap-free sequence of invoice events that subscribers read.

use super::ReceivingHandler;
use crate::machine::model::{Event, EventKind};
use crate::types::PaymentHash;

impl ReceivingHandler<'_> {
    /// Appends an event. The invoice must already be in the state that the event announces. Does nothing if the invoice
    /// is unknown.
    pub(crate) fn emit(&mut self, hash: PaymentHash, kind: EventKind) {
        let Some(invoice) = self.known_invoice(&hash) else { return };
        let (state, owner, is_for_offer) = (invoice.state, invoice.owner(), invoice.offer_payment.is_some());
        self.receiving.last_event = self.receiving.last_event.saturating_add(1);
        let event =
            Event { sequence: self.receiving.last_event, time_ms: self.now.time_ms, hash, state, kind };
        self.applications.ownership.note_event(event.sequence, owner);
        if is_for_offer {
            self.applications.offers.last_event = Some(event.sequence);
        }
        self.step.emitted.push(event.clone());
        self.receiving.events.push_back(event);
    }
}
