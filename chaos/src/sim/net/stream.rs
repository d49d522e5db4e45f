use super::packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
use super::port::NetEndpoint;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt as _;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use tonic::body::Body;
use tonic::{Code, Status};

/// The flow-control window of a stream, in bytes. Replicas use the same size in production.
pub(super) const WINDOW_BYTES: u32 = 2 << 20;
/// The window overhead of each frame, in bytes, so that the number of empty frames is bounded too.
pub(super) const FRAME_BYTES: u32 = 64;

/// The key of one end of a stream within a host.
pub(super) type StreamKey = (ConnectionId, ConnectionEnd, StreamId);

/// The sender that delivers the response head to the waiting caller.
pub(super) type HeadSender = oneshot::Sender<Result<http::response::Parts, Status>>;

/// The state that a `NetEndpoint` keeps for its end of a stream.
#[derive(Debug)]
pub(super) struct Stream {
    /// The sender for the response head. Set on the client side until the head arrives.
    pub(super) head: Option<HeadSender>,
    /// The sender for incoming body frames, or `None` once the body has ended. The flow-control window bounds this
    /// channel.
    pub(super) body: Option<mpsc::UnboundedSender<Result<Frame<Bytes>, Status>>>,
    /// The remaining send window, in bytes.
    pub(super) credit: Arc<Semaphore>,
    /// The task that handles the call (server side) or sends the request body (client side).
    pub(super) task: Option<AbortHandle>,
}

impl Stream {
    pub(super) fn new(body: mpsc::UnboundedSender<Result<Frame<Bytes>, Status>>) -> Self {
        let credit =
            Arc::new(Semaphore::new(usize::try_from(WINDOW_BYTES).unwrap_or(Semaphore::MAX_PERMITS)));
        Self { head: None, body: Some(body), credit, task: None }
    }

    /// Aborts the stream with this status, at any stage of the call.
    pub(super) fn fail(self, code: Code, reason: &str) {
        if let Some(task) = self.task {
            task.abort();
        }
        // The receivers may already have been dropped.
        if let Some(head) = self.head {
            let _ = head.send(Err(Status::new(code, reason)));
        }
        if let Some(body) = self.body {
            let _ = body.send(Err(Status::new(code, reason)));
        }
    }
}

/// Sends a body frame by frame, subject to flow control. A body that fails resets the stream.
pub(super) async fn send_body(port: &NetEndpoint, key: StreamKey, credit: &Semaphore, mut body: Body) {
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            return port.send(key, Payload::Reset(Code::Cancelled));
        };
        match frame.into_data() {
            Ok(data) => {
                let Ok(permit) = credit.acquire_many(cost(&data)).await else { return };
                permit.forget();
                port.send(key, Payload::Data(data));
            }
            Err(frame) => {
                let Ok(trailers) = frame.into_trailers() else { continue };
                return port.send(key, Payload::Trailers(trailers));
            }
        }
    }
    port.send(key, Payload::Finished);
}

/// Returns the number of window bytes that a frame uses.
pub(super) fn cost(data: &Bytes) -> u32 {
    // A frame that is larger than the window uses the whole window.
    u32::try_from(data.len()).unwrap_or(u32::MAX).saturating_add(FRAME_BYTES).min(WINDOW_BYTES)
}

impl Packet {
    /// Creates a packet for the other end of this stream.
    pub(super) fn from_end((connection, end, stream): StreamKey, content: Payload) -> Self {
        Self { connection, to: end.other(), stream, content }
    }

    /// Returns the key of the packet's stream at the receiving host.
    pub(super) fn key(&self) -> StreamKey {
        (self.connection, self.to, self.stream)
    }
}
