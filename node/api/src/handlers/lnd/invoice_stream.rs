//! The stream of added and settled invoices.
//!
//! A subscriber passes the last `add_index` and `settle_index` that it has seen, and receives everything after them
//! from any replica. Each invoice produces one message when it is added (OPEN) and one when it is shown as SETTLED.
//!
//! A subscriber that passes only an `add_index` receives every settlement that happened after that invoice was added.
//! This differs from LND, which reports only the settlements of later invoices, so that its subscribers miss the late
//! payment of an earlier invoice.

use super::feed::{IndexKind, indexed_at_ms};
use super::{taken_over, taken_over_streams};
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::lnd_state::{IndexedInvoice, InvoiceEventFeed, InvoiceIndexes};
use mux_proto::lnrpc;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use muxd_common::task;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Response, Status};

/// Number of invoices that are queued for a slow subscriber. Reading pauses while the queue is full, so no invoice is
/// lost.
const QUEUE: usize = 64;

/// The server disconnects a subscriber that stops reading for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The response stream of a subscription: the queued invoices, then the status that ended the stream.
pub(super) struct InvoiceStream {
    invoices: mpsc::Receiver<Arc<lnrpc::Invoice>>,
    final_status: Arc<OnceLock<Status>>,
    is_over: bool,
}

impl Stream for InvoiceStream {
    type Item = Result<lnrpc::Invoice, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut std::task::Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        self.invoices.poll_recv(context).map(|invoice| {
            self.is_over = invoice.is_none();
            match invoice {
                Some(invoice) => Some(Ok(Arc::unwrap_or_clone(invoice))),
                None => self.final_status.get().cloned().map(Err),
            }
        })
    }
}

/// The sending half of an [`InvoiceStream`].
pub(super) struct InvoiceSender {
    invoices: mpsc::Sender<Arc<lnrpc::Invoice>>,
    final_status: Arc<OnceLock<Status>>,
    stop: CancellationToken,
}

#[derive(Debug)]
pub(super) enum StreamEnd {
    /// The subscriber disconnected.
    Gone,
    /// The subscriber does not read fast enough.
    Slow,
    Stopping,
    Failed(ApiError),
}

impl From<ApiError> for StreamEnd {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl InvoiceSender {
    /// Creates both halves of a stream. `stop` is cancelled when the replica shuts down.
    pub(super) fn new(stop: &CancellationToken) -> (Self, InvoiceStream) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let final_status = Arc::<OnceLock<Status>>::default();
        let subscriber =
            Self { invoices: sender, final_status: Arc::clone(&final_status), stop: stop.clone() };
        (subscriber, InvoiceStream { invoices: receiver, final_status, is_over: false })
    }

    pub(super) async fn send(&self, invoice: Arc<lnrpc::Invoice>) -> Result<(), StreamEnd> {
        use mpsc::error::SendTimeoutError;
        let sent = self.invoices.send_timeout(invoice, SEND_TIMEOUT);
        let Some(sent) = self.stop.run_until_cancelled(sent).await else { return Err(StreamEnd::Stopping) };
        sent.map_err(|error| match error {
            SendTimeoutError::Timeout(_) => StreamEnd::Slow,
            SendTimeoutError::Closed(_) => StreamEnd::Gone,
        })
    }

    /// Waits for the future `update` to complete, unless the subscriber disconnects or the replica shuts down first.
    pub(super) async fn wait<T>(&self, update: impl Future<Output = T>) -> Result<T, StreamEnd> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(StreamEnd::Stopping),
            () = self.invoices.closed() => Err(StreamEnd::Gone),
            update = update => Ok(update),
        }
    }

    /// Ends the stream with an error status. `resume` describes how the client can resume.
    pub(super) fn end(self, end: StreamEnd, resume: &str) {
        let (code, why) = match end {
            StreamEnd::Gone => return,
            StreamEnd::Slow => {
                (Code::ResourceExhausted, "the client did not read from this stream for one minute".into())
            }
            StreamEnd::Stopping => {
                (Code::Unavailable, "this replica is shutting down; use another replica".into())
            }
            StreamEnd::Failed(error) => (error.code(), error.to_string()),
        };
        // This cannot fail, because no other code sets the status.
        let _ = self.final_status.set(Status::new(code, format!("{why}: {resume}")));
    }
}

