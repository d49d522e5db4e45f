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
use mux_raft::machine::{ArchiveUnreadable, Command, DeadLetter, DeliveryCursor, State};
use mux_raft::types::{LogTimeMs, PaymentHash, Scope};
use std::collections::VecDeque;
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
}

/// Reads the events that are in the scope of a webhook's owner.
pub(super) struct FeedReader<'a> {
    pub(super) scope: Scope,
    pub(super) consensus: &'a Arc<dyn Consensus>,
    pub(super) blocking: &'a BlockingRunner,
    pub(super) addresses: &'a AddressDirectory,
}

impl FeedReader<'_> {
    pub(super) async fn read(&self, topic: Topic, after: u64) -> anyhow::Result<Batch> {
        match topic {
            Topic::Invoices => self.invoices(after).await,
            Topic::Payments => self.payments(after).await,
        }
    }

    async fn invoices(&self, after: u64) -> anyhow::Result<Batch> {
        let recent = self.consensus.state().scoped(self.scope).recent_event_page(after, BATCH);
        let page = match recent {
            Some(page) => page,
            None => self.look_up(move |cell| cell.event_page(after, BATCH)).await?,
        };
        let addresses =
            self.addresses.current().of_events(page.events.iter(), self.consensus, self.blocking).await?;
        let offers = paid_offers::of_events(&page.events, self.scope, self.consensus, self.blocking).await?;
        let internal =
            paid_offers::settled_internally(&page.events, self.scope, self.consensus, self.blocking).await?;
        let notification = |mut change: Change| {
            let Change { sequence, time_ms, hash, .. } = change;
            // A payment from a late journal keeps the id with which an earlier cluster may have delivered it.
            (change.sequence, change.time_ms) = self.consensus.state().read(|state| {
                let original = state.restore.original_event(sequence);
                original.map_or((sequence, time_ms), |(sequence, time_ms)| {
                    (sequence, state.cluster.calendar().date(time_ms))
                })
            });
            let is_internal = change.state.is_decided() && internal.contains(&hash);
            Notification {
                sequence,
                time_ms,
                hash,
                message: Message::with_details(&change, offers.get(&hash), is_internal),
            }
        };
        let calendar = self.consensus.state().read(|state| state.cluster.calendar().clone());
        let changes =
            page.events.iter().filter_map(|event| Change::of(&calendar.dated_event(event), &addresses));
        let first =
            page.events.first().map_or_else(|| page.reached.saturating_add(1), |event| event.sequence);
        Ok(Batch {
            notifications: changes.map(notification).collect(),
            reached: page.reached,
            has_more: page.is_full,
            pruned_before: page.follows_pruning.then_some(first),
        })
    }

    async fn payments(&self, after: u64) -> anyhow::Result<Batch> {
        let latest = self.consensus.state().read(State::payment_sequence);
        if latest <= after {
            return Ok(Batch { reached: after, ..Batch::default() });
        }
        let numbers = after.saturating_add(1)..=latest;
        let events = self.look_up(move |cell| cell.payment_events(numbers, false, BATCH)).await?;
        let reached = events.last().map_or(latest, |(sequence, _)| *sequence);
        let calendar = self.consensus.state().read(|state| state.cluster.calendar().clone());
        let notifications = events.into_iter().map(|(sequence, payment)| Notification {
            sequence,
            time_ms: calendar.date(payment_event_time(sequence, &payment)),
            hash: payment.hash,
            message: Message::of_payment(sequence, &calendar.dated_payment(&payment)),
        });
        Ok(Batch {
            notifications: notifications.collect(),
            reached,
            has_more: reached < latest,
            pruned_before: None,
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
