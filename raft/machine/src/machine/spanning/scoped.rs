//! The queries on the state whose results depend on the reader's [`Scope`].

use crate::machine::applications::Webhook;
use crate::machine::applications::ownership::{Numbering, OwnerHistory};
use crate::machine::model::payment::{OutgoingPayment, SendingTotals};
use crate::machine::model::{Event, Invoice, InvoiceState};
use crate::machine::state::State;
use crate::types::{PaymentHash, Scope};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The part of the state that is in a scope. In [`Scope::Cluster`], each query equals that of [`State`].
#[derive(Clone, Copy, Debug)]
pub struct ScopedState<'a> {
    state: &'a State,
    scope: Scope,
}

impl State {
    /// Returns the part of the state that is in this scope.
    #[must_use]
    pub fn scoped(&self, scope: Scope) -> ScopedState<'_> {
        ScopedState { state: self, scope }
    }
}

impl<'a> ScopedState<'a> {
    /// Returns the whole state, including the records of other applications.
    #[must_use]
    pub fn unscoped(self) -> &'a State {
        self.state
    }

    /// Returns an invoice if it is in memory.
    #[must_use]
    pub fn invoice(self, hash: &PaymentHash) -> Option<&'a Invoice> {
        self.state.receiving.invoice(hash).filter(|invoice| self.scope.includes(invoice.owner()))
    }

    /// Returns the in-memory invoices whose `add_index` is in the range, in index order.
    pub fn invoices_added(
        self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &'a Invoice> {
        self.state.receiving.numbered(self.scope, Numbering::Added, numbers)
    }

    /// Returns the in-memory invoices whose `decision_index` is in the range, in index order.
    pub fn invoices_decided(
        self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &'a Invoice> {
        self.state.receiving.numbered(self.scope, Numbering::Decided, numbers)
    }

    /// Returns the in-memory invoices whose `settle_index` is in the range, in index order.
    pub fn invoices_settled(
        self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = &'a Invoice> {
        self.state.receiving.numbered(self.scope, Numbering::Settled, numbers)
    }

    /// Returns the invoices with an undecided set, whether incomplete or accepted.
    pub fn undecided_sets(self) -> impl Iterator<Item = &'a Invoice> {
        self.state.receiving.undecided_sets().filter(move |invoice| self.scope.includes(invoice.owner()))
    }

    /// Returns the invoices whose set is accepted and undecided.
    pub fn accepted_sets(self) -> impl Iterator<Item = &'a Invoice> {
        self.state.receiving.accepted_sets().filter(move |invoice| self.scope.includes(invoice.owner()))
    }

    /// Returns the number of invoices in each state, including archived invoices. Zero counts are omitted.
    #[must_use]
    pub fn invoice_counts(self) -> BTreeMap<InvoiceState, u64> {
        match self.scope {
            Scope::Cluster => self.state.invoice_counts(),
            Scope::Application(owner) => {
                self.state.applications.ownership.invoice_counts(&self.state.receiving.index.owned, owner)
            }
        }
    }

    /// Returns the in-memory events after a sequence number, oldest first.
    pub fn events_after(self, sequence: u64) -> impl Iterator<Item = &'a Event> {
        let (scope, owners) = (self.scope.application(), &self.state.applications.ownership.events);
        let events = self.state.receiving.events_after(sequence);
        events.filter(move |event| scope.is_none_or(|id| owners.get(&event.sequence) == Some(&id)))
    }

    /// Returns whether all events after a sequence number are in memory.
    #[must_use]
    pub fn are_events_in_memory(self, after: u64) -> bool {
        match self.history() {
            None => after.saturating_add(1) >= self.state.receiving.first_event_in_memory(),
            Some(history) => after >= history.last_archived_event,
        }
    }

    /// Returns whether events were pruned between `after` and `next`, the first event that is kept after it.
    #[must_use]
    pub fn are_events_pruned(self, after: u64, next: u64) -> bool {
        match self.history() {
            None => self.state.restore.are_events_pruned(after, next),
            Some(history) => after < history.last_pruned_event,
        }
    }

    /// Returns an upper bound for the number of events after a sequence number. An application's events in memory are
    /// counted exactly.
    #[must_use]
    pub fn event_count_after(self, after: u64) -> u64 {
        let all = self.state.event_count_after(after);
        let Some(history) = self.history() else { return all };
        let archived = all.saturating_sub(self.state.event_count_after(history.last_archived_event));
        archived.saturating_add(self.events_after(after).count() as u64)
    }

    /// Returns a payment that is in flight, if it is in the scope or has no owner.
    #[must_use]
    pub fn payment_in_flight(self, hash: &PaymentHash) -> Option<&'a OutgoingPayment> {
        self.state.sending.payments_with_hash(hash).find(|payment| payment.is_trackable_in(self.scope))
    }

    /// Returns the payments that are in flight, ordered by hash.
    pub fn payments_in_flight(self) -> impl Iterator<Item = &'a OutgoingPayment> {
        self.state.sending.payments_in_flight().filter(move |payment| self.scope.includes(payment.owner()))
    }

    /// Returns the totals of the outgoing payments.
    #[must_use]
    pub fn sending_totals(self) -> SendingTotals {
        self.history().map_or_else(|| self.state.sending.sending_totals(), |history| history.sending)
    }

    /// Returns the webhooks, ordered by id.
    pub fn webhooks(self) -> impl Iterator<Item = &'a Webhook> {
        self.state.applications.webhooks().filter(move |webhook| self.webhook(webhook.id).is_some())
    }

    /// Returns the webhook with this id.
    #[must_use]
    pub fn webhook(self, id: u64) -> Option<&'a Webhook> {
        self.state
            .applications
            .webhook(id)
            .filter(|_| self.scope.includes(self.state.applications.webhook_owner(id)))
    }

    fn history(self) -> Option<OwnerHistory> {
        self.scope.application().map(|owner| self.state.applications.ownership.history(owner))
    }
}
