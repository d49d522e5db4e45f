//! One interceptor stream, with a task that only reads it into a queue.
//!
//! LND sends HTLCs from the loop that forwards for the whole node, so the reader must never block. If the queue fills
//! up, the task closes the stream, and LND replays its HTLCs on the next one.

use crate::adapter::{request_from_lnd, resolution_to_lnd};
use crate::{LndClient, LndError};
use mux_machine::types::LogIndex;
use mux_proto::mux::proxy::v1::{Decision, SealedRecord, SitRequest, sit_request, sit_response};
use muxd_common::task;
use muxd_lightning::htlc::{HtlcRequest, Resolution};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The maximum number of HTLCs that are read but not yet processed. LND holds at most a few hundred per channel.
const QUEUED_HTLCS_MAX: usize = 65_536;

/// The maximum number of queued responses. There are never more responses than HTLCs.
const ANSWERS_QUEUED_MAX: usize = 65_536;

/// The maximum number of items taken from the queue at once. HTLCs that arrive together are validated and proposed to
/// the Raft log as one batch.
const REQUESTS_PER_TURN: usize = 64;

/// An event from an interceptor stream. `Held` (LND granted its interceptor slot) occurs once, `Request` can occur
/// before or after it, and `Ended` is always last.
pub enum StreamItem {
    /// A proxy has accepted the stream, although it may deliver its HTLCs to another replica.
    Attached,
    /// This process holds the interceptor slot. Behind a proxy, the proxy now delivers HTLCs to this replica.
    Held,
    /// LND delivered an HTLC.
    Request(Arc<HtlcRequest>),
    /// The stream ended with this error.
    Ended(LndError),
}

/// An interceptor stream that is open or being opened. Dropping it closes the stream.
pub struct Stream {
    /// The events from the stream.
    pub items: mpsc::Receiver<StreamItem>,
    /// The sender for responses.
    pub answers: AnswerSender,
    /// Whether LND has granted the interceptor slot.
    pub held: bool,
    /// The value last sent to a proxy to claim the cluster's HTLCs: the Raft log index at which this replica became the
    /// link owner, or 0 if it is not the owner.
    pub claimed: LogIndex,
    /// The HTLCs that are deferred until the interceptor slot is held and the node is verified.
    early: Vec<Arc<HtlcRequest>>,
    close: CancellationToken,
}

/// A message to LND or to a proxy.
enum OutboundMessage {
    /// A response, with the receipt that a proxy must journal first, and the decision that it keeps.
    Answer(Resolution, Option<SealedRecord>, Option<Box<Decision>>),
    /// For a proxy only: the Raft log index at which this replica became the link owner, or 0 if it is not the owner.
    Claim(LogIndex),
}

/// The sending side of an interceptor stream.
#[derive(Clone)]
pub struct AnswerSender {
    queue: mpsc::Sender<OutboundMessage>,
    overflow: CancellationToken,
}

impl AnswerSender {
    /// Queues a response. A full queue closes the stream, because a dropped response would never be sent again on it.
    /// LND replays the HTLC on the next stream.
    pub fn send(&self, response: Resolution) {
        self.send_with_receipt(response, None, None);
    }

    /// Queues a response like [`Self::send`]. A proxy journals the receipt before it passes the response on.
    pub fn send_with_receipt(
        &self,
        response: Resolution,
        receipt: Option<SealedRecord>,
        decision: Option<Decision>,
    ) {
        self.write(OutboundMessage::Answer(response, receipt, decision.map(Box::new)));
    }

    /// Sends a proxy the Raft log index at which this replica became the link owner, or 0 if it is not the owner.
    pub fn claim(&self, at: LogIndex) {
        self.write(OutboundMessage::Claim(at));
    }

    fn write(&self, message: OutboundMessage) {
        if let Err(mpsc::error::TrySendError::Full(_)) = self.queue.try_send(message) {
            self.overflow.cancel();
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close.cancel();
    }
}

impl Stream {
    /// Opens a stream on the client's connection. `guard` is dropped once the stream has closed.
    pub fn open(client: LndClient, guard: impl Send + 'static) -> Self {
        let (items_to, items) = mpsc::channel(QUEUED_HTLCS_MAX);
        let (queue, answers_from) = mpsc::channel(ANSWERS_QUEUED_MAX);
        let (close, overflow) = (CancellationToken::new(), CancellationToken::new());
        let (closed, overflowed) = (close.clone(), overflow.clone());
        task::spawn(async move {
            let full = client.error(
                CALL,
                &Status::resource_exhausted(
                    "closing the interceptor stream: too many HTLCs or responses are waiting in its queues",
                ),
            );
            let reader = Box::pin(read(client, answers_from, &items_to));
            let ended = async {
                let read = overflowed.run_until_cancelled(reader).await;
                read.unwrap_or(full)
            };
            // After a cancellation, there is no receiver for the error.
            if let Some(error) = closed.run_until_cancelled(ended).await {
                let _ = items_to.send(StreamItem::Ended(error)).await;
            }
            drop(guard);
        });
        Self {
            items,
            answers: AnswerSender { queue, overflow },
            held: false,
            claimed: 0,
            early: Vec::new(),
            close,
        }
    }

    /// Defers a request until the slot is held and the node is verified. Too many deferred requests close the stream,
    /// and LND replays them on the next one.
    pub fn set_aside(&mut self, request: Arc<HtlcRequest>) {
        if self.early.len() < QUEUED_HTLCS_MAX {
            self.early.push(request);
        } else {
            self.answers.overflow.cancel();
        }
    }

