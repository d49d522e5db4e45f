//! Records the events that retention removes before a webhook has delivered them, from feature level 15 on. A webhook never
//! holds retention back, because a forgotten one would fill the disks.

use super::Applications;
use crate::machine::model::Event;
use crate::machine::model::archive::ArchiveRecord;
use serde::{Deserialize, Serialize};

/// The events that a webhook may have missed since an operator last discarded its dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedEvents {
    /// The lowest sequence number.
    pub first: u64,
    /// The highest sequence number.
    pub last: u64,
}

impl Applications {
    /// Returns the range of a webhook's missed events of invoices, or of outgoing payments.
    #[must_use]
    pub fn missed_events(&self, webhook: u64, of_payments: bool) -> Option<MissedEvents> {
        self.missed_events.get(&(webhook, of_payments)).copied()
    }

    pub(crate) fn note_missed_events(&mut self, pruned: &ArchiveRecord) {
        let numbers = |events: &[Event]| Vec::from_iter(events.iter().map(|event| event.sequence));
        let (of_payments, owner, sequences) = match pruned {
            ArchiveRecord::Events(events) => (false, None, numbers(events)),
            ArchiveRecord::OwnedEvents { owner, events } => (false, Some(*owner), numbers(events)),
            // A successful payment stays in the archive.
            ArchiveRecord::Payment(payment) | ArchiveRecord::RefusedPayment(payment)
                if payment.has_failed() =>
            {
                let end = payment.end.as_ref().map(|end| end.sequence);
                (true, payment.owner(), [payment.index].into_iter().chain(end).collect())
            }
            _ => return,
        };
        for (id, webhook) in &self.webhooks.all {
            // The events of applications' invoices are also in the cluster's records.
            let receives = self.webhook_owner(*id) == owner
                || (matches!(pruned, ArchiveRecord::Payment(_)) && self.webhook_owner(*id).is_none());
            let cursor = if of_payments {
                self.payment_deliveries(*id).map(|known| &known.told)
            } else {
                Some(&webhook.told)
            };
            let Some(cursor) = cursor.filter(|_| receives) else { continue };
            let missed = sequences.iter().copied().filter(|sequence| !cursor.has(*sequence));
            if let Some((first, last)) = missed.clone().min().zip(missed.max()) {
                let new = MissedEvents { first, last };
                let known = self.missed_events.entry((*id, of_payments)).or_insert(new);
                *known = MissedEvents { first: known.first.min(first), last: known.last.max(last) };
            }
        }
    }
}
