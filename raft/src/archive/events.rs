//! Queries for invoice events, of which the latest are in memory and the others in the archive.

use super::state_cell::StateCell;
use super::{InvoiceOrder, InvoicePage, ScopedCell};
use crate::machine::ScopedState;
use crate::machine::model::Event;
use crate::machine::model::archive::{ArchiveRecord, ArchiveTip, ArchiveUnreadable};
use crate::types::Scope;

/// The number of an application's event records that are read at once. Each has from 1 to 256 events.
const RECORDS_PER_READ: usize = 8;

/// The next events of a subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventPage {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The sequence number after which to continue. Any other events up to it are outside the scope, or pruned.
    pub reached: u64,
    /// Whether the limit was reached, so that more events may be ready.
    pub is_full: bool,
    /// Whether the subscriber has missed events of its scope, because they were pruned.
    pub follows_pruning: bool,
}

impl EventPage {
    /// `latest` is the cluster's last sequence number at the time when `events` were read.
    fn new(state: ScopedState<'_>, events: Vec<Event>, after: u64, latest: u64, limit: usize) -> Self {
        let is_full = events.len() >= limit;
        let reached =
            if is_full { events.last().map_or(after, |last| last.sequence) } else { latest.max(after) };
        let follows_pruning =
            state.are_events_pruned(after, events.first().map_or(after, |first| first.sequence));
        Self { events, reached, is_full, follows_pruning }
    }
}

impl StateCell {
    /// Lists the events after a sequence number from memory and the archive, oldest first. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn list_events(&self, sequence: u64, limit: usize) -> Result<Vec<Event>, ArchiveUnreadable> {
        self.scoped(Scope::Cluster).list_events(sequence, limit)
    }
}

impl ScopedCell<'_> {
    /// Lists events like [`StateCell::list_events`].
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn list_events(&self, sequence: u64, limit: usize) -> Result<Vec<Event>, ArchiveUnreadable> {
        Ok(self.event_page(sequence, limit)?.events)
    }

    /// Returns the same page as [`Self::event_page`], or `None` if that needs the archive. Never blocks on disk I/O.
    pub fn recent_event_page(&self, after: u64, limit: usize) -> Option<EventPage> {
        self.read(|state| {
            state.are_events_in_memory(after).then(|| {
                let events = state.events_after(after).take(limit).cloned().collect();
                EventPage::new(state, events, after, state.unscoped().receiving.event_sequence(), limit)
            })
        })
    }

    /// Returns up to `limit` events after a sequence number. May block on disk I/O.
    ///
    /// # Errors
    /// Fails if the archive cannot be read.
    pub fn event_page(&self, after: u64, limit: usize) -> Result<EventPage, ArchiveUnreadable> {
        if let Some(page) = self.recent_event_page(after, limit) {
            return Ok(page);
        }
        let (recent, latest, tip) = self.read(|state| {
            let recent: Vec<Event> = state.events_after(after).take(limit).cloned().collect();
            (recent, state.unscoped().receiving.event_sequence(), *state.unscoped().books.archive_tip())
        });
        let mut events = self.archived_events(&tip, after, limit)?;
        events.extend(recent);
        events.truncate(limit);
        // The current state also knows of the records that were pruned during the read.
        Ok(self.read(|state| EventPage::new(state, events, after, latest, limit)))
    }

    /// Returns at least `limit` archived events, or all that there are.
    fn archived_events(
        &self,
        tip: &ArchiveTip,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Event>, ArchiveUnreadable> {
        let archive = self.cell.archive();
        let Scope::Application(owner) = self.scope else { return archive.events_after(tip, after, limit) };
        let (order, first) = (InvoiceOrder::OWNED_EVENTS, after.saturating_add(1));
        let mut page =
            InvoicePage { order, first, last: u64::MAX, newest_first: false, limit: RECORDS_PER_READ };
        let mut found = Vec::new();
        while found.len() < limit {
            let records = archive.owned(tip.first..tip.next, owner, page)?;
            let Some((last, _)) = records.last() else { break };
            page.first = last.saturating_add(1);
            for (_, record) in records {
                if let ArchiveRecord::OwnedEvents { events, .. } = record {
                    found.extend(events.into_iter().filter(|event| event.sequence > after));
                }
            }
        }
        Ok(found)
    }
}