    /// Takes the deferred requests, in the order of delivery.
    pub fn take_early(&mut self) -> Vec<Arc<HtlcRequest>> {
        std::mem::take(&mut self.early)
    }
}

/// Waits for at least one item, and returns a batch. Never returns if `stream` is `None`.
pub async fn next_items(stream: &mut Option<Stream>) -> Option<Vec<StreamItem>> {
    let Some(stream) = stream else { return std::future::pending().await };
    let mut items = Vec::new();
    let taken = stream.items.recv_many(&mut items, REQUESTS_PER_TURN).await;
    (taken > 0).then_some(items)
}

async fn read(
    client: LndClient,
    messages: mpsc::Receiver<OutboundMessage>,
    items: &mpsc::Sender<StreamItem>,
) -> LndError {
    let put = |item| {
        let full =
            |_| client.error(CALL, &Status::resource_exhausted("too many unprocessed HTLCs are queued"));
        items.try_send(item).map_err(full)
    };
    let Err(error) = if client.is_shared() {
        read_from_proxy(&client, messages, &put).await
    } else {
        read_from_lnd(&client, messages, &put).await
    };
    error
}

/// Reads the interceptor stream directly from LND.
async fn read_from_lnd(
    client: &LndClient,
    messages: mpsc::Receiver<OutboundMessage>,
    put: &impl Fn(StreamItem) -> Result<(), LndError>,
) -> Result<!, LndError> {
    let answers = ReceiverStream::new(messages).filter_map(|message| match message {
        OutboundMessage::Answer(answer, ..) => Some(resolution_to_lnd(answer)),
        OutboundMessage::Claim(_) => None,
    });
    let is_reported = AtomicBool::new(false);
    let held = || if is_reported.swap(true, Ordering::Relaxed) { Ok(()) } else { put(StreamItem::Held) };
    let reading = async {
        let mut stream = client.intercept(answers).await?;
        while let Some(request) = stream.message().await.map_err(|status| client.error(CALL, &status))? {
            // LND delivers HTLCs only to the client that holds the slot.
            held()?;
            put(StreamItem::Request(Arc::new(request_from_lnd(request))))?;
        }
        Err::<!, _>(client.error(CALL, &Status::unavailable("LND ended the stream")))
    };
    // LND does not confirm that it granted its interceptor slot, so probe with two calls that start after the stream
    // was requested. If LND answers both without having rejected the stream, the slot is held. LND handles calls
    // concurrently, so one response may overtake the rejection, but two are unlikely to.
    let probing = async {
        answer(client).await?;
        answer(client).await?;
        held()
    };
    tokio::try_join!(biased; reading, probing).map(|(never, ())| never)
}

/// Reads from a proxy, which holds LND's interceptor slot for all replicas. Ends when the proxy switches to another
/// replica, because the work in flight on this stream is then obsolete.
async fn read_from_proxy(
    client: &LndClient,
    messages: mpsc::Receiver<OutboundMessage>,
    put: &impl Fn(StreamItem) -> Result<(), LndError>,
) -> Result<!, LndError> {
    let messages = ReceiverStream::new(messages).map(|message| match message {
        OutboundMessage::Answer(answer, receipt, decision) => SitRequest {
            decision: decision.map(|decision| *decision),
            word: Some(sit_request::Word::Answer(resolution_to_lnd(answer))),
            receipt,
            writes_receipts: false,
        },
        OutboundMessage::Claim(at) => SitRequest {
            word: Some(sit_request::Word::Claim(at)),
            writes_receipts: true,
            ..Default::default()
        },
    });
    let mut stream = client.sit(messages).await?;
    put(StreamItem::Attached)?;
    while let Some(response) = stream.message().await.map_err(|status| client.error(SIT, &status))? {
        match response.word {
            Some(sit_response::Word::IsServed(true)) => put(StreamItem::Held)?,
            Some(sit_response::Word::IsServed(false)) => return Err(LndError::Replaced),
            Some(sit_response::Word::Offer(request)) => {
                let request =
                    HtlcRequest { was_failed_back: response.was_failed_back, ..request_from_lnd(request) };
                put(StreamItem::Request(Arc::new(request)))?;
            }
            // Ignore message types from newer versions.
            None => {}
        }
    }
    Err(client.error(SIT, &Status::unavailable("the proxy ended the stream")))
}

/// Waits for a response from LND, and retries after timeouts. LND's database may be busy, and closing the stream for
/// that would leave the node without an interceptor. A dead connection is detected elsewhere.
async fn answer(client: &LndClient) -> Result<(), LndError> {
    loop {
        match client.hears().await {
            Err(LndError::Deadline { .. }) => {}
            answered => return answered,
        }
    }
}

const CALL: &str = "HtlcInterceptor";
const SIT: &str = "Sit";

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_lightning::htlc::{HtlcAction, HtlcId};

    #[test]
    fn a_response_that_overflows_the_queue_closes_the_stream() {
        let (queue, mut written) = mpsc::channel(1);
        let answers = AnswerSender { queue, overflow: CancellationToken::new() };
        answers.send(Resolution::new(HtlcId { chan_id: 1, htlc_id: 2 }, HtlcAction::Fail(None)));
        assert!(!answers.overflow.is_cancelled());
        answers.claim(3);
        assert!(answers.overflow.is_cancelled());
        assert!(written.try_recv().is_ok());
    }
}
