//! What all subscriptions of a replica share: one reader of the log's events, however many listen. It reads while anybody does.
//!
//! Whoever follows one invoice is told its changes. Whoever follows all of them hears how far the numbers have come, and reads the
//! invoices himself: the latest from here, made ready once for everybody, older ones from state and archive.

use super::view;
use crate::api::context::Context;
use crate::api::error::ApiError;
use crate::api::events::{BATCH, next_events};
use mux_proto::lndapi::lnrpc;
use mux_proto::lndapi::lnrpc::invoice::InvoiceState as Shown;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage};
use mux_raft::machine::State;
use mux_raft::machine::model::{Event, Invoice, InvoiceState};
use mux_raft::types::PaymentHash;
use parking_lot::{Mutex, RwLock};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Invoices of each kind that are kept ready.
const RECENT_MAX: usize = 256;

/// Invoices that a subscription reads at a time.
const PAGE: usize = 64;

/// Changes of one invoice that may wait for a follower.
const CHANGES_QUEUED_MAX: usize = 32;

/// Before events that could not be read are asked for again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Numbers of invoices, given when they are added and when they end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes {
    pub(super) added: u64,
    pub(super) settled: u64,
}

impl Indexes {
    /// The greatest that were given.
    pub(super) fn of(state: &State) -> Self {
        let (added, settled) = state.last_indexes();
        Self { added, settled }
    }
}

/// Which of the two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Added,
    Settled,
}

impl Kind {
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
    ) -> Numbered {
        let since_ms = match self {
            Self::Added => found.invoice.created_at_ms,
            Self::Settled => context.read(|state| indexed_at_ms(state, &found.invoice)),
        };
        Numbered { number: self.number(found), since_ms, invoice }
    }

    /// The invoice as it was when it got its number. `None` for a PARTIAL invoice that is not shown as SETTLED.
    fn show(self, context: &Context, found: &FoundInvoice) -> Option<Arc<lnrpc::Invoice>> {
        match self {
            Self::Added => Some(Arc::new(view::invoice_in_state(context, found, Shown::Open))),
            Self::Settled => {
                view::settled_at_ms(context, &found.invoice).map(|_| Arc::new(view::invoice(context, found)))
            }
        }
    }
}

/// The log time at which the invoice got its `settle_index`. It never decreases along that index.
pub(super) fn indexed_at_ms(state: &State, invoice: &Invoice) -> u64 {
    state.settled_early_at_ms(invoice).unwrap_or(invoice.finalized_at_ms)
}

/// An invoice that got a number.
#[derive(Clone, Debug)]
pub(super) struct Numbered {
    pub(super) number: u64,
    /// Log time.
    pub(super) since_ms: u64,
    /// What there is to tell of it.
    pub(super) invoice: Option<Arc<lnrpc::Invoice>>,
}

/// A change of one invoice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) sequence: u64,
    pub(super) state: InvoiceState,
}

/// See the module.
#[derive(Default)]
pub(in crate::api) struct Feed {
    listeners: Mutex<Listeners>,
    reached: watch::Sender<Indexes>,
    added: RwLock<Recent>,
    settled: RwLock<Recent>,
}

#[derive(Default)]
struct Listeners {
    is_reading: bool,
    single: HashMap<PaymentHash, Vec<mpsc::Sender<Change>>>,
}

/// All invoices whose number is greater than `after`.
#[derive(Default)]
struct Recent {
    after: u64,
    invoices: VecDeque<Numbered>,
}

impl Recent {
    /// The first of those after a number; `None`: some of them are not here.
    fn between(&self, after: u64, until: u64) -> Option<Vec<Numbered>> {
        let wanted = self.invoices.iter().skip_while(|invoice| invoice.number <= after);
        let wanted = wanted.take_while(|invoice| invoice.number <= until).take(PAGE);
        (after >= self.after).then(|| wanted.cloned().collect())
    }

    fn forget(&mut self, after: u64) {
        (self.after, self.invoices) = (after, VecDeque::new());
    }

    fn extend(&mut self, more: Vec<Numbered>) {
        // After a failure some are read twice.
        let last = self.invoices.back().map_or(self.after, |invoice| invoice.number);
        self.invoices.extend(more.into_iter().filter(|invoice| invoice.number > last));
        while self.invoices.len() > RECENT_MAX {
            self.after = self.invoices.pop_front().map_or(self.after, |invoice| invoice.number);
        }
    }
}

/// Hears of one invoice until it is dropped.
pub(super) struct Follower {
    context: Arc<Context>,
    hash: PaymentHash,
    changes: mpsc::Receiver<Change>,
}

impl Follower {
    /// The next change. `None`: too many waited, and some were not told.
    pub(super) async fn next(&mut self) -> Option<Change> {
        self.changes.recv().await
    }
}

impl Drop for Follower {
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

impl Feed {
    /// How far the numbers have come, from now on.
    pub(super) fn follow_all(context: &Arc<Context>) -> watch::Receiver<Indexes> {
        let mut listeners = context.feed.listeners.lock();
        let reached = context.feed.reached.subscribe();
        begin(context, &mut listeners);
        reached
    }

    /// The changes of one invoice, from now on.
    pub(super) fn follow_one(context: &Arc<Context>, hash: PaymentHash) -> Follower {
        let (sender, changes) = mpsc::channel(CHANGES_QUEUED_MAX);
        let mut listeners = context.feed.listeners.lock();
        listeners.single.entry(hash).or_default().push(sender);
        begin(context, &mut listeners);
        drop(listeners);
        Follower { context: Arc::clone(context), hash, changes }
    }

