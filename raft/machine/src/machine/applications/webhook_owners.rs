//! The owner and the event types of each webhook, and the delivery of outgoing payments.

use super::delivery_cursor::DeliveryCursor;
use super::webhooks::{DeadLetter, DeliveryNote};
use super::{ApplicationHandler, Applications};
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::types::ApplicationId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};

/// The share of [`WEBHOOKS_MAX`](super::WEBHOOKS_MAX) that one application can take.
pub const WEBHOOKS_PER_APPLICATION_MAX: usize = 4;

/// A webhook to add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewWebhook {
    /// The application whose events the webhook receives, or `None` for all events.
    pub owner: Option<ApplicationId>,
    /// The receiver's URL.
    pub url: String,
    /// A description for display.
    pub description: String,
    /// Whether the leader delivers events to the webhook.
    pub active: bool,
    /// Whether the webhook also receives the events of outgoing payments.
    pub payments: bool,
}

/// A webhook's progress with the events of outgoing payments, which have their own sequence numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaymentDeliveries {
    /// The events that need no further delivery attempts.
    pub told: DeliveryCursor,
    /// The dead letters that have not been redelivered, newest last.
    pub dead: VecDeque<DeadLetter>,
    /// The total number of dead letters.
    pub dead_total: u64,
}

impl Applications {
    pub(super) fn forget_webhook(&mut self, id: u64) {
        self.webhook_owners.remove(&id);
        self.event_types.remove(&id);
        self.payment_deliveries.remove(&id);
        self.missed_events.retain(|(webhook, _), _| *webhook != id);
    }

    fn webhooks_of(&self, id: ApplicationId) -> Vec<u64> {
        self.webhook_owners.iter().filter(|(_, owner)| **owner == id).map(|(webhook, _)| *webhook).collect()
    }

    pub(crate) fn select_event_types(&mut self, id: u64, types: &BTreeSet<String>) {
        self.event_types.insert(id, types.clone());
        self.event_types.retain(|_, types| !types.is_empty());
    }

    /// Returns the types of events that a webhook receives, or `None` if it receives all.
    #[must_use]
    pub fn event_types(&self, id: u64) -> Option<&BTreeSet<String>> {
        self.event_types.get(&id)
    }

    /// Returns the application that owns a webhook.
    #[must_use]
    pub fn webhook_owner(&self, id: u64) -> Option<ApplicationId> {
        self.webhook_owners.get(&id).copied()
    }

    /// Returns a webhook's progress with outgoing payments, or `None` if it does not receive them.
    #[must_use]
    pub fn payment_deliveries(&self, id: u64) -> Option<&PaymentDeliveries> {
        self.payment_deliveries.get(&id)
    }
}

impl ApplicationHandler<'_> {
    pub(crate) fn add_webhook(&mut self, new: &NewWebhook) -> Result<Reply, Rejection> {
        if let Some(owner) = new.owner {
            self.applications.active(owner)?;
            if self.applications.webhooks_of(owner).len() >= WEBHOOKS_PER_APPLICATION_MAX {
                let why = Reason::TooManyOwnWebhooks(WEBHOOKS_PER_APPLICATION_MAX);
                return Err(Rejection::LimitReached(why));
            }
        }
        let reply = self.put_webhook(None, &new.url, &new.description, new.active);
        if let Reply::Webhook { id } = reply {
            self.applications.webhook_owners.extend(new.owner.map(|owner| (id, owner)));
            self.set_webhook_payments(id, new.payments)?;
        }
        Ok(reply)
    }

    pub(super) fn remove_webhooks_of(&mut self, owner: ApplicationId) {
        for id in self.applications.webhooks_of(owner) {
            self.applications.webhooks.all.remove(&id);
            self.applications.forget_webhook(id);
        }
    }

    pub(crate) fn set_webhook_payments(&mut self, id: u64, enabled: bool) -> Result<Reply, Rejection> {
        self.check_webhook(id)?;
        if enabled {
            let told = DeliveryCursor::all_until(self.payment_sequence);
            let first = PaymentDeliveries { told, dead: VecDeque::new(), dead_total: 0 };
            self.applications.payment_deliveries.entry(id).or_insert(first);
        } else {
            self.applications.payment_deliveries.remove(&id);
            self.applications.missed_events.remove(&(id, true));
        }
        Ok(Reply::Done)
    }

    pub(crate) fn note_payment_deliveries(
        &mut self,
        id: u64,
        told: &DeliveryCursor,
        dead: &[DeadLetter],
    ) -> Result<Reply, Rejection> {
        let note = DeliveryNote::new(self.rules, self.payment_sequence, told, dead)?;
        self.check_webhook(id)?;
        if let Some(known) = self.applications.payment_deliveries.get_mut(&id) {
            note.merge_into(&mut known.told, &mut known.dead, &mut known.dead_total);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn remove_payment_dead_letter(&mut self, id: u64, sequence: u64) -> Result<Reply, Rejection> {
        self.check_webhook(id)?;
        if let Some(known) = self.applications.payment_deliveries.get_mut(&id) {
            known.dead.retain(|letter| letter.sequence != sequence);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn discard_dead_letters(&mut self, id: u64) -> Result<Reply, Rejection> {
        self.applications.webhooks.all.get_mut(&id).ok_or(Rejection::UnknownWebhook(id))?.dead.clear();
        if let Some(known) = self.applications.payment_deliveries.get_mut(&id) {
            known.dead.clear();
        }
        self.applications.missed_events.retain(|(webhook, _), _| *webhook != id);
        Ok(Reply::Done)
    }

    fn check_webhook(&self, id: u64) -> Result<(), Rejection> {
        if self.applications.webhooks.all.contains_key(&id) {
            Ok(())
        } else {
            Err(Rejection::UnknownWebhook(id))
        }
    }
}
