//! The events that a webhook receives. Invoices and outgoing payments are numbered separately, so a webhook has a feed
//! with its own delivery cursor for each.

use super::deliveries::ScheduledChange;
use super::message::{Change, Message, payment_event_time};
use crate::lnurl::AddressDirectory;
use crate::paid_offers;
use mux_raft::archive::ScopedCell;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::consensus::Consensus;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::model::Event;
use mux_raft::machine::{ArchiveUnreadable, Command, DeadLetter, DeliveryCursor, State};
use mux_raft::types::{ApplicationId, LogTimeMs, PaymentHash, Scope};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Number of events per read. The state machine cannot apply entries during a read.
const BATCH: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum Topic {
    #[display("invoices")]
    Invoices,
    #[display("payments")]
    Payments,
}

/// One webhook's events of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Feed {
    pub(super) webhook: u64,
    pub(super) topic: Topic,
}

impl Feed {
    /// Returns the checkpointed cursor and the dead letters, or `None` if the webhook does not have this feed.
    pub(super) fn checkpointed(self, state: &State) -> Option<(&DeliveryCursor, &VecDeque<DeadLetter>)> {
        match self.topic {
            Topic::Invoices => {
                state.applications.webhook(self.webhook).map(|known| (&known.told, &known.dead))
            }
            Topic::Payments => {
                state.applications.payment_deliveries(self.webhook).map(|known| (&known.told, &known.dead))
            }
        }
    }

    pub(super) fn checkpoint_command(self, told: DeliveryCursor, dead: Vec<DeadLetter>) -> Command {
        let id = self.webhook;
        match self.topic {
            Topic::Invoices => Command::NoteDeliveries { id, told, dead },
            Topic::Payments => {
                Command::Application(Box::new(ApplicationCommand::NotePaymentDeliveries { id, told, dead }))
            }
        }
    }
}

/// An event with the message that reports it.
#[derive(Clone, Debug)]
pub(super) struct Notification {
    pub(super) sequence: u64,
    pub(super) time_ms: LogTimeMs,
    hash: PaymentHash,
    pub(super) message: Message,
}

impl ScheduledChange for Notification {
    fn payment_hash(&self) -> PaymentHash {
        self.hash
    }
}

/// The next events of a feed.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) notifications: Vec<Notification>,
    /// The sequence number after which to continue.
    pub(super) reached: u64,
    /// Whether more events may be ready.
    pub(super) has_more: bool,
    /// Set if events of the feed were pruned before this sequence number.
    pub(super) pruned_before: Option<u64>,
    /// Whether a selection of types has applied to any event.
    pub(super) is_filtered: bool,
}

/// Reads the events that are in the scope of a webhook's owner.
pub struct FeedReader<'a> {
    pub scope: Scope,
    pub consensus: &'a Arc<dyn Consensus>,
    pub blocking: &'a BlockingRunner,
    pub addresses: &'a AddressDirectory,
}

/// The types of events to read, or `None` for all.
type Selection<'a> = Option<&'a BTreeSet<String>>;

fn name_of(state: &State, owner: Option<ApplicationId>) -> Option<String> {
    let (id, all) = (owner?, state.applications.all_applications());
    Some(all.get(&id).map_or_else(|| id.to_string(), |application| application.name.clone()))
}

