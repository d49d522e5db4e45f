use std::pin::Pin;

use futures::{Stream, StreamExt as _, stream};
use tonic::{Response, Status};

/// The response body of a server-streaming gRPC call.
pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Delays the response headers until the first message, and sends only trailers if an error comes first. This mimics
/// grpc-go, where a client that waits for headers can hang.
pub(super) async fn lazy<T: Send + 'static>(
    mut messages: ResponseStream<T>,
) -> Result<Response<ResponseStream<T>>, Status> {
    match messages.next().await {
        Some(Ok(first)) => Ok(Response::new(Box::pin(stream::once(async { Ok(first) }).chain(messages)))),
        Some(Err(status)) => Err(status),
        None => Err(Status::unavailable("transport is closing")),
    }
}
