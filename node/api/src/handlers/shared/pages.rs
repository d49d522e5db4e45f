//! The responses of the lists whose length the caller chooses.
//!
//! gRPC sends a message's length first, so a page must be complete before it is sent. It is kept as encoded pieces, which
//! protobuf merges into one message, and all large pages of a replica share one budget.

use super::context::Context;
use super::error::ApiError;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::StreamBody;
use mux_raft::archive::InvoicePage;
use muxd_common::task;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tonic::{Response, Status};

/// The memory of all large pages together, and so the size limit of one. It equals LND's limit for a message.
pub(crate) const BUDGET_BYTES: usize = 200 << 20;

/// A page of at most this size needs no part of the budget, so that large ones cannot hold it up.
const SMALL_BYTES: usize = 512 << 10;

/// The most records in one piece. Converting them occupies a thread for about 10 ms.
const PIECE_RECORDS: usize = 250;

/// How long a page waits for its part of the budget.
const BUDGET_WAIT: Duration = Duration::from_secs(1);

/// A client that takes no piece for this long loses its page.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Marks a request in this process that wants each piece as a message of its own, after one with the other fields.
#[derive(Clone, Copy)]
pub(crate) struct InPieces;

/// The rules of one list.
#[derive(Clone, Copy)]
pub(crate) struct ListLimits {
    /// The name of the records, in the plural.
    pub(crate) name: &'static str,
    /// The page size if the request has none.
    pub(crate) default: usize,
    /// A longer page is refused instead of truncated, because clients treat a short page as the last one.
    pub(crate) most: usize,
}

/// Collects one page.
pub(crate) struct PageWriter {
    budget: Arc<Semaphore>,
    limits: ListLimits,
    wanted: usize,
    /// A bound for the number of records that match, or 0 if most of them may not.
    existing: usize,
    count: usize,
    bytes: usize,
    /// The lowest and the highest index in the page.
    bounds: Option<(u64, u64)>,
    page: Page,
}

#[derive(Default)]
struct Page {
    pieces: Vec<Bytes>,
    reserved: Option<OwnedSemaphorePermit>,
}

/// The extension of a response whose body [`send_attached`] replaces. tonic would copy the page.
#[derive(Clone)]
struct AttachedPage(Arc<Mutex<Page>>);

/// Returns how many indexes a page's range has up to the newest one.
pub(crate) fn indexes_in(page: InvoicePage, newest: u64) -> u64 {
    page.last.min(newest).saturating_add(1).saturating_sub(page.first)
}

impl PageWriter {
    pub(crate) fn new(context: &Context, limits: ListLimits, requested: u64, existing: u64) -> Self {
        let size = |count| usize::try_from(count).unwrap_or(usize::MAX);
        let wanted = if requested == 0 { limits.default } else { size(requested) };
        let (budget, existing, page) = (Arc::clone(&context.page_budget), size(existing), Page::default());
        Self { budget, limits, wanted, existing, count: 0, bytes: 0, bounds: None, page }
    }

    /// Returns the most records that the next piece may have, or `None` if the page is full.
    pub(crate) fn room(&self) -> Option<usize> {
        Some(self.wanted.saturating_sub(self.count).min(PIECE_RECORDS)).filter(|room| *room > 0)
    }

    /// Adds a response message that has only the records with these indexes, in ascending order.
    pub(crate) async fn push(&mut self, piece: &impl Message, indexes: &[u64]) -> Result<(), ApiError> {
        let (Some(&first), Some(&last)) = (indexes.first(), indexes.last()) else { return Ok(()) };
        let (low, high) = self.bounds.unwrap_or((first, last));
        let (piece, ListLimits { name, most, .. }) = (Bytes::from(piece.encode_to_vec()), self.limits);
        self.bounds = Some((low.min(first), high.max(last)));
        (self.count, self.bytes) = (self.count + indexes.len(), self.bytes + piece.len());
        self.page.pieces.push(piece);
        let refuse = |why| Err(ApiError::TooMany(why));
        if self.count > most {
            return refuse(format!("there are more than {most} {name}: request at most {most} per call"));
        }
        if self.bytes > BUDGET_BYTES {
            return refuse(format!(
                "the page is larger than {} MiB: request fewer {name}",
                BUDGET_BYTES >> 20
            ));
        }
        let held = self.page.reserved.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if self.bytes <= held.max(SMALL_BYTES) {
            return Ok(());
        }
        // Reserve for the whole page, so that it is refused before its work is done. Later records may be larger.
        let expected = (self.bytes / self.count)
            .saturating_mul(self.wanted.min(self.existing).min(most))
            .max(self.bytes);
        let missing = expected.saturating_add(expected / 4).min(BUDGET_BYTES) - held;
        let more = Arc::clone(&self.budget).acquire_many_owned(u32::try_from(missing).unwrap_or(u32::MAX));
        let Ok(Ok(mut more)) = timeout(BUDGET_WAIT, more).await else {
            return refuse(format!(
                "this replica is sending other large pages: retry, or request fewer {name}"
            ));
        };
        self.page.reserved.take().into_iter().for_each(|held| more.merge(held));
        self.page.reserved = Some(more);
        Ok(())
    }