impl FeedReader<'_> {
    /// Reads the next events of the types that the webhook has selected.
    pub(super) async fn read(&self, feed: Feed, after: u64) -> anyhow::Result<Batch> {
        let types =
            self.consensus.state().read(|state| state.applications.event_types(feed.webhook).cloned());
        match feed.topic {
            Topic::Invoices => self.invoices(after, BATCH, types.as_ref()).await,
            Topic::Payments => self.payments(after, BATCH, types.as_ref()).await,
        }
    }

    /// Returns the message of one event, unless the event is not kept or webhooks do not receive its kind.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub async fn message(&self, sequence: u64, is_payment: bool) -> anyhow::Result<Option<Message>> {
        let after = sequence.saturating_sub(1);
        let mut batch = if is_payment {
            self.payments(after, 1, None).await?
        } else {
            self.invoices(after, 1, None).await?
        };
        Ok(batch.notifications.pop().filter(|one| one.sequence == sequence).map(|one| one.message))
    }

    async fn invoices(&self, after: u64, limit: usize, types: Selection<'_>) -> anyhow::Result<Batch> {
        let recent = self.consensus.state().scoped(self.scope).recent_event_page(after, limit);
        let page = match recent {
            Some(page) => page,
            None => self.look_up(move |cell| cell.event_page(after, limit)).await?,
        };
        let is_selected = |change: Change| types.is_none_or(|types| types.contains(&change.event_type()));
        let events: Vec<_> = page
            .events
            .iter()
            .filter(|event| Change::of(event, &BTreeMap::new()).is_some_and(is_selected))
            .collect();
        let (known, &Self { scope, consensus, blocking, .. }) = (self.addresses.current(), self);
        let addresses = known.of_events(events.iter().copied(), consensus, blocking).await?;
        let invoices =
            paid_offers::details(events.iter().copied(), scope, consensus, blocking, |one| Some(one.clone()))
                .await?;
        let calendar = consensus.state().read(|state| state.cluster.calendar().clone());
        let notification = |event: &Event| {
            let mut change = Change::of(&calendar.dated_event(event), &addresses)?;
            let Change { sequence, time_ms, hash, .. } = change;
            // A later invoice can have the same hash.
            let invoice = invoices.get(&hash).filter(|invoice| invoice.created_at_ms <= event.time_ms);
            let owner = scope.application().or_else(|| invoice?.owner());
            let (original, application) = consensus
                .state()
                .read(|state| (state.restore.original_event(sequence), name_of(state, owner)));
            // A payment from a late journal keeps the id with which an earlier cluster may have delivered it.
            (change.sequence, change.time_ms) = original
                .map_or((sequence, time_ms), |(sequence, time_ms)| (sequence, calendar.date(time_ms)));
            let found = invoice.map(|invoice| (invoice, known.read(invoice).1));
            Some(Notification {
                sequence,
                time_ms,
                hash,
                message: Message::of(&change, found, application.as_deref()),
            })
        };
        let first =
            page.events.first().map_or_else(|| page.reached.saturating_add(1), |event| event.sequence);
        Ok(Batch {
            notifications: events.into_iter().filter_map(notification).collect(),
            reached: page.reached,
            has_more: page.is_full,
            pruned_before: page.follows_pruning.then_some(first),
            is_filtered: types.is_some() && !page.events.is_empty(),
        })
    }

    async fn payments(&self, after: u64, limit: usize, types: Selection<'_>) -> anyhow::Result<Batch> {
        let latest = self.consensus.state().read(State::payment_sequence);
        if latest <= after {
            return Ok(Batch { reached: after, ..Batch::default() });
        }
        let numbers = after.saturating_add(1)..=latest;
        let events = self.look_up(move |cell| cell.payment_events(numbers, false, limit)).await?;
        let is_filtered = types.is_some() && !events.is_empty();
        let reached = events.last().map_or(latest, |(sequence, _)| *sequence);
        let calendar = self.consensus.state().read(|state| state.cluster.calendar().clone());
        let notifications = events.into_iter().map(|(sequence, payment)| Notification {
            sequence,
            time_ms: calendar.date(payment_event_time(sequence, &payment)),
            hash: payment.hash,
            message: Message::of_payment(
                sequence,
                &calendar.dated_payment(&payment),
                self.consensus.state().read(|state| name_of(state, payment.owner())).as_deref(),
            ),
        });
        let is_selected =
            |one: &Notification| types.is_none_or(|types| types.contains(&one.message.event_type));
        Ok(Batch {
            notifications: notifications.filter(is_selected).collect(),
            reached,
            has_more: reached < latest,
            pruned_before: None,
            is_filtered,
        })
    }

    /// Reads on a blocking thread, because the archive's disk may be slow.
    async fn look_up<T: Send + 'static>(
        &self,
        reader: impl FnOnce(ScopedCell<'_>) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (consensus, scope) = (Arc::clone(self.consensus), self.scope);
        let read =
            self.blocking.run(BlockingWork::Archive, move || reader(consensus.state().scoped(scope))).await;
        Ok(read??)
    }
}
