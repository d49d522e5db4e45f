//! The event reader that the LND-compatible subscriptions of one scope share on a replica. It runs only while there are
//! subscribers.
//!
//! A subscription to one invoice receives that invoice's changes. A subscription to all invoices receives the latest
//! add and settle indexes and fetches the invoices itself: recent ones from a shared cache in this module, older ones
//! from the state and the archive.

use super::taken_over;
use super::view::{self, InvoiceWithParts};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::events::next_events;
use crate::handlers::shared::lnd_state::{
    IndexedInvoice, InvoiceCache, InvoiceChange, InvoiceEventFeed, InvoiceIndexes, Subscribers,
};
use mux_proto::lnrpc;
use mux_proto::lnrpc::invoice::InvoiceState as LndState;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage};
use mux_raft::machine::State;
use mux_raft::machine::model::{Event, Invoice, InvoiceState};
use mux_raft::types::{PaymentHash, Scope};
use muxd_common::task;
use parking_lot::RwLock;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Number of cached invoices for the add index, and again for the settle index.
const RECENT_MAX: usize = 256;

/// Number of invoices that a subscription reads at a time.
const PAGE: usize = 64;

/// Maximum number of queued changes for a single-invoice subscription.
const CHANGES_QUEUED_MAX: usize = 32;

