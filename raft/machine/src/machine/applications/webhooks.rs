//! Webhooks and their delivery progress. The leader delivers invoice events and records its progress in the Raft log,
//! so that the next leader can continue. Requires feature level 6.

use super::delivery_cursor::{DeliveryCursor, OPEN_EVENTS_MAX};
use super::{ApplicationHandler, Applications};
use crate::machine::level::Rules;
use crate::machine::model::reply::{Reason, Rejection, Reply, invalid};
use crate::types::{LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of webhooks.
pub const WEBHOOKS_MAX: usize = 32;
/// The maximum length of a webhook URL in bytes. Keeps an entry below the log store's 7 KB limit.
pub const WEBHOOK_URL_BYTES_MAX: usize = 2_000;
/// The maximum length in bytes of a webhook description and of a dead letter's error text.
pub const WEBHOOK_TEXT_BYTES_MAX: usize = 200;
/// The number of dead letters per webhook at which the leader creates no more. Below feature level 15, older ones are dropped.
pub const DEAD_LETTERS_KEPT: usize = 100;
/// The maximum number of dead letters in one entry.
pub const DEAD_LETTERS_PER_ENTRY_MAX: usize = 16;

/// An HTTP endpoint that receives invoice events. No secret is stored: the signing key is derived from the cluster's
/// seed and the id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// The webhook's id. Ids start at 1 and are never reused.
    pub id: u64,
    /// The receiver's URL. The proposing replica has checked that it is allowed.
    pub url: String,
    /// A description for display.
    pub description: String,
    /// Whether events are being delivered. An inactive webhook catches up when it is activated again.
    pub active: bool,
    /// Log time of creation.
    pub created_at_ms: LogTimeMs,
    /// The delivery cursor: the events that need no further delivery attempts.
    pub told: DeliveryCursor,
    /// The dead letters that have not been redelivered, newest last.
    pub dead: VecDeque<DeadLetter>,
    /// The total number of dead letters since the webhook was created.
    pub dead_total: u64,
}

/// An event that could not be delivered to a webhook's receiver in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The event's sequence number.
    pub sequence: u64,
    /// The payment hash of the event's invoice.
    pub hash: PaymentHash,
    /// The number of delivery attempts.
    pub attempts: u32,
    /// The error of the last attempt.
    pub error: String,
    /// Log time at which the event was dead-lettered.
    pub time_ms: LogTimeMs,
}

/// A leader's report of its delivery progress, within the limits of an entry.
pub(crate) struct DeliveryNote<'a> {
    keeps_all: bool,
    told: DeliveryCursor,
    dead: &'a [DeadLetter],
}

impl<'a> DeliveryNote<'a> {
    pub(crate) fn new(
        rules: &Rules,
        last_event: u64,
        told: &DeliveryCursor,
        dead: &'a [DeadLetter],
    ) -> Result<Self, Rejection> {
        if dead.len() > DEAD_LETTERS_PER_ENTRY_MAX
            || dead.iter().any(|letter| letter.error.len() > WEBHOOK_TEXT_BYTES_MAX)
        {
            return Err(Rejection::Invalid(Reason::DeadLettersTooLong(
                DEAD_LETTERS_PER_ENTRY_MAX,
                WEBHOOK_TEXT_BYTES_MAX,
            )));
        }
        if told.open.len() > OPEN_EVENTS_MAX {
            return Err(Rejection::Invalid(Reason::TooManyOpenEvents(OPEN_EVENTS_MAX)));
        }
        Ok(Self {
            keeps_all: rules.kept_dead_letters,
            told: DeliveryCursor { until: told.until.min(last_event), open: told.open.clone() },
            dead,
        })
    }

