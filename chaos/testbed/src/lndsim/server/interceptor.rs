//! Serves one interceptor stream: reads responses and sends intercepted HTLCs, each one at a time.

use std::{sync::Arc, time::Duration};

use mux_proto::routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::{
    super::core::{Input, StreamId},
    node::{NodeRuntime, StreamMessage, StreamTaskHandle},
};

/// Timeout for queueing a stream's final error behind messages that the client has not read.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the stream until it closes, then frees the interceptor slot.
pub(super) async fn run(
    node: Arc<NodeRuntime>,
    port: StreamTaskHandle,
    inbound: Streaming<ForwardHtlcInterceptResponse>,
    body: mpsc::Sender<Result<ForwardHtlcInterceptRequest, Status>>,
) {
    let StreamTaskHandle { id, outbound, taken } = port;
    let over = CancellationToken::new();
    let reader = async {
        let half_closed = read(&node, id, inbound, &taken, &over).await;
        if half_closed {
            // When the client half-closes, real LND ends the stream with the EOF error that `Recv` returned.
            drop(body.send_timeout(Err(Status::unknown("EOF")), END_TIMEOUT).await);
        }
        node.close_stream(id);
        over.cancel();
    };
    let writer = async {
        write(&node, id, outbound, &body, &over).await;
        node.close_stream(id);
        over.cancel();
    };
    tokio::join!(reader, writer);
}

/// Reads responses, waiting for the event loop after each. Returns `true` if the client half-closed the stream.
async fn read(
    node: &NodeRuntime,
    id: StreamId,
    mut inbound: Streaming<ForwardHtlcInterceptResponse>,
    taken: &Notify,
    over: &CancellationToken,
) -> bool {
    loop {
        tokio::select! {
            () = over.cancelled() => return false,
            () = node.wait_for(|core| !core.reads_frozen()) => {}
        }
        let message = tokio::select! {
            () = over.cancelled() => return false,
            message = inbound.message() => message,
        };
        match message {
            Ok(Some(answer)) => drop(node.apply(Input::StreamAnswer(id, Box::new(answer)))),
            Ok(None) => return true,
            Err(_) => return false,
        }
        tokio::select! {
            () = over.cancelled() => return false,
            () = taken.notified() => {}
        }
    }
}

async fn write(
    node: &NodeRuntime,
    id: StreamId,
    mut outbound: mpsc::Receiver<StreamMessage>,
    body: &mpsc::Sender<Result<ForwardHtlcInterceptRequest, Status>>,
    over: &CancellationToken,
) {
    loop {
        let message = tokio::select! {
            biased;
            message = outbound.recv() => message,
            () = over.cancelled() => return,
            () = body.closed() => return,
        };
        match message {
            Some(StreamMessage::Deliver(request)) => {
                let sent = tokio::select! {
                    sent = body.send(Ok(*request)) => sent,
                    () = over.cancelled() => return,
                };
                if sent.is_err() {
                    return;
                }
                drop(node.apply(Input::StreamSent(id)));
            }
            Some(StreamMessage::End(status)) => {
                drop(body.send_timeout(Err(status), END_TIMEOUT).await);
                return;
            }
            None => return,
        }
    }
}
