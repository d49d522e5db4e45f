//! Ends streams and other long-lived calls when their root key is revoked, or their credential key is retired.
//!
//! REST and WebSocket calls are gRPC calls in this process, so they end in the same way.

use super::{RevocableKey, Revocations, has_ended};
use crate::audit::CallRecord;
use axum::body::Body;
use axum::response::Response;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use mux_raft::consensus::Consensus;
use muxd_common::task;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// The root keys that have open calls. The calls of one key share a task, so that an applied entry does not wake
/// thousands of streams.
#[derive(Default)]
pub(super) struct KeyWatches(Mutex<BTreeMap<WatchedKey, Weak<KeyWatch>>>);

/// The number of a credential key, and a root key.
type WatchedKey = (u32, Option<u64>);

struct KeyWatch {
    revoked: CancellationToken,
    _task: AbortOnDropHandle<()>,
}

impl KeyWatches {
    /// Returns the root keys of a credential key that have open calls.
    pub(super) fn open_root_keys(&self, credential_key: u32) -> Vec<Option<u64>> {
        let watches = self.0.lock();
        let open = watches.iter().filter(|(key, watch)| key.0 == credential_key && watch.strong_count() > 0);
        open.map(|(key, _)| key.1).collect()
    }

    fn watch(&self, consensus: &Arc<dyn Consensus>, key: RevocableKey) -> Arc<KeyWatch> {
        let (id, mut watches) = ((key.credential_key, key.id), self.0.lock());
        if let Some(watch) = watches.get(&id).and_then(Weak::upgrade) {
            return watch;
        }
        watches.retain(|_, watch| watch.strong_count() > 0);
        let revoked = CancellationToken::new();
        let task = task::spawn(cancel_on_revocation(Arc::clone(consensus), key, revoked.clone()));
        let watch = Arc::new(KeyWatch { revoked, _task: AbortOnDropHandle::new(task) });
        watches.insert(id, Arc::downgrade(&watch));
        watch
    }
}

async fn cancel_on_revocation(consensus: Arc<dyn Consensus>, key: RevocableKey, revoked: CancellationToken) {
    let mut applied = consensus.state().watch();
    while !has_ended(&*consensus, key) {
        if applied.changed().await.is_err() {
            return;
        }
    }
    revoked.cancel();
}

struct OpenCall {
    revocations: Arc<Revocations>,
    key: RevocableKey,
    record: CallRecord,
    watch: Arc<KeyWatch>,
}

impl OpenCall {
    /// Waits for the handler's next output, or returns the refusal if the key is revoked first.
    async fn unless_revoked<T>(&self, output: impl Future<Output = T>) -> Result<T, Status> {
        // The handler may read state that is newer than the revocation before the watch fires, so check again.
        let output = self.watch.revoked.run_until_cancelled(output).await;
        output
            .filter(|_| !self.revocations.is_revoked(self.key))
            .ok_or_else(|| self.revocations.refuse(self.key, &self.record))
    }
}

/// Returns the handler's response, which ends with a refusal as soon as this replica applies the key's revocation.
pub(super) async fn until_revoked(
    revocations: Arc<Revocations>,
    key: RevocableKey,
    record: CallRecord,
    handler: impl Future<Output = Response>,
) -> Response {
    let watch = revocations.watches.watch(&revocations.consensus, key);
    let call = OpenCall { revocations, key, record, watch };
    match call.unless_revoked(handler).await {
        Err(refusal) => refusal.into_http(),
        // A response with the status in its headers must have no body.
        Ok(response) if response.headers().contains_key(Status::GRPC_STATUS) => response,
        Ok(response) => response.map(|body| guarded(body, call)),
    }
}

/// tonic puts only whole messages into a frame, so the trailers can follow any frame.
fn guarded(body: Body, call: OpenCall) -> Body {
    let frames = futures::stream::unfold(Some((body, call)), |open| async move {
        let (mut body, call) = open?;
        match call.unless_revoked(body.frame()).await {
            Ok(frame) => Some((frame?, Some((body, call)))),
            Err(refusal) => {
                let mut trailers = HeaderMap::new();
                let written = refusal.add_header(&mut trailers).map_err(axum::Error::new);
                Some((written.map(|()| Frame::trailers(trailers)), None))
            }
        }
    });
    Body::new(StreamBody::new(frames))
}