    pub(super) fn merge_into(
        &self,
        told: &mut DeliveryCursor,
        dead: &mut VecDeque<DeadLetter>,
        total: &mut u64,
    ) {
        // Skip events that the cursor already covers: another leader may have delivered or dead-lettered them.
        for letter in self.dead.iter().filter(|letter| !told.has(letter.sequence)) {
            dead.push_back(letter.clone());
            *total = total.saturating_add(1);
        }
        while !self.keeps_all && dead.len() > DEAD_LETTERS_KEPT {
            dead.pop_front();
        }
        told.add(&self.told);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WebhookRegistry {
    pub(crate) all: BTreeMap<u64, Webhook>,
    last_id: u64,
}

impl ApplicationHandler<'_> {
    /// Adds or updates a webhook. A new webhook receives only events that occur from now on.
    pub(crate) fn put_webhook(
        &mut self,
        id: Option<u64>,
        url: &str,
        description: &str,
        active: bool,
    ) -> Reply {
        if url.is_empty() || url.len() > WEBHOOK_URL_BYTES_MAX {
            return invalid(Reason::WebhookUrlLength(WEBHOOK_URL_BYTES_MAX));
        }
        if description.len() > WEBHOOK_TEXT_BYTES_MAX {
            return invalid(Reason::WebhookDescriptionTooLong(WEBHOOK_TEXT_BYTES_MAX));
        }
        let (created_at_ms, told) = (self.now.time_ms, DeliveryCursor::all_until(self.last_event));
        if let Some(id) = id {
            let Some(webhook) = self.applications.webhooks.all.get_mut(&id) else {
                return Reply::Rejected(Rejection::UnknownWebhook(id));
            };
            url.clone_into(&mut webhook.url);
            description.clone_into(&mut webhook.description);
            webhook.active = active;
            return Reply::Webhook { id };
        }
        if self.applications.webhooks.all.len() >= WEBHOOKS_MAX {
            return invalid(Reason::TooManyWebhooks(WEBHOOKS_MAX));
        }
        self.applications.webhooks.last_id = self.applications.webhooks.last_id.saturating_add(1);
        let id = self.applications.webhooks.last_id;
        let (url, description, dead) = (url.to_owned(), description.to_owned(), VecDeque::new());
        let webhook = Webhook { id, url, description, active, created_at_ms, told, dead, dead_total: 0 };
        self.applications.webhooks.all.insert(id, webhook);
        Reply::Webhook { id }
    }

    pub(crate) fn remove_webhook(&mut self, id: u64) -> Reply {
        self.applications.forget_webhook(id);
        match self.applications.webhooks.all.remove(&id) {
            Some(_) => Reply::Done,
            None => Reply::Rejected(Rejection::UnknownWebhook(id)),
        }
    }

    /// Merges delivery progress into the webhook's cursor. A late update from a former leader cannot undo progress.
    pub(crate) fn note_deliveries(&mut self, id: u64, told: &DeliveryCursor, dead: &[DeadLetter]) -> Reply {
        let note = match DeliveryNote::new(self.rules, self.last_event, told, dead) {
            Ok(note) => note,
            Err(rejection) => return Reply::Rejected(rejection),
        };
        let Some(webhook) = self.applications.webhooks.all.get_mut(&id) else {
            return Reply::Rejected(Rejection::UnknownWebhook(id));
        };
        note.merge_into(&mut webhook.told, &mut webhook.dead, &mut webhook.dead_total);
        Reply::Done
    }

    /// Removes a dead letter that was redelivered or discarded. A missing one is not an error.
    pub(crate) fn remove_dead_letter(&mut self, id: u64, sequence: u64) -> Reply {
        let Some(webhook) = self.applications.webhooks.all.get_mut(&id) else {
            return Reply::Rejected(Rejection::UnknownWebhook(id));
        };
        webhook.dead.retain(|letter| letter.sequence != sequence);
        Reply::Done
    }
}

impl Applications {
    /// Returns all webhooks, ordered by id.
    pub fn webhooks(&self) -> impl Iterator<Item = &Webhook> {
        self.webhooks.all.values()
    }

