//! One interceptor stream: a task that does nothing but read it into a queue.
//!
//! LND sends from the loop that forwards for the whole node, so the reader never waits for anything of
//! ours. A queue that fills up nevertheless ends the stream: LND offers everything again.

use crate::adapter::{request_from_lnd, resolution_to_lnd};
use crate::{LndClient, LndError};
use mux_proto::mux::proxy::v1::{SitRequest, sit_request, sit_response};
use mux_raft::types::LogIndex;
use muxd_lightning::htlc::{HtlcRequest, Resolution};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Offers read but not looked at yet. LND holds at most a few hundred for each channel.
const OFFERS_QUEUED_MAX: usize = 65_536;

/// Answers not yet written. There are never more than offers.
const ANSWERS_QUEUED_MAX: usize = 65_536;

/// Requests taken from the stream's queue at a time: what comes together is judged and proposed together.
const REQUESTS_PER_TURN: usize = 64;

/// What comes out of a stream: once `Held`, requests before and after it, at last `Ended`.
pub enum StreamItem {
    /// The slot is ours. Behind a proxy: this replica is served.
    Held,
    /// LND offers an HTLC.
    Request(Arc<HtlcRequest>),
    /// No more.
    Ended(LndError),
}

/// A stream that is open or being opened. Dropped: closed.
pub struct Stream {
    pub items: mpsc::Receiver<StreamItem>,
    pub answers: Answers,
    /// LND gave us the slot.
    pub held: bool,
    /// What a proxy was told last: since when the link is this replica's. 0: it is not.
    pub claimed: LogIndex,
    /// Offered before that; see [`Self::set_aside`].
    early: Vec<Arc<HtlcRequest>>,
    close: CancellationToken,
}

/// What is written.
enum Word {
    Answer(Resolution),
    /// To a proxy: since which log index the link is this replica's; 0: it is not.
    Claim(LogIndex),
}

/// Takes answers to be written.
#[derive(Clone)]
pub struct Answers {
    queue: mpsc::Sender<Word>,
    overflow: CancellationToken,
}

impl Answers {
    /// Queues an answer. A full queue ends the stream, since an answer that is not written is never made
    /// again on it; on the next stream LND offers the HTLC again.
    pub fn send(&self, response: Resolution) {
        self.write(Word::Answer(response));
    }

    /// Tells a proxy where the log gave the link to this replica; 0: it is another's.
    pub fn claim(&self, at: LogIndex) {
        self.write(Word::Claim(at));
    }

