//! Fault injection for in-process calls. Each call carries a [`ConnId`], and is reset or stalled together with that
//! simulated connection.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Status, body::Body};
use tower::Service;

use super::{
    conn::{ConnHandle, ConnId},
    node::NodeRuntime,
};

/// A service whose calls are assigned to simulated connections.
#[derive(Clone)]
pub(super) struct ConnectionFaultService<S> {
    pub(super) inner: S,
    pub(super) node: Arc<NodeRuntime>,
}

impl<S, In, Out> Service<http::Request<In>> for ConnectionFaultService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Out>, Error = !>,
    S::Future: Send + 'static,
    In: http_body::Body<Data = Bytes> + Send + 'static,
    In::Error: Into<tonic::codegen::StdError>,
    Out: http_body::Body<Data = Bytes> + Send + 'static,
    Out::Error: Into<tonic::codegen::StdError>,
{
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<In>) -> Self::Future {
        if !self.node.is_up() {
            return Box::pin(async { Ok(Status::unavailable("connection refused").into_http()) });
        }
        let given = request.extensions().get::<ConnId>().copied();
        let handle = given.map(|id| self.node.connections.join(id));
        let handle = handle.unwrap_or_else(|| {
            let (id, handle) = self.node.connections.add_anonymous();
            request.extensions_mut().insert(id);
            handle
        });
        if handle.is_stalled() {
            // On a stalled connection the call never reaches the service. It fails when the connection is reset.
            return Box::pin(async move { until_reset(&handle).await });
        }
        let answer =
            self.inner.call(request.map(|body| Body::new(FaultyBody::new(Body::new(body), &handle))));
        Box::pin(async move {
            tokio::select! {
                biased;
                reset = until_reset(&handle) => reset,
                answer = answer => {
                    if handle.is_stalled() {
                        return until_reset(&handle).await;
                    }
                    answer.map(|answer| answer.map(|body| Body::new(FaultyBody::new(Body::new(body), &handle))))
                }
            }
        })
    }
}

fn reset() -> Status {
    Status::unavailable("connection reset by peer")
}

/// Waits until the connection is reset, and returns the error response.
async fn until_reset(handle: &ConnHandle) -> Result<http::Response<Body>, !> {
    handle.cut.cancelled().await;
    Ok(reset().into_http())
}

/// A body that stalls or fails together with its connection.
struct FaultyBody {
    inner: Body,
    handle: Arc<ConnHandle>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl FaultyBody {
    fn new(inner: Body, handle: &Arc<ConnHandle>) -> Self {
        let cut = Box::pin(handle.cut.clone().cancelled_owned());
        Self { inner, handle: Arc::clone(handle), cut }
    }
}

impl http_body::Body for FaultyBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.cut.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(reset())));
        }
        if self.handle.is_stalled() {
            return Poll::Pending;
        }
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        !self.handle.is_stalled() && !self.handle.cut.is_cancelled() && self.inner.is_end_stream()
    }
}
