//! The stream of invoices that were added, and of those that were settled.
//!
//! A subscriber names the last `add_index` and `settle_index` that he has seen, and gets everything after them, at any replica: one
//! message for each invoice as it was added (OPEN), one when it is shown as SETTLED. Who names an `add_index` alone has
//! seen nothing settled yet: he gets what was settled since that invoice was added. (LND tells him of payments for later invoices
//! alone, and one for an earlier invoice would be lost.)

use super::feed::{Feed, Indexes, Kind, Numbered, indexed_at_ms};
use crate::api::context::Context;
use crate::api::error::ApiError;
use mux_proto::lndapi::lnrpc;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Response, Status};

/// Invoices that wait for a slow subscriber. When it is full the reading stops, nothing is lost.
const QUEUE: usize = 64;

/// A subscriber who takes nothing for so long is gone, or as good as gone.
const PATIENCE: Duration = Duration::from_secs(60);

/// What a subscriber gets: what was queued, then the reason why there is no more.
pub struct InvoiceStream {
    invoices: mpsc::Receiver<Arc<lnrpc::Invoice>>,
    last_word: Arc<OnceLock<Status>>,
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
                None => self.last_word.get().cloned().map(Err),
            }
        })
    }
}

/// The other end of an [`InvoiceStream`].
pub(super) struct Outlet {
    invoices: mpsc::Sender<Arc<lnrpc::Invoice>>,
    last_word: Arc<OnceLock<Status>>,
    stop: CancellationToken,
}

/// Why a stream ends before it is over.
#[derive(Debug)]
pub(super) enum End {
    /// The subscriber is gone.
    Gone,
    /// He takes nothing.
    Slow,
    /// The replica stops.
    Stopping,
    Failed(ApiError),
}

impl From<ApiError> for End {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl Outlet {
    /// `stop`: the replica's end.
    pub(super) fn new(stop: &CancellationToken) -> (Self, InvoiceStream) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let last_word = Arc::<OnceLock<Status>>::default();
        let outlet = Self { invoices: sender, last_word: Arc::clone(&last_word), stop: stop.clone() };
        (outlet, InvoiceStream { invoices: receiver, last_word, is_over: false })
    }

    pub(super) async fn send(&self, invoice: Arc<lnrpc::Invoice>) -> Result<(), End> {
        use mpsc::error::SendTimeoutError;
        let sent = self.invoices.send_timeout(invoice, PATIENCE);
        let Some(sent) = self.stop.run_until_cancelled(sent).await else { return Err(End::Stopping) };
        sent.map_err(|error| match error {
            SendTimeoutError::Timeout(_) => End::Slow,
            SendTimeoutError::Closed(_) => End::Gone,
        })
    }

    /// Waits for something to tell, for as long as there is somebody to tell it to.
    pub(super) async fn wait<T>(&self, news: impl Future<Output = T>) -> Result<T, End> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(End::Stopping),
            () = self.invoices.closed() => Err(End::Gone),
            news = news => Ok(news),
        }
    }

    /// Ends the stream. `resume`: how to go on.
    pub(super) fn end(self, end: End, resume: &str) {
        let (code, why) = match end {
            End::Gone => return,
            End::Slow => (Code::ResourceExhausted, "nothing was taken from this stream for a minute".into()),
            End::Stopping => (Code::Unavailable, "this replica stops; go on at another one".into()),
            End::Failed(error) => (error.code(), error.to_string()),
        };
        // Nobody else says it.
        let _ = self.last_word.set(Status::new(code, format!("{why}: {resume}")));
    }
}

/// `lnrpc.Lightning/SubscribeInvoices`
pub(super) async fn subscribe_invoices(
    context: &Arc<Context>,
    request: lnrpc::InvoiceSubscription,
) -> Result<Response<InvoiceStream>, Status> {
    let mut at = Indexes { added: request.add_index, settled: request.settle_index };
    let mut last = context.read(Indexes::of);
    let is_known = |at: u64, last: u64| (1..=last).contains(&at);
    if !is_known(at.added, last.added) || !is_known(at.settled, last.settled) {
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        last = context.read(Indexes::of);
    }
    for (name, at, last) in
        [("add_index", &mut at.added, last.added), ("settle_index", &mut at.settled, last.settled)]
    {
        if *at > last {
            return Err(ApiError::OutOfRange(format!(
                "{name} {at} is still to come, the last one is {last}: it is from another node, or from before this cluster was \
                 restored from a backup; list the invoices, and subscribe with the indexes found there"
            ))
            .into());
        }
    }
    if at.settled == 0 && at.added > 0 {
        at.settled = settled_before(context, at.added, last.settled).await?;
    } else if at.settled == 0 {
        // Without a number only what is new is told.
        at.settled = last.settled;
    }
    if at.added == 0 {
        at.added = last.added;
    }
    let (outlet, stream) = Outlet::new(&context.stop);
    let context = Arc::clone(context);
    tokio::spawn(async move {
        let end = tokio::select! {
            biased;
            end = deliver(&context, &mut at, last, &outlet) => end,
            error = context.quorum_lost() => End::Failed(error),
        };
        let resume = format!("subscribe with add_index={} and settle_index={}", at.added, at.settled);
        outlet.end(end, &resume);
    });
    Ok(Response::new(stream))
}

