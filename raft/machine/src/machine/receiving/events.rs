//! Emits the gap-free sequence of invoice events that subscribers read.

use super::ReceivingHandler;
use crate::machine::model::{Event, EventKind};
use crate::types::PaymentHash;

impl ReceivingHandler<'_> {
    /// Appends an event. The invoice must already be in the state that the event announces. Does nothing if the invoice
    /// is unknown.
    pub(in crate::machine) fn emit(&mut self, hash: PaymentHash, kind: EventKind) {
        let Some(invoice) = self.known_invoice(&hash) else { return };
        let (state, owner, is_for_offer) =
            (invoice.state, invoice.owner(), invoice.offer_payment().is_some());
        self.core.last_event = self.core.last_event.saturating_add(1);
        let event = Event { sequence: self.core.last_event, time_ms: self.core.time_ms, hash, state, kind };
        self.ownership.note_event(event.sequence, owner);
        if is_for_offer {
            self.offers.last_event = Some(event.sequence);
        }
        self.step.emitted.push(event.clone());
        self.core.events.push_back(event);
        self.step.events = true;
    }
}