    /// Returns the response. `other_fields` gets the first and the last index, or zeros, and returns a message without records.
    pub(crate) fn finish<T: Message + Default>(
        mut self,
        was_newest_first: bool,
        other_fields: impl FnOnce(u64, u64) -> T,
    ) -> Response<T> {
        if was_newest_first {
            self.page.pieces.reverse();
        }
        if let Some(reserved) = &mut self.page.reserved {
            drop(reserved.split(reserved.num_permits().saturating_sub(self.bytes)));
        }
        let (first, last) = self.bounds.unwrap_or_default();
        self.page.pieces.insert(0, other_fields(first, last).encode_to_vec().into());
        let mut response = Response::new(T::default());
        response.extensions_mut().insert(AttachedPage(Arc::new(Mutex::new(self.page))));
        response
    }
}

/// Sends the page of a response that has one.
pub(crate) fn send_attached(
    mut response: axum::response::Response,
    in_pieces: bool,
) -> axum::response::Response {
    let Some(AttachedPage(page)) = response.extensions_mut().remove() else { return response };
    let Page { pieces, mut reserved } = std::mem::take(&mut *page.lock());
    // A gRPC message starts with the compression flag and its length, which the budget limits.
    let header = |length: usize| {
        Bytes::from([&[0], u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes().as_slice()].concat())
    };
    let mut chunks = if in_pieces {
        pieces.into_iter().flat_map(|piece| [header(piece.len()), piece]).collect()
    } else {
        [vec![header(pieces.iter().map(Bytes::len).sum())], pieces].concat()
    };
    // Clients treat empty HTTP/2 frames as an attack.
    chunks.retain(|chunk| !chunk.is_empty());
    let (count, (sender, mut receiver)) = (chunks.len(), mpsc::channel(1));
    // The body is not polled while the client does not read, so only a task can give the page up.
    task::spawn(async move {
        for chunk in chunks {
            let sent = reserved.as_mut().and_then(|all| all.split(chunk.len().min(all.num_permits())));
            if sender.send_timeout(chunk, SEND_TIMEOUT).await.is_err() {
                return;
            }
            drop(sent);
        }
    });
    let next = stream::poll_fn(move |context| {
        let abandoned = || Status::deadline_exceeded("the client did not read the page in time");
        receiver.poll_recv(context).map(|chunk| Some(chunk.map(Frame::data).ok_or_else(abandoned)))
    });
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = next.take(count).chain(stream::iter([Ok(Frame::trailers(trailers))]));
    response.map(|_| axum::body::Body::new(StreamBody::new(frames)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;

    const LIMITS: ListLimits = ListLimits { name: "records", default: 100, most: 1_000 };

    fn writer(budget: &Arc<Semaphore>, wanted: usize) -> PageWriter {
        let (budget, page) = (Arc::clone(budget), Page::default());
        PageWriter {
            budget,
            limits: LIMITS,
            wanted,
            existing: usize::MAX,
            count: 0,
            bytes: 0,
            bounds: None,
            page,
        }
    }

    /// Adds one record of a mebibyte.
    async fn push_large(writer: &mut PageWriter) -> Result<(), ApiError> {
        writer.push(&vec![7_u8; 1 << 20], &[1]).await
    }

    fn body_of(writer: PageWriter) -> axum::body::Body {
        let mut response = axum::response::Response::default();
        *response.extensions_mut() = writer.finish(false, |_, _| ()).into_parts().2;
        send_attached(response, false).into_body()
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_page_is_refused_at_its_start_while_others_have_the_budget_but_a_small_one_is_not() {
        let budget = Arc::new(Semaphore::new(BUDGET_BYTES));
        let [mut first, mut second, mut small] = [100, 100, 1].map(|wanted| writer(&budget, wanted));
        push_large(&mut first).await.unwrap();
        assert!(matches!(push_large(&mut second).await, Err(ApiError::TooMany(_))));
        let rest = Arc::clone(&budget).acquire_many_owned(budget.available_permits() as u32).await;
        small.push(&vec![7_u8; 100], &[1]).await.unwrap();
        drop(rest);
        assert!(body_of(first).collect().await.unwrap().to_bytes().len() > 1 << 20);
        tokio::task::yield_now().await;
        assert_eq!(budget.available_permits(), BUDGET_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_loses_its_part_of_the_budget_and_gets_an_error() {
        let budget = Arc::new(Semaphore::new(BUDGET_BYTES));
        let mut page = writer(&budget, 3);
        for _ in 0..3 {
            push_large(&mut page).await.unwrap();
        }
        let unread = body_of(page);
        tokio::time::sleep(2 * SEND_TIMEOUT).await;
        assert_eq!(budget.available_permits(), BUDGET_BYTES);
        assert!(unread.collect().await.is_err());
    }

    #[tokio::test]
    async fn a_page_beyond_the_limit_is_refused_instead_of_truncated() {
        let mut page = writer(&Arc::new(Semaphore::new(BUDGET_BYTES)), usize::MAX);
        page.push(&(), &Vec::from_iter(1..=1_000)).await.unwrap();
        assert_eq!(page.room(), Some(PIECE_RECORDS));
        assert!(matches!(page.push(&(), &[1_001]).await, Err(ApiError::TooMany(_))));
    }
}