    /// The next invoices with numbers in `after + 1 ..= until`; none: there are no more.
    pub(super) async fn page(
        context: &Arc<Context>,
        kind: Kind,
        (after, until): (u64, u64),
    ) -> Result<Vec<Numbered>, ApiError> {
        let recent = context.feed.recent(kind).read().between(after, until);
        match recent {
            Some(recent) => Ok(recent),
            None => load(context, kind, (after, until), PAGE).await,
        }
    }

    /// The same of what there was before somebody came: he does not hear of invoices that nobody can pay any more.
    pub(super) async fn backlog(
        context: &Arc<Context>,
        kind: Kind,
        range: (u64, u64),
    ) -> Result<Vec<Numbered>, ApiError> {
        let found = find(context, kind, range, PAGE).await?;
        let is_over = |found: &FoundInvoice| {
            matches!(found.invoice.state, InvoiceState::Canceled | InvoiceState::Expired)
        };
        let shown = |found: &FoundInvoice| kind.show(context, found).filter(|_| !is_over(found));
        Ok(found.iter().map(|found| kind.numbered(context, found, shown(found))).collect())
    }

    fn recent(&self, kind: Kind) -> &RwLock<Recent> {
        match kind {
            Kind::Added => &self.added,
            Kind::Settled => &self.settled,
        }
    }

    /// Nobody listens any more: whoever comes next begins anew.
    fn ends(&self) -> bool {
        let mut listeners = self.listeners.lock();
        let is_over = listeners.single.is_empty() && self.reached.receiver_count() == 0;
        listeners.is_reading = !is_over;
        is_over
    }

    fn tell(&self, event: &Event) {
        let mut listeners = self.listeners.lock();
        let Some(followers) = listeners.single.get_mut(&event.hash) else { return };
        let change = Change { sequence: event.sequence, state: event.state };
        // Who has no room for it learns that he was left behind.
        followers.retain(|follower| follower.try_send(change).is_ok());
    }

    /// Events were missed: everybody has to look for himself.
    fn leave_behind(&self) {
        self.listeners.lock().single.clear();
    }

    /// Tells how far the numbers have come, with the invoices ready.
    async fn advance(context: &Arc<Context>) -> Result<(), ApiError> {
        let feed = &context.feed;
        let (before, now) = (*feed.reached.borrow(), context.read(Indexes::of));
        let ranges = [(Kind::Added, before.added, now.added), (Kind::Settled, before.settled, now.settled)];
        for (kind, before, now) in ranges.into_iter().filter(|(_, before, now)| before != now) {
            let many = usize::try_from(now.saturating_sub(before)).unwrap_or(usize::MAX) > RECENT_MAX;
            if many || feed.reached.receiver_count() == 0 {
                feed.recent(kind).write().forget(now);
                continue;
            }
            let more = load(context, kind, (before, now), RECENT_MAX).await?;
            feed.recent(kind).write().extend(more);
        }
        feed.reached.send_if_modified(|reached| std::mem::replace(reached, now) != now);
        Ok(())
    }
}

/// Starts the reader, if there is none.
fn begin(context: &Arc<Context>, listeners: &mut Listeners) {
    if std::mem::replace(&mut listeners.is_reading, true) {
        return;
    }
    let feed = &context.feed;
    let (now, after) = context.read(|state| (Indexes::of(state), state.event_sequence()));
    feed.added.write().forget(now.added);
    feed.settled.write().forget(now.settled);
    feed.reached.send_replace(now);
    tokio::spawn(read(Arc::clone(context), after));
}

async fn read(context: Arc<Context>, mut after: u64) {
    let mut applied = context.consensus.state().watch();
    loop {
        // Marked as seen before it is read, so that no change is missed.
        applied.mark_unchanged();
        if context.feed.ends() {
            return;
        }
        let is_full = match pass_on(&context, &mut after).await {
            Ok(is_full) => is_full,
            Err(error) => {
                tracing::warn!(%error, "events for subscribers cannot be read");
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

/// Whether there may be more at once.
async fn pass_on(context: &Arc<Context>, after: &mut u64) -> Result<bool, ApiError> {
    let events = next_events(context, *after).await?;
    if events.first().is_some_and(|first| first.sequence > after.saturating_add(1)) {
        context.feed.leave_behind();
    }
    for event in &events {
        context.feed.tell(event);
        *after = event.sequence;
    }
    Feed::advance(context).await?;
    Ok(events.len() == BATCH)
}

async fn load(
    context: &Arc<Context>,
    kind: Kind,
    range: (u64, u64),
    limit: usize,
) -> Result<Vec<Numbered>, ApiError> {
    let found = find(context, kind, range, limit).await?;
    Ok(found.iter().map(|found| kind.numbered(context, found, kind.show(context, found))).collect())
}

/// From state and archive.
async fn find(
    context: &Arc<Context>,
    kind: Kind,
    (after, until): (u64, u64),
    limit: usize,
) -> Result<Vec<FoundInvoice>, ApiError> {
    let order = match kind {
        Kind::Added => InvoiceOrder::Added,
        Kind::Settled => InvoiceOrder::Settled,
    };
    let page = InvoicePage { order, first: after.saturating_add(1), last: until, newest_first: false, limit };
    context.look_up(move |cell| cell.list_invoices(page)).await
}
