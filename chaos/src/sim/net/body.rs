use super::packet::Payload;
use super::port::NetEndpoint;
use super::stream::{StreamKey, WINDOW_BYTES, cost};
use bytes::Bytes;
use http_body::{Body, Frame};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tonic::Status;

/// An incoming HTTP body. If a client drops it before the end, the call is cancelled.
pub(super) struct IncomingBody {
    frames: mpsc::UnboundedReceiver<Result<Frame<Bytes>, Status>>,
    /// The bytes consumed but not yet returned to the sender as flow-control credit.
    taken: u32,
    port: NetEndpoint,
    key: StreamKey,
    /// The guard that cancels the call. Set only on the client side.
    _call: Option<CancelCallOnDrop>,
}

impl IncomingBody {
    pub(super) fn new(
        frames: mpsc::UnboundedReceiver<Result<Frame<Bytes>, Status>>,
        port: NetEndpoint,
        key: StreamKey,
        call: Option<CancelCallOnDrop>,
    ) -> Self {
        Self { frames, taken: 0, port, key, _call: call }
    }
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = std::task::ready!(self.frames.poll_recv(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            self.taken = self.taken.saturating_add(cost(data));
            if self.taken >= WINDOW_BYTES / 2 {
                let taken = std::mem::take(&mut self.taken);
                self.port.send(self.key, Payload::Credit(taken));
            }
        }
        Poll::Ready(frame)
    }
}

/// A guard that cancels a client's call if it is dropped before the call completes.
pub(super) struct CancelCallOnDrop {
    pub(super) port: NetEndpoint,
    pub(super) key: StreamKey,
}

impl Drop for CancelCallOnDrop {
    fn drop(&mut self) {
        self.port.cancel(self.key);
    }
}
