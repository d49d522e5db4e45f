//! Ends the response streams of a proxy that stops, so that its clients move to the next process at once.

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Frame, SizeHint};
use muxd_front_node::HOLDS_CALL;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::Status;

/// Makes a response end with UNAVAILABLE once `closing` is cancelled, unless the proxy holds its call.
pub(super) fn until_closing(response: Response<Body>, closing: CancellationToken) -> Response<Body> {
    if response.headers().contains_key(HOLDS_CALL) {
        return response;
    }
    response.map(|body| Body::new(ClosingBody { body, closing: Box::pin(closing.cancelled_owned()) }))
}

struct ClosingBody {
    body: Body,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl http_body::Body for ClosingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let frame @ Poll::Ready(_) = Pin::new(&mut self.body).poll_frame(cx) {
            return frame;
        }
        ready!(self.closing.as_mut().poll(cx));
        self.body = Body::empty();
        let mut trailers = HeaderMap::new();
        let status = Status::unavailable("the proxy is restarting or stopping: connect again");
        Poll::Ready(Some(
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)).map_err(axum::Error::new),
        ))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