/// Delay before a failed read of events is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl InvoiceIndexes {
    /// Returns the highest add index and settle index assigned so far.
    pub(super) fn of(state: &State) -> Self {
        let (added, settled) = state.receiving.last_indexes();
        Self { added, settled }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IndexKind {
    Added,
    Settled,
}

impl IndexKind {
    fn number(self, found: &FoundInvoice) -> u64 {
        match self {
            Self::Added => found.invoice.add_index,
            Self::Settled => found.invoice.settle_index,
        }
    }

    fn numbered(
        self,
        context: &Context,
        found: &FoundInvoice,
        invoice: Option<Arc<lnrpc::Invoice>>,
    ) -> IndexedInvoice {
        let since_ms = match self {
            Self::Added => found.invoice.created_at_ms,
            Self::Settled => context.read_cluster(|state| indexed_at_ms(state, &found.invoice)),
        };
        IndexedInvoice { number: self.number(found), since_ms, invoice }
    }

    /// Builds the message for subscribers: the invoice in state OPEN for the add index, or in state SETTLED for the
    /// settle index. Returns `None` for a PARTIAL (partly lost) invoice that is not reported as SETTLED.
    fn show(self, context: &Context, one: &InvoiceWithParts) -> Option<Arc<lnrpc::Invoice>> {
        match self {
            Self::Added => Some(Arc::new(view::invoice_in_state(context, one, LndState::Open))),
            Self::Settled => view::settled_at_ms(context, &one.found.invoice)
                .map(|_| Arc::new(view::invoice(context, one))),
        }
    }
}

/// Returns the log time at which the invoice got its `settle_index`. A higher `settle_index` never has an earlier time.
pub(super) fn indexed_at_ms(state: &State, invoice: &Invoice) -> u64 {
    state.receiving.settled_early_at_ms(invoice).unwrap_or(invoice.finalized_at_ms)
}

impl InvoiceCache {
    /// Returns the first page of invoices with indexes in `after + 1 ..= until`, or `None` if the cache does not reach
    /// back that far.
    fn between(&self, after: u64, until: u64) -> Option<Vec<IndexedInvoice>> {
        let wanted = self.invoices.iter().skip_while(|invoice| invoice.number <= after);
        let wanted = wanted.take_while(|invoice| invoice.number <= until).take(PAGE);
        (after >= self.after).then(|| wanted.cloned().collect())
    }

    fn forget(&mut self, after: u64) {
        (self.after, self.invoices) = (after, VecDeque::new());
    }

    fn extend(&mut self, more: Vec<IndexedInvoice>) {
        // Skip duplicates: after a failed read, some invoices are read twice.
        let last = self.invoices.back().map_or(self.after, |invoice| invoice.number);
        self.invoices.extend(more.into_iter().filter(|invoice| invoice.number > last));
        while self.invoices.len() > RECENT_MAX {
            self.after = self.invoices.pop_front().map_or(self.after, |invoice| invoice.number);
        }
    }
}

/// A subscription to the changes of one invoice. Dropping it unsubscribes.
pub(super) struct InvoiceSubscriber {
    context: Arc<Context>,
    hash: PaymentHash,
    changes: mpsc::Receiver<InvoiceChange>,
}

impl InvoiceSubscriber {
    /// Returns the next change, or `None` if the subscriber fell behind and missed changes.
    pub(super) async fn next(&mut self) -> Option<InvoiceChange> {
        self.changes.recv().await
    }
}

impl Drop for InvoiceSubscriber {
    fn drop(&mut self) {
        self.changes.close();
        let mut listeners = self.context.feed.listeners.lock();
        if let Some(followers) = listeners.single.get_mut(&self.hash) {
            followers.retain(|follower| !follower.is_closed());
            if followers.is_empty() {
                listeners.single.remove(&self.hash);
            }
        }
    }
}

impl InvoiceEventFeed {
    /// Subscribes to the latest add and settle indexes.
    pub(super) fn follow_all(context: &Arc<Context>) -> watch::Receiver<InvoiceIndexes> {
        let mut listeners = context.feed.listeners.lock();
        let reached = context.feed.reached.subscribe();
        begin(context, &mut listeners);
        reached
    }

    /// Subscribes to future changes of one invoice.
    pub(super) fn follow_one(context: &Arc<Context>, hash: PaymentHash) -> InvoiceSubscriber {
        let (sender, changes) = mpsc::channel(CHANGES_QUEUED_MAX);
        let mut listeners = context.feed.listeners.lock();
        listeners.single.entry(hash).or_default().push(sender);
        begin(context, &mut listeners);
        drop(listeners);
        InvoiceSubscriber { context: Arc::clone(context), hash, changes }
    }

    /// Returns the next page of invoices with indexes in `after + 1 ..= until`. An empty page means that there are no
    /// more.
    pub(super) async fn page(
        context: &Arc<Context>,
        kind: IndexKind,
        after: u64,
        until: u64,
    ) -> Result<Vec<IndexedInvoice>, ApiError> {
        let recent = context.feed.recent(kind).read().between(after, until);
        match recent {
            Some(recent) => Ok(recent),
            None => Ok(convert(context, kind, find_reportable(context, kind, after, until).await?).await),
        }
    }

    /// Like [`Self::page`], but for invoices that predate the subscription. As on LND, only open and paid invoices get
    /// a message.
    pub(super) async fn backlog(
        context: &Arc<Context>,
        kind: IndexKind,
        after: u64,
        until: u64,
    ) -> Result<Vec<IndexedInvoice>, ApiError> {
        let found = find_reportable(context, kind, after, until).await?;
        let is_sent = |found: &FoundInvoice| {
            let state = found.invoice.state;
            state == InvoiceState::Open || (state.is_decided() && !view::is_lost(context, found))
        };
        let shown = |one: &InvoiceWithParts| kind.show(context, one).filter(|_| is_sent(&one.found));
        Ok(found.iter().map(|one| kind.numbered(context, &one.found, shown(one))).collect())
    }

    fn recent(&self, kind: IndexKind) -> &RwLock<InvoiceCache> {
        match kind {
            IndexKind::Added => &self.added,
            IndexKind::Settled => &self.settled,
        }
    }

    /// Returns whether the event reader task must exit for lack of subscribers. The next subscriber starts a new one.
    fn ends(&self) -> bool {
        let mut listeners = self.listeners.lock();
        let is_over = listeners.single.is_empty() && self.reached.receiver_count() == 0;
        listeners.is_reading = !is_over;
        is_over
    }

    fn notify(&self, event: &Event) {
        let mut listeners = self.listeners.lock();
        let Some(followers) = listeners.single.get_mut(&event.hash) else { return };
        let change = InvoiceChange { sequence: event.sequence, state: event.state };
        // Drop a subscriber whose queue is full. The closed channel signals that it fell behind.
        followers.retain(|follower| follower.try_send(change).is_ok());
    }

    /// Closes all single-invoice subscriptions after events were missed, so that their clients read the invoices again.
    fn leave_behind(&self) {
        self.listeners.lock().single.clear();
    }

    /// Caches the new invoices, then publishes the latest indexes.
    async fn advance(context: &Arc<Context>) -> Result<(), ApiError> {
        let feed = &context.feed;
        let (before, now) = (*feed.reached.borrow(), context.read_cluster(InvoiceIndexes::of));
        let ranges =
            [(IndexKind::Added, before.added, now.added), (IndexKind::Settled, before.settled, now.settled)];
        for (kind, before, now) in ranges.into_iter().filter(|(_, before, now)| before != now) {
            let many = usize::try_from(now.saturating_sub(before)).unwrap_or(usize::MAX) > RECENT_MAX;
            if many || feed.reached.receiver_count() == 0 {
                feed.recent(kind).write().forget(now);
                continue;
            }
            let found = find(context, kind, before, now, RECENT_MAX).await?;
            // Only the subscribers of the settle index wait for a journal, each with its own reads.
            if kind == IndexKind::Settled && found.iter().any(|one| one.is_withheld) {
                feed.recent(kind).write().forget(now);
                continue;
            }
            let more = convert(context, kind, found).await;
            feed.recent(kind).write().extend(more);
        }
        feed.reached.send_if_modified(|reached| std::mem::replace(reached, now) != now);
        Ok(())
    }
}

/// Starts the task that reads events for all subscribers, unless it is already running.
fn begin(context: &Arc<Context>, listeners: &mut Subscribers) {
    if std::mem::replace(&mut listeners.is_reading, true) {
        return;
    }
    let feed = &context.feed;
    let (now, after) =
        context.read_cluster(|state| (InvoiceIndexes::of(state), state.receiving.event_sequence()));
    feed.added.write().forget(now.added);
    feed.settled.write().forget(now.settled);
    feed.reached.send_replace(now);
    task::spawn(read(Arc::clone(context), after));
}

async fn read(context: Arc<Context>, mut after: u64) {
    let mut applied = context.consensus.state().watch();
    let mut is_retry = false;
    loop {
        // Mark the state as seen before reading it, so that no change is missed.
        applied.mark_unchanged();
        if context.feed.ends() {
            return;
        }
        let passed = pass_on(&context, &mut after, is_retry).await;
        is_retry = passed.is_err();
        let is_full = match passed {
            Ok(is_full) => is_full,
            Err(error) => {
                tracing::warn!(%error, "could not read events for subscribers; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
                true
            }
        };
        tokio::select! {
            biased;
            () = context.stop.cancelled() => return,
            () = std::future::ready(()), if is_full => {}
            changed = applied.changed() => if changed.is_err() { return },
        }
    }
}

/// Forwards the next batch of events to the subscribers. Returns whether the batch was full, so that more events may be
/// ready.
async fn pass_on(context: &Arc<Context>, after: &mut u64, is_retry: bool) -> Result<bool, ApiError> {
    let page = next_events(context, *after).await?;
    if page.follows_pruning {
        context.feed.leave_behind();
    }
    page.events.iter().for_each(|event| context.feed.notify(event));
    *after = page.reached;
    // An idle application must not cost a read of the archive for each invoice of the others.
    let had_events = is_retry || page.follows_pruning || !page.events.is_empty();
    if context.scope() == Scope::Cluster || had_events || has_unpublished_settlement(context) {
        InvoiceEventFeed::advance(context).await?;
    }
    Ok(page.is_full)
}

/// Detects a settle index that was assigned without an event, by enabling `lnd_settled_at_decision` or for a taken-over invoice.
fn has_unpublished_settlement(context: &Context) -> bool {
    let first = context.feed.reached.borrow().settled.saturating_add(1);
    context.read(|state| state.invoices_settled(first..=u64::MAX).next().is_some())
        || taken_over::has_settlement_from(context, first)
}

async fn convert(context: &Context, kind: IndexKind, found: Vec<InvoiceWithParts>) -> Vec<IndexedInvoice> {
    let mut invoices = Vec::new();
    for one in found {
        view::yield_if_signed(&one).await;
        invoices.push(kind.numbered(context, &one.found, kind.show(context, &one)));
    }
    invoices
}

/// Reads a page. One of the settle index waits until its invoices may be shown as SETTLED, because a subscriber never goes back.
async fn find_reportable(
    context: &Arc<Context>,
    kind: IndexKind,
    after: u64,
    until: u64,
) -> Result<Vec<InvoiceWithParts>, ApiError> {
    loop {
        let mut found = find(context, kind, after, until, PAGE).await?;
        let first_withheld = found.iter().position(|one| kind == IndexKind::Settled && one.is_withheld);
        if first_withheld != Some(0) {
            found.truncate(first_withheld.unwrap_or(PAGE));
            return Ok(found);
        }
    }
}

/// Reads a range of invoices from the state and the archive.
async fn find(
    context: &Arc<Context>,
    kind: IndexKind,
    after: u64,
    until: u64,
    limit: usize,
) -> Result<Vec<InvoiceWithParts>, ApiError> {
    let order = match kind {
        IndexKind::Added => InvoiceOrder::Added,
        IndexKind::Settled => InvoiceOrder::Settled,
    };
    let page = InvoicePage { order, first: after.saturating_add(1), last: until, newest_first: false, limit };
    view::with_parts(context, context.look_up(move |cell| cell.list_invoices(page)).await?).await
}
