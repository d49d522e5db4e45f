//! Keeps a replica's `SendPaymentV2` call open at LND after the replica has gone.
//!
//! The cluster's requests are `cancelable`, so LND aborts a payment when its call ends. The call's gRPC deadline and its
//! macaroon's expiry reach LND unchanged, so the fence holds. To cancel a payment, any replica can ask for the end of its call.

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use mux_proto::routerrpc::SendPaymentRequest;
use muxd_front_node::{HOLDS_CALL, TAG_RECORD};
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;

/// Longer than the cap's check and the longest deadline of a replica's request together.
pub(super) const HOLD_MAX: Duration = Duration::from_secs(70);

const REQUEST_BYTES_MAX: usize = 256 << 10;

/// The length of a gRPC message's prefix.
const PREFIX_BYTES: usize = 5;

/// The number of response frames that wait for a replica.
const FRAMES_MAX: usize = 16;

/// Returns the tag of a `SendPaymentV2` request, if it is one of the cluster's. Other clients' calls end when they leave.
pub(super) async fn tag_of(request: &mut Request<Body>) -> Result<Option<Bytes>, Status> {
    let body = Limited::new(std::mem::take(request.body_mut()), REQUEST_BYTES_MAX).collect().await;
    let body =
        body.map_err(|error| Status::unavailable(format!("cannot read the request: {error}")))?.to_bytes();
    let message = body.get(PREFIX_BYTES..).and_then(|message| SendPaymentRequest::decode(message).ok());
    *request.body_mut() = Body::from(body);
    Ok(message.and_then(|mut message| message.first_hop_custom_records.remove(&TAG_RECORD)))
}

/// The calls that are open at LND. Clones share them.
#[derive(Clone, Default)]
pub(super) struct HeldCalls {
    tasks: TaskTracker,
    /// The token that ends each call, by its attempt's tag.
    ends: Arc<Mutex<BTreeMap<Bytes, CancellationToken>>>,
}

impl HeldCalls {
    /// Runs a call to its end, even if the caller drops this future or the response. `connection` lives as long.
    pub(super) async fn hold(
        &self,
        tag: Bytes,
        call: impl Future<Output = Result<Response<Body>, Status>> + Send + 'static,
        connection: impl Send + 'static,
    ) -> Result<Response<Body>, Status> {
        let (respond, response) = oneshot::channel();
        let (ends, end) = (Arc::clone(&self.ends), CancellationToken::new());
        ends.lock().insert(tag.clone(), end.clone());
        self.tasks.spawn(async move {
            end.run_until_cancelled(timeout(HOLD_MAX, Box::pin(relay(call, respond)))).await;
            ends.lock().remove(&tag);
            drop(connection);
        });
        response.await.unwrap_or_else(|_| Err(Status::unavailable("LND did not respond")))
    }

    /// Ends the call with this tag, which is in hex, if this process holds it. LND then sends no further HTLC.
    pub(super) fn end(&self, tag: &HeaderValue) {
        if let Some(end) = hex::decode(tag).ok().and_then(|tag| self.ends.lock().remove(tag.as_slice())) {
            end.cancel();
        }
    }

    /// Waits until no call is open, and returns how many are left after `within`.
    pub(super) async fn wait(&self, within: Duration) -> usize {
        self.tasks.close();
        let _ = timeout(within, self.tasks.wait()).await;
        self.tasks.len()
    }
}

async fn relay(
    call: impl Future<Output = Result<Response<Body>, Status>>,
    respond: oneshot::Sender<Result<Response<Body>, Status>>,
) {
    let (mut head, mut body) = match call.await {
        Ok(response) if !response.body().is_end_stream() => response.into_parts(),
        ended => return drop(respond.send(ended)),
    };
    head.headers.insert(HOLDS_CALL, HeaderValue::from_static("1"));
    let (to, frames) = mpsc::channel(FRAMES_MAX);
    drop(
        respond.send(Ok(Response::from_parts(head, Body::new(StreamBody::new(ReceiverStream::new(frames)))))),
    );
    while let Some(frame) = body.frame().await {
        let is_broken = frame.is_err();
        drop(to.send(frame).await);
        if is_broken {
            return;
        }
    }
}
