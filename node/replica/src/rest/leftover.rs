//! Reads what a caller still sends when his answer is ready already.
//!
//! A refusal may come before the body was read: the caller is not let in, or sends too much. Some clients (curl among them) drop
//! the answer if their request is broken off, so what comes soon is taken, and thrown away.

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Whoever sends more hears of it, or not.
const BYTES_MAX: usize = 4 << 20;

/// The same for whoever sends slowly.
const PATIENCE: Duration = Duration::from_secs(1);

/// A request's body that comes back if it is dropped before its end.
pub(super) struct Returning {
    body: Option<Body>,
    back: Option<oneshot::Sender<Body>>,
}

/// What came back.
pub(super) struct Leftover(oneshot::Receiver<Body>);

/// The body to use, and what will be left of it.
pub(super) fn watch(body: Body) -> (Body, Leftover) {
    let (back, left) = oneshot::channel();
    (Body::new(Returning { body: Some(body), back: Some(back) }), Leftover(left))
}

impl Leftover {
    /// Reads it, if there is something and nobody uses it any more.
    pub(super) async fn discard(mut self) {
        let Ok(mut body) = self.0.try_recv() else { return };
        let read = async {
            let mut bytes: usize = 0;
            while let Some(Ok(frame)) = body.frame().await {
                bytes = bytes.saturating_add(frame.data_ref().map_or(0, Bytes::len));
                if bytes > BYTES_MAX {
                    return;
                }
            }
        };
        // Who is slower has his answer now.
        let _ = timeout(PATIENCE, read).await;
    }
}

impl http_body::Body for Returning {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, http_body::Body::size_hint)
    }
}

impl Drop for Returning {
    fn drop(&mut self) {
        if let (Some(body), Some(back)) = (self.body.take(), self.back.take())
            && !http_body::Body::is_end_stream(&body)
        {
            // Nobody waits for it any more: the caller has left.
            let _ = back.send(body);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt as _;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn counted(pieces: usize) -> (Body, Arc<AtomicUsize>) {
        let read = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&read);
        let pieces = futures::stream::iter(0..pieces).map(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok::<_, std::io::Error>(Bytes::from_static(&[7; 1 << 10]))
        });
        (Body::from_stream(pieces), read)
    }

    #[tokio::test]
    async fn what_nobody_read_is_read_to_its_end_or_to_the_limit() {
        for (pieces, expected) in [(0, 0), (300, 300), (100_000, (BYTES_MAX >> 10) + 1)] {
            let (body, read) = counted(pieces);
            let (body, left) = watch(body);
            drop(body);
            left.discard().await;
            assert_eq!(read.load(Ordering::Relaxed), expected);
        }
    }

    #[tokio::test]
    async fn what_was_read_is_whole_and_leaves_nothing() {
        let (body, left) = watch(counted(5).0);
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), 5 << 10);
        left.discard().await;
    }
}