pub(super) async fn subscribe_invoices(
    context: &Arc<Context>,
    request: lnrpc::InvoiceSubscription,
) -> RpcResult<InvoiceStream> {
    let requested = InvoiceIndexes { added: request.add_index, settled: request.settle_index };
    let mut at = requested;
    let mut last = context.read_cluster(InvoiceIndexes::of);
    let is_known = |at: u64, last: u64| (1..=last).contains(&at);
    // Only a current state shows whether an application's indexes are those of a node whose invoices it has taken over.
    let is_new =
        context.scope().application().is_some() && context.read(|own| own.invoice_counts().is_empty());
    if is_new || !is_known(at.added, last.added) || !is_known(at.settled, last.settled) {
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        last = context.read_cluster(InvoiceIndexes::of);
    }
    // LND accepts an index that does not exist yet, and then skips payments. An `add_index` matters only without a
    // `settle_index`. lndhub.go passes the highest one when it has no open invoices.
    let (name, index, latest) = if at.settled == 0 && at.added != u64::MAX {
        ("add_index", at.added, last.added)
    } else {
        ("settle_index", at.settled, last.settled)
    };
    if index > latest {
        return Err(ApiError::OutOfRange(format!(
            "{name} {index} does not exist yet, the latest is {latest}: the index is from another node or from before this \
             cluster was restored from a backup; list the invoices, and subscribe with their indexes, or, if the \
             application has moved here from another node, run `muxcli app take-over` or `muxcli cluster raise-indexes`"
        ))
        .into());
    }
    context.check_resumable(name, index)?;
    if at.settled == 0 && is_known(at.added, last.added) {
        at.settled = settled_before(context, at.added, last.settled).await?;
    } else if at.settled == 0 {
        // If it passes no index, the subscriber receives only new updates.
        at.settled = last.settled;
    }
    if at.added == 0 {
        at.added = last.added;
    }
    let (subscriber, stream) = InvoiceSender::new(&context.stop);
    let context = Arc::clone(context);
    task::spawn(async move {
        let end = tokio::select! {
            biased;
            error = context.gap_found(name, index) => StreamEnd::Failed(error),
            end = deliver(&context, requested, &mut at, last, &subscriber) => end,
            error = context.quorum_lost() => StreamEnd::Failed(error),
        };
        let resume = format!("subscribe with add_index={} and settle_index={}", at.added, at.settled);
        subscriber.end(end, &resume);
    });
    Ok(Response::new(stream))
}

/// Returns the last `settle_index` that was assigned before the invoice with add index `added` was created.
async fn settled_before(context: &Arc<Context>, added: u64, last: u64) -> Result<u64, ApiError> {
    let page = |order, first, last, newest_first| InvoicePage { order, first, last, newest_first, limit: 1 };
    context
        .look_up(move |cell| {
            // If the invoice was deleted, use the newest invoice with a lower add index.
            let seen = cell.list_invoices(page(InvoiceOrder::Added, 1, added, true))?;
            let Some(since) = seen.first().map(|seen| seen.invoice.created_at_ms) else { return Ok(0) };
            // Binary search over settle indexes. Those up to `before` were assigned before the invoice was created, and
            // those above `until` were not.
            let (mut before, mut until) = (0, last);
            while before < until {
                let middle = before + (until - before).div_ceil(2);
                let found = cell.list_invoices(page(InvoiceOrder::Settled, middle, until, false))?;
                match found.first().map(|found| &found.invoice) {
                    Some(invoice) if cell.read(|state| indexed_at_ms(state.unscoped(), invoice)) < since => {
                        before = invoice.settle_index
                    }
                    _ => until = middle - 1,
                }
            }
            Ok(before)
        })
        .await
}

