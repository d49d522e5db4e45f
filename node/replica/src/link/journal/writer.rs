//! Follows the invoice events on the link owner, and journals the changes that no SETTLE response carries.
//!
//! A finished payment goes to the journals of the nodes that carried it. Cancellations and the changes of hold invoices
//! go to every journal, because they also happen while those nodes are down. The journal stores the writer's cursor, so
//! the next owner continues where this one stopped.

use super::cursor::Cursor;
use super::fence::FenceView;
use super::gaps::BEFORE_FIRST_EVENT_MS;
use super::late_receipts::LateReader;
use super::{JournalError, JournalView, ReceiptSource, restore_check, take_batch};
use bytes::Bytes;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{CloseGaps, JournalStatus, SealedRecord, UpdateJournalRequest};
use mux_raft::consensus::StateCell;
use mux_raft::machine::model::{Event, EventKind, Invoice, InvoiceKind, InvoiceState};
use mux_raft::machine::restore::receipt::{ClusterRecord, JournalRecord, Receipt};
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{NodePubkey, PaymentHash, SessionId};
use muxd_front_node::{LndClient, LoggedErrors};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The interval at which a replica checks whether it owns the link.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between writes. A restore announces the payments that finished in the last interval again.
const WRITE_INTERVAL: Duration = Duration::from_millis(25);

/// The interval between attempts to close a gap that stays open.
const CLOSE_INTERVAL: Duration = Duration::from_secs(10);

/// The number of events per read.
const BATCH: usize = 1_024;

