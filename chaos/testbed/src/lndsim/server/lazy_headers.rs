use std::pin::Pin;

use futures::{Stream, StreamExt as _, stream};
use tonic::{Response, Status};

/// A server stream.
pub(super) type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Delays the response headers until the first message, and sends only trailers if an error comes first. This mimics
/// grpc-go, where a client that waits for headers can hang.
pub(super) async fn lazy<T: Send + 'static>(
    mut messages: Messages<T>,
) -> Result<Response<Messages<T>>, Status> {
    match messages.next().await {
        Some(Ok(first)) => Ok(Response::new(Box::pin(stream::once(async { Ok(first) }).chain(messages)))),
        Some(Err(status)) => Err(status),
        None => Err(Status::unavailable("transport is closing")),
    }
}