/// Sends invoices until the stream ends. `at` tracks the last indexes sent, and `old` holds the latest indexes at the
/// start of the subscription.
async fn deliver(
    context: &Arc<Context>,
    requested: InvoiceIndexes,
    at: &mut InvoiceIndexes,
    old: InvoiceIndexes,
    subscriber: &InvoiceSender,
) -> StreamEnd {
    if let Err(end) = Box::pin(taken_over_streams::replay(context, requested, at, subscriber)).await {
        return end;
    }
    let mut reached = InvoiceEventFeed::follow_all(context);
    let mut added = IndexCursor::new(IndexKind::Added, at.added, old.added);
    let mut settled = IndexCursor::new(IndexKind::Settled, at.settled, old.settled);
    loop {
        // Copy the latest add index and settle index together, so that they are consistent with each other.
        let now = *reached.borrow_and_update();
        loop {
            let heads =
                (added.next_at(context, now.added).await, settled.next_at(context, now.settled).await);
            *at = InvoiceIndexes { added: added.at, settled: settled.at };
            // Send in chronological order, so that a client that resumes after any message misses no earlier update.
            let line = match heads {
                (Err(error), _) | (_, Err(error)) => return StreamEnd::Failed(error),
                (Ok(None), Ok(None)) => break,
                (Ok(Some(added_at)), Ok(Some(settled_at))) if settled_at < added_at => &mut settled,
                (Ok(Some(_)), _) => &mut added,
                (Ok(None), Ok(Some(_))) => &mut settled,
            };
            if let Err(end) = line.hand_over(subscriber).await {
                return end;
            }
        }
        match subscriber.wait(reached.changed()).await {
            Ok(Ok(())) => {}
            // The sender lives as long as the context, so this happens only at shutdown.
            Ok(Err(_)) => return StreamEnd::Stopping,
            Err(end) => return end,
        }
    }
}

/// A subscriber's position in the add index or the settle index, with the invoices that are ready to send.
struct IndexCursor {
    kind: IndexKind,
    /// The last index that was sent to the subscriber.
    at: u64,
    /// The highest index that the cluster had assigned when the subscription started.
    old: u64,
    ready: VecDeque<IndexedInvoice>,
}

impl IndexCursor {
    fn new(kind: IndexKind, at: u64, old: u64) -> Self {
        Self { kind, at, old, ready: VecDeque::new() }
    }

    /// Returns the log time at which the next invoice got its index, or `None` if there is no invoice up to `until`.
    async fn next_at(&mut self, context: &Arc<Context>, until: u64) -> Result<Option<u64>, ApiError> {
        while self.ready.is_empty() && self.at < until {
            let end = if self.at < self.old { until.min(self.old) } else { until };
            let mut page = if self.at < self.old {
                InvoiceEventFeed::backlog(context, self.kind, self.at, end).await?
            } else {
                InvoiceEventFeed::page(context, self.kind, self.at, end).await?
            };
            if self.kind == IndexKind::Settled {
                page = taken_over::merge(context, page, self.at, end)?;
            }
            self.ready = page.into();
            if self.ready.is_empty() {
                // Skip the indexes of invoices that are no longer stored, or belong to others.
                self.at = end;
            }
        }
        Ok(self.ready.front().map(|next| next.since_ms))
    }

    async fn hand_over(&mut self, subscriber: &InvoiceSender) -> Result<(), StreamEnd> {
        if let Some(next) = self.ready.pop_front() {
            if let Some(invoice) = next.invoice {
                subscriber.send(invoice).await?;
            }
            self.at = next.number;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_stream::StreamExt as _;

    #[tokio::test(start_paused = true)]
    async fn a_slow_subscriber_gets_the_queued_invoices_and_then_an_error_with_the_resume_index() {
        let (subscriber, mut stream) = InvoiceSender::new(&CancellationToken::new());
        let queued = u64::try_from(QUEUE).unwrap();
        let numbered = |add_index| Arc::new(lnrpc::Invoice { add_index, ..Default::default() });
        for add_index in 1..=queued {
            subscriber.send(numbered(add_index)).await.unwrap();
        }
        let end = subscriber.send(numbered(queued + 1)).await.unwrap_err();
        assert!(matches!(end, StreamEnd::Slow), "{end:?}");
        subscriber.end(end, "go on after 64");
        for add_index in 1..=queued {
            assert_eq!(stream.next().await.unwrap().unwrap().add_index, add_index);
        }
        let status = stream.next().await.unwrap().unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().ends_with("go on after 64"), "{status}");
        assert!(stream.next().await.is_none());
    }
}