    fn write(&self, word: Word) {
        if let Err(mpsc::error::TrySendError::Full(_)) = self.queue.try_send(word) {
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
    /// Opens a stream over this connection. `seat`: kept until the stream is closed.
    pub fn open(client: LndClient, seat: impl Send + 'static) -> Self {
        let (items_to, items) = mpsc::channel(OFFERS_QUEUED_MAX);
        let (queue, answers_from) = mpsc::channel(ANSWERS_QUEUED_MAX);
        let (close, overflow) = (CancellationToken::new(), CancellationToken::new());
        let (closed, overflowed) = (close.clone(), overflow.clone());
        tokio::spawn(async move {
            let full = client.error(CALL, &Status::resource_exhausted("too many HTLCs are waiting"));
            let reader = Box::pin(read(client, answers_from, &items_to));
            let ended = async {
                let read = overflowed.run_until_cancelled(reader).await;
                read.unwrap_or(full)
            };
            // Cancelled: nobody is there any more to hear how it ended.
            if let Some(error) = closed.run_until_cancelled(ended).await {
                let _ = items_to.send(StreamItem::Ended(error)).await;
            }
            drop(seat);
        });
        Self {
            items,
            answers: Answers { queue, overflow },
            held: false,
            claimed: 0,
            early: Vec::new(),
            close,
        }
    }

    /// Keeps a request that must wait until the stream is held, or it is known what LND it is. Too many end the stream, and LND offers them
    /// again on the next.
    pub fn set_aside(&mut self, request: Arc<HtlcRequest>) {
        if self.early.len() < OFFERS_QUEUED_MAX {
            self.early.push(request);
        } else {
            self.answers.overflow.cancel();
        }
    }

    /// What was set aside, in LND's order.
    pub fn take_early(&mut self) -> Vec<Arc<HtlcRequest>> {
        std::mem::take(&mut self.early)
    }
}

/// What has come, at least one. Waits for ever while there is no stream.
pub async fn next_items(stream: &mut Option<Stream>) -> Option<Vec<StreamItem>> {
    let stream = match stream {
        Some(stream) => stream,
        None => return std::future::pending().await,
    };
    let mut items = Vec::new();
    let taken = stream.items.recv_many(&mut items, REQUESTS_PER_TURN).await;
    (taken > 0).then_some(items)
}

async fn read(client: LndClient, words: mpsc::Receiver<Word>, items: &mpsc::Sender<StreamItem>) -> LndError {
    let put = |item| {
        let full = |_| client.error(CALL, &Status::resource_exhausted("too many offers are waiting"));
        items.try_send(item).map_err(full)
    };
    let read = if client.is_shared() {
        share(&client, words, &put).await
    } else {
        read_alone(&client, words, &put).await
    };
    match read {
        Err(error) => error,
        Ok(never) => match never {},
    }
}

/// From LND itself.
async fn read_alone(
    client: &LndClient,
    words: mpsc::Receiver<Word>,
    put: &impl Fn(StreamItem) -> Result<(), LndError>,
) -> Result<Infallible, LndError> {
    let answers = ReceiverStream::new(words).filter_map(|word| match word {
        Word::Answer(answer) => Some(resolution_to_lnd(answer)),
        Word::Claim(_) => None,
    });
    let is_told = AtomicBool::new(false);
    let held = || if is_told.swap(true, Ordering::Relaxed) { Ok(()) } else { put(StreamItem::Held) };
    let reading = async {
        let mut stream = client.intercept(answers).await?;
        while let Some(request) = stream.message().await.map_err(|status| client.error(CALL, &status))? {
            // Whom LND refuses it offers nothing.
            held()?;
            put(StreamItem::Request(Arc::new(request_from_lnd(request))))?;
        }
        Err::<Infallible, _>(client.error(CALL, &Status::unavailable("LND ended the stream")))
    };
    // Started after the stream was asked for. No refusal by the time they are answered: held. LND works on calls side by
    // side, so a refusal may be overtaken by one answer, hardly by two.
    let probing = async {
        answer(client).await?;
        answer(client).await?;
        held()
    };
    tokio::try_join!(biased; reading, probing).map(|(never, ())| never)
}

/// From a proxy, which has LND's seat for all replicas. Ends when another one is served: what was begun here is of no use then.
async fn share(
    client: &LndClient,
    words: mpsc::Receiver<Word>,
    put: &impl Fn(StreamItem) -> Result<(), LndError>,
) -> Result<Infallible, LndError> {
    let words = ReceiverStream::new(words).map(|word| match word {
        Word::Answer(answer) => sit_request::Word::Answer(resolution_to_lnd(answer)),
        Word::Claim(at) => sit_request::Word::Claim(at),
    });
    let mut stream = client.sit(words.map(|word| SitRequest { word: Some(word) })).await?;
    while let Some(told) = stream.message().await.map_err(|status| client.error(SIT, &status))? {
        match told.word {
            Some(sit_response::Word::IsServed(true)) => put(StreamItem::Held)?,
            Some(sit_response::Word::IsServed(false)) => return Err(LndError::Replaced),
            Some(sit_response::Word::Offer(request)) => {
                put(StreamItem::Request(Arc::new(request_from_lnd(request))))?
            }
            // Of a later version.
            None => {}
        }
    }
    Err(client.error(SIT, &Status::unavailable("the proxy ended the stream")))
}

/// However long it takes: LND's database may be busy, and a stream that is given up for that leaves the node alone. A connection
/// that is dead is noticed elsewhere.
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
    fn an_answer_that_finds_no_room_ends_the_stream() {
        let (queue, mut written) = mpsc::channel(1);
        let answers = Answers { queue, overflow: CancellationToken::new() };
        answers.send(Resolution::new(HtlcId { chan_id: 1, htlc_id: 2 }, HtlcAction::Fail(None)));
        assert!(!answers.overflow.is_cancelled());
        answers.claim(3);
        assert!(answers.overflow.is_cancelled());
        assert!(written.try_recv().is_ok());
    }
}