/// The last `settle_index` that was given before this invoice was added.
async fn settled_before(context: &Arc<Context>, added: u64, last: u64) -> Result<u64, ApiError> {
    let page = |order, first, last, newest_first| InvoicePage { order, first, last, newest_first, limit: 1 };
    context
        .look_up(move |cell| {
            // It may have been deleted: then the one before it.
            let seen = cell.list_invoices(page(InvoiceOrder::Added, 1, added, true))?;
            let Some(since) = seen.first().map(|seen| seen.invoice.created_at_ms) else { return Ok(0) };
            // All up to `before` were settled earlier, and none after `until`.
            let (mut before, mut until) = (0, last);
            while before < until {
                let middle = before + (until - before).div_ceil(2);
                let found = cell.list_invoices(page(InvoiceOrder::Settled, middle, until, false))?;
                match found.first().map(|found| &found.invoice) {
                    Some(invoice) if cell.read(|state| indexed_at_ms(state, invoice)) < since => {
                        before = invoice.settle_index
                    }
                    _ => until = middle - 1,
                }
            }
            Ok(before)
        })
        .await
}

/// Goes on until there is a reason not to. `at`: what was handed over last. `old`: what there was when he came.
async fn deliver(context: &Arc<Context>, at: &mut Indexes, old: Indexes, outlet: &Outlet) -> End {
    let mut reached = Feed::follow_all(context);
    let mut added = Line::new(Kind::Added, at.added, old.added);
    let mut settled = Line::new(Kind::Settled, at.settled, old.settled);
    loop {
        // Both as of one moment.
        let now = *reached.borrow_and_update();
        loop {
            let heads =
                (added.next_at(context, now.added).await, settled.next_at(context, now.settled).await);
            *at = Indexes { added: added.at, settled: settled.at };
            // In the order in which it happened: whoever resumes after any of them misses nothing that came before.
            let line = match heads {
                (Err(error), _) | (_, Err(error)) => return End::Failed(error),
                (Ok(None), Ok(None)) => break,
                (Ok(Some(added_at)), Ok(Some(settled_at))) if settled_at < added_at => &mut settled,
                (Ok(Some(_)), _) => &mut added,
                (Ok(None), Ok(Some(_))) => &mut settled,
            };
            if let Err(end) = line.hand_over(outlet).await {
                return end;
            }
        }
        match outlet.wait(reached.changed()).await {
            Ok(Ok(())) => {}
            // The sender lives as long as the context.
            Ok(Err(_)) => return End::Stopping,
            Err(end) => return end,
        }
    }
}

/// Invoices of one kind that a subscriber is still to hear of.
struct Line {
    kind: Kind,
    /// The last one that he has.
    at: u64,
    /// The last one that there was when he came.
    old: u64,
    ready: VecDeque<Numbered>,
}

impl Line {
    fn new(kind: Kind, at: u64, old: u64) -> Self {
        Self { kind, at, old, ready: VecDeque::new() }
    }

    /// Since when the next one has its number, in log time. None: there is none up to `until`.
    async fn next_at(&mut self, context: &Arc<Context>, until: u64) -> Result<Option<u64>, ApiError> {
        while self.ready.is_empty() && self.at < until {
            let range = (self.at, if self.at < self.old { until.min(self.old) } else { until });
            self.ready = if self.at < self.old {
                Feed::backlog(context, self.kind, range).await?.into()
            } else {
                Feed::page(context, self.kind, range).await?.into()
            };
            if self.ready.is_empty() {
                // What was forgotten has no number any more.
                self.at = range.1;
            }
        }
        Ok(self.ready.front().map(|next| next.since_ms))
    }

    async fn hand_over(&mut self, outlet: &Outlet) -> Result<(), End> {
        if let Some(next) = self.ready.pop_front() {
            if let Some(invoice) = next.invoice {
                outlet.send(invoice).await?;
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
    async fn whoever_takes_nothing_gets_what_was_queued_and_hears_how_to_go_on() {
        let (outlet, mut stream) = Outlet::new(&CancellationToken::new());
        let queued = u64::try_from(QUEUE).unwrap();
        let numbered = |add_index| Arc::new(lnrpc::Invoice { add_index, ..Default::default() });
        for add_index in 1..=queued {
            outlet.send(numbered(add_index)).await.unwrap();
        }
        let end = outlet.send(numbered(queued + 1)).await.unwrap_err();
        assert!(matches!(end, End::Slow), "{end:?}");
        outlet.end(end, "go on after 64");
        for add_index in 1..=queued {
            assert_eq!(stream.next().await.unwrap().unwrap().add_index, add_index);
        }
        let status = stream.next().await.unwrap().unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().ends_with("go on after 64"), "{status}");
        assert!(stream.next().await.is_none());
    }
}