/// Keeps the journal up to date while this replica owns the link, and always publishes its status. Never returns.
pub(in crate::link) async fn keep_journal(
    source: &ReceiptSource,
    client: &LndClient,
    alias: &str,
    fence: &RwLock<FenceView>,
    publish: &(dyn Fn(JournalView) + Sync),
) {
    let (mut logged_errors, mut due) = (LoggedErrors::default(), Instant::now());
    let mut tried_session = None;
    loop {
        source.until_compared().await;
        let session = own_session(source);
        let (awaits_check, awaits_journal) = source.consensus.state().read(|state| {
            (state.restore.awaits_check(&source.node), state.restore.awaits_journal(&source.node))
        });
        let needs_check =
            awaits_check || awaits_journal || !restore_check::due_withdrawals(source, client).is_empty();
        let is_due = Instant::now() >= due || awaits_check || session != tried_session;
        if is_due && !fence.read().refuses() {
            tried_session = session;
            let round = async {
                if needs_check {
                    restore_check::check(source, client).await?;
                }
                let mut writer = Writer {
                    source,
                    client,
                    publish,
                    cursor: Cursor::default(),
                    cluster: None,
                    offset_ms: 0,
                    has_noted_voiding: false,
                    has_noted_internal: false,
                };
                writer.run().await
            };
            match Box::pin(round).await {
                Ok(()) => logged_errors.forget(),
                // The loss of the quorum has its own alarm.
                Err(JournalError::Consensus(_)) => {}
                Err(error) => {
                    if logged_errors.is_news(&error.to_string()) {
                        tracing::warn!(front_node = alias, %error, "cannot use the proxy's receipt journal; retrying");
                    }
                    publish(JournalView::Failing(error.to_string()));
                }
            }
            due = Instant::now() + STATUS_INTERVAL;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn own_session(source: &ReceiptSource) -> Option<SessionId> {
    let me = source.consensus.status().borrow().id;
    source.consensus.state().read(|state| {
        let session = state.cluster.front_node(&source.node)?.session.as_ref()?;
        (session.owner == me && !state.restore.awaits_check(&source.node)).then_some(session.id)
    })
}

struct Writer<'a> {
    source: &'a ReceiptSource,
    client: &'a LndClient,
    publish: &'a (dyn Fn(JournalView) + Sync),
    cursor: Cursor,
    /// The description of the cluster that was last written.
    cluster: Option<ClusterRecord>,
    /// The error of log time in the calendar that was last written. Each correction increases it.
    offset_ms: u64,
    has_noted_voiding: bool,
    has_noted_internal: bool,
}

impl Writer<'_> {
    /// Writes until the session ends, a write is lost, a gap opens or a withdrawal is due. The next run starts from the
    /// journal's cursor.
    async fn run(&mut self) -> Result<(), JournalError> {
        let status = self.client.update_journal(UpdateJournalRequest::default()).await?;
        let session = own_session(self.source).filter(|_| self.source.key.is_some());
        self.publish(status.as_ref());
        let Some(first) = status.filter(|status| session.is_some() && status.write_error.is_empty()) else {
            return Ok(());
        };
        // Closing the gap says that this has been done.
        if first.gaps.iter().any(|gap| gap.kind() == Kind::FencedSettle)
            && let Some(reader) = LateReader::new(self.source, self.client)
        {
            Box::pin(reader.read(&first)).await?;
        }
        let Some(mut status) = self.catch_up(&first).await? else { return Ok(()) };
        let (started, mut applied) = (Instant::now(), self.source.consensus.state().watch());
        let mut due = started + STATUS_INTERVAL;
        while own_session(self.source) == session && status.gap_revision == first.gap_revision {
            let has_open_gap = status.gaps.iter().any(|gap| gap.covered_after_ms == 0);
            if (has_open_gap && started.elapsed() >= CLOSE_INTERVAL)
                || !restore_check::due_withdrawals(self.source, self.client).is_empty()
            {
                break;
            }
            applied.mark_unchanged();
            let EventBatch { records, is_full, .. } = self.next_batch().await?;
            if !records.is_empty() || Instant::now() >= due {
                let Some(next) = self.write(records, &status, None).await? else { break };
                (status, due) = (next, Instant::now() + STATUS_INTERVAL);
            }
            if !is_full {
                sleep(WRITE_INTERVAL).await;
                let _ = timeout_at(due, applied.changed()).await;
            }
        }
        Ok(())
    }

    /// Writes the payments in flight and everything since the journal's cursor, and then closes the open gaps.
    async fn catch_up(&mut self, first: &JournalStatus) -> Result<Option<JournalStatus>, JournalError> {
        let source = self.source;
        source.consensus.read_barrier().await?;
        let (resumed, start, last, time_ms, in_flight) = source.consensus.state().read(|state| {
            let committed = state.receiving.accepted_sets().filter(|invoice| invoice.needs_preimage());
            let in_flight =
                state.receiving.decided_from(1).chain(committed).filter(|one| belongs(one, &source.node));
            let receipts: Vec<_> = in_flight.filter_map(|invoice| state.receipt(&invoice.hash)).collect();
            let start =
                state.receiving.first_event_in_memory().saturating_sub(1).max(state.restore.generation());
            let time_ms =
                if state.receiving.event_sequence() == 0 { BEFORE_FIRST_EVENT_MS } else { state.time_ms() };
            let stored = source.key.as_ref().and_then(|key| Cursor::decode(&first.cursor, key));
            let resumed = stored.filter(|one| one.generation == state.restore.generation());
            (resumed, Cursor::at(start, state), state.receiving.event_sequence(), time_ms, receipts)
        });
        if resumed.is_some_and(|cursor| cursor.after > last) {
            source.compare_again();
            return Ok(None);
        }
        self.cursor = resumed.unwrap_or(start);
        let (mut is_caught_up, mut status) = (resumed.is_some(), first.clone());
        let mut records: Vec<_> = in_flight.into_iter().filter_map(|receipt| source.seal(receipt)).collect();
        loop {
            let batch = self.next_batch().await?;
            is_caught_up &= !batch.follows_pruning;
            records.extend(batch.records);
            let close = CloseGaps { revision: first.gap_revision, time_ms, is_caught_up };
            let close = (self.cursor.after >= last || !batch.is_full).then_some(close);
            match self.write(std::mem::take(&mut records), &status, close).await? {
                Some(next) if close.is_none() => status = next,
                ended => return Ok(ended),
            }
        }
    }

    async fn next_batch(&mut self) -> Result<EventBatch, JournalError> {
        let (source, after) = (self.source, self.cursor.after);
        let (last, cluster) =
            source.consensus.state().read(|state| (state.receiving.event_sequence(), state.cluster_record()));
        let mut batch = EventBatch { last: after, ..EventBatch::default() };
        if last > after {
            let sealer = source.clone();
            batch = source.look_up(move |cell| EventBatch::read(cell, &sealer, after)).await?;
            self.cursor = source.consensus.state().read(|state| Cursor::at(batch.last, state));
        }
        let is_same = |one: &ClusterRecord| {
            (&one.front_nodes, one.has_gaps) == (&cluster.front_nodes, cluster.has_gaps)
        };
        if !self.cluster.as_ref().is_some_and(is_same) {
            batch.records.extend(source.seal_record(&JournalRecord::Cluster(cluster.clone())));
            self.cluster = Some(cluster);
        }
        let corrected = source.consensus.state().read(|state| {
            (state.cluster.calendar().offset_ms() > self.offset_ms)
                .then(|| (state.origin(), state.cluster.calendar().clone()))
        });
        if let Some((origin, calendar)) = corrected {
            self.offset_ms = calendar.offset_ms();
            batch.records.extend(source.seal_record(&JournalRecord::Calendar(origin, calendar)));
        }
        let voided = source.consensus.state().read(|state| {
            (state.restore.has_voided_earlier_invoices() && !self.has_noted_voiding)
                .then(|| JournalRecord::Voided(state.origin()))
        });
        self.has_noted_voiding |= voided.is_some();
        let internal = source.consensus.state().read(|state| {
            (state.receiving.may_have_paid_internally() && !self.has_noted_internal)
                .then(|| JournalRecord::PaysInternally(state.origin()))
        });
        self.has_noted_internal |= internal.is_some();
        batch.records.extend(voided.iter().chain(&internal).filter_map(|record| source.seal_record(record)));
        Ok(batch)
    }

    /// Writes the records and then the cursor. Returns `None` if the journal may have lost anything since `before`.
    async fn write(
        &self,
        mut records: Vec<SealedRecord>,
        before: &JournalStatus,
        close_gaps: Option<CloseGaps>,
    ) -> Result<Option<JournalStatus>, JournalError> {
        let cursor = self.source.key.as_ref().map(|key| self.cursor.encode(key)).unwrap_or_default();
        loop {
            let mut request =
                UpdateJournalRequest { records: take_batch(&mut records), ..Default::default() };
            if records.is_empty() {
                request.close_gaps = close_gaps;
                request.cursor = if cursor == before.cursor { Bytes::new() } else { cursor.clone() };
            }
            let status =
                self.call(request).await?.filter(|status| status.gap_revision == before.gap_revision);
            if records.is_empty() || status.is_none() {
                return Ok(status.filter(|status| status.cursor == cursor));
            }
        }
    }

    async fn call(&self, request: UpdateJournalRequest) -> Result<Option<JournalStatus>, JournalError> {
        let status = self.client.update_journal(request).await?;
        self.publish(status.as_ref());
        Ok(status)
    }

    fn publish(&self, status: Option<&JournalStatus>) {
        (self.publish)(status.cloned().map_or(JournalView::Absent, JournalView::Present));
    }
}

/// The receipts for consecutive events.
#[derive(Default)]
struct EventBatch {
    records: Vec<SealedRecord>,
    /// The sequence number of the last event.
    last: u64,
    is_full: bool,
    follows_pruning: bool,
}

impl EventBatch {
    fn read(cell: &StateCell, source: &ReceiptSource, after: u64) -> Result<Self, ArchiveUnreadable> {
        let events = cell.list_events(after, BATCH)?;
        let (last, is_full) = (events.last().map_or(after, |event| event.sequence), events.len() == BATCH);
        let follows_pruning = events.first().is_some_and(|first| first.sequence > after.saturating_add(1));
        let mut changes = BTreeMap::<PaymentHash, Vec<Event>>::new();
        cell.read(|state| {
            for event in events.into_iter().filter(|event| needs_receipt(event, state)) {
                changes.entry(event.hash).or_default().push(event);
            }
        });
        let mut records = Vec::new();
        for (hash, events) in changes {
            let is_wanted = |receipt: &Receipt| belongs(&receipt.invoice, &source.node);
            if let Some(mut receipt) = cell.find_receipt(&hash)?.filter(is_wanted) {
                receipt.events.extend(events.into_iter().map(|event| (event.sequence, event)));
                records.extend(source.seal(receipt));
            }
        }
        Ok(Self { records, last, is_full, follows_pruning })
    }
}

fn needs_receipt(event: &Event, state: &State) -> bool {
    match event.kind {
        EventKind::Settled { .. }
        | EventKind::Partial { .. }
        | EventKind::Canceled
        | EventKind::SetFailed { .. } => true,
        // An invoice that has left memory is finished, and its final event follows.
        EventKind::Accepted { .. } | EventKind::Settling { .. } => {
            state.receiving.invoice(&event.hash).is_some_and(is_hold)
        }
        EventKind::Added
        | EventKind::HtlcJoined { .. }
        | EventKind::HtlcFinal { .. }
        | EventKind::Expired
        | EventKind::Voided => false,
    }
}

/// Returns whether this version of an invoice belongs in a node's journal.
fn belongs(invoice: &Invoice, node: &NodePubkey) -> bool {
    let has_part = || invoice.set.iter().flat_map(|set| &set.parts).any(|key| key.node == *node);
    // Only the Raft log has the payer's side of an internal payment, so a restore must repeat both sides from there.
    (is_hold(invoice) && !invoice.is_paid_internally())
        || invoice.state == InvoiceState::Canceled
        || (invoice.state.is_decided() && has_part())
}

/// Returns whether the preimage is up to the application. One that was given at creation is stored encrypted.
fn is_hold(invoice: &Invoice) -> bool {
    invoice.terms.kind == InvoiceKind::Hold
        && invoice.preimage.as_ref().is_none_or(|preimage| preimage.payment_hash() == invoice.hash)
}