    /// Returns the webhook with this id.
    #[must_use]
    pub fn webhook(&self, id: u64) -> Option<&Webhook> {
        self.webhooks.all.get(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::{Command, Envelope};
    use crate::machine::level::SINCE;
    use crate::machine::model::RequestId;
    use crate::machine::state::State;

    fn letter(sequence: u64) -> DeadLetter {
        let error = "503".to_owned();
        DeadLetter { sequence, hash: PaymentHash([1; 32]), attempts: 9, error, time_ms: 5 }
    }

    fn state() -> State {
        let mut state = State::default();
        state.receiving.last_event = 40;
        assert_eq!(
            state.application_handler().put_webhook(None, "https://shop.example/hook", "", true),
            Reply::Webhook { id: 1 }
        );
        state.receiving.last_event = 1_000;
        state
    }

    fn open(until: u64, open: impl IntoIterator<Item = u64>) -> DeliveryCursor {
        DeliveryCursor { until, open: open.into_iter().collect() }
    }

    #[test]
    fn a_new_webhooks_cursor_starts_at_the_latest_event_and_only_advances() {
        let mut state = state();
        assert_eq!(state.applications.webhook(1).unwrap().told, DeliveryCursor::all_until(40));
        state.application_handler().note_deliveries(1, &open(50, [44, 47]), &[]);
        state.application_handler().note_deliveries(1, &open(48, [43, 44]), &[]);
        assert_eq!(
            state.applications.webhook(1).unwrap().told,
            open(50, [44]),
            "47 was delivered by a former leader"
        );
        state.application_handler().note_deliveries(1, &DeliveryCursor::all_until(5_000), &[]);
        let told = &state.applications.webhook(1).unwrap().told;
        assert_eq!(*told, DeliveryCursor::all_until(1_000), "the cursor cannot cover future events");
    }

    #[test]
    fn a_dead_letter_is_counted_once_and_the_oldest_are_dropped_only_below_level_15() {
        let mut state = state();
        state.application_handler().note_deliveries(1, &open(45, [42, 43]), &[letter(44), letter(45)]);
        state.application_handler().note_deliveries(1, &open(46, [42]), &[letter(45), letter(46)]);
        state.application_handler().note_deliveries(1, &open(46, [42]), &[letter(44), letter(43)]);
        assert_eq!(state.applications.webhook(1).unwrap().dead_total, 3, "43 was already delivered");
        for sequence in 100..300 {
            state.application_handler().note_deliveries(
                1,
                &DeliveryCursor::all_until(sequence),
                &[letter(sequence)],
            );
        }
        let webhook = state.applications.webhook(1).unwrap();
        assert_eq!((webhook.dead.len(), webhook.dead_total), (DEAD_LETTERS_KEPT, 203));
        assert_eq!(webhook.dead.front().unwrap().sequence, 200);
        state.rules = Rules::at(SINCE.kept_dead_letters);
        state.application_handler().note_deliveries(1, &DeliveryCursor::all_until(300), &[letter(300)]);
        assert_eq!(state.applications.webhook(1).unwrap().dead.len(), DEAD_LETTERS_KEPT + 1);
    }

    #[test]
    fn a_removed_dead_letter_is_not_restored_by_a_repeated_proposal() {
        let mut state = state();
        state.application_handler().note_deliveries(
            1,
            &DeliveryCursor::all_until(45),
            &[letter(44), letter(45)],
        );
        assert_eq!(state.application_handler().remove_dead_letter(1, 44), Reply::Done);
        assert_eq!(state.application_handler().remove_dead_letter(1, 44), Reply::Done);
        // The leader did not learn that its update was committed, and proposes it again.
        state.application_handler().note_deliveries(
            1,
            &DeliveryCursor::all_until(45),
            &[letter(44), letter(45)],
        );
        let webhook = state.applications.webhook(1).unwrap();
        assert_eq!((webhook.dead.as_slices().0, webhook.dead_total), (&[letter(45)][..], 2));
        assert_eq!(
            state.application_handler().remove_dead_letter(2, 44),
            Reply::Rejected(Rejection::UnknownWebhook(2))
        );
    }

    #[test]
    fn the_largest_delivery_update_is_under_7000_bytes_and_larger_updates_are_rejected() {
        let error = "x".repeat(WEBHOOK_TEXT_BYTES_MAX);
        let longest =
            DeadLetter { sequence: u64::MAX, attempts: u32::MAX, error, time_ms: u64::MAX, ..letter(1) };
        let told = open(u64::MAX, (0..OPEN_EVENTS_MAX as u64).map(|less| u64::MAX - less));
        let mut dead = vec![longest; DEAD_LETTERS_PER_ENTRY_MAX];
        let command = Command::NoteDeliveries { id: u64::MAX, told: told.clone(), dead: dead.clone() };
        let (request_id, time_ms) = (Some(RequestId([9; 16])), u64::MAX);
        let envelope = Envelope { format: command.level(), time_ms, request_id, command };
        let bytes = postcard::to_vec(&envelope).unwrap().len();
        assert!(bytes < 7_000, "{bytes}");

        let mut state = state();
        assert_eq!(state.application_handler().note_deliveries(1, &told, &dead), Reply::Done);
        dead.push(letter(1));
        assert!(matches!(
            state.application_handler().note_deliveries(1, &told, &dead),
            Reply::Rejected(Rejection::Invalid(_))
        ));
        let more = open(u64::MAX, 0..=OPEN_EVENTS_MAX as u64);
        assert!(matches!(
            state.application_handler().note_deliveries(1, &more, &[]),
            Reply::Rejected(Rejection::Invalid(_))
        ));
    }

    #[test]
    fn the_id_of_a_removed_webhook_is_never_reused() {
        let mut state = state();
        assert_eq!(state.application_handler().remove_webhook(1), Reply::Done);
        assert_eq!(
            state.application_handler().remove_webhook(1),
            Reply::Rejected(Rejection::UnknownWebhook(1))
        );
        assert_eq!(
            state.application_handler().put_webhook(None, "https://shop.example", "", true),
            Reply::Webhook { id: 2 }
        );
        assert_eq!(
            state.application_handler().put_webhook(Some(1), "https://shop.example", "", true),
            Reply::Rejected(Rejection::UnknownWebhook(1))
        );
    }
}
