//! Checks a call's root key again if its request arrives late.
//!
//! A call is admitted by its headers. Without this check, a client could open calls, and complete them at any time after
//! its macaroon is revoked.

use super::{REVOCATION_LEASE, RevocableKey, Revocations};
use crate::audit::CallRecord;
use crate::rpc::Rpc;
use axum::body::Body;
use http_body_util::{BodyExt as _, StreamBody};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// An admitted call whose request has not been read yet.
pub(super) struct AdmittedCall {
    pub(super) revocations: Arc<Revocations>,
    pub(super) key: RevocableKey,
    pub(super) record: Arc<CallRecord>,
    pub(super) rpc: Option<&'static Rpc>,
    pub(super) admitted: Instant,
}

impl AdmittedCall {
    /// Returns a request body that fails with the refusal. Its end is checked too, because a handler starts only then.
    pub(super) fn guard(self, body: Body) -> Body {
        let frames = futures::stream::unfold(Some((body, self)), |open| async move {
            let (mut body, call) = open?;
            let frame = body.frame().await;
            let checked = call.check().await;
            match checked {
                Ok(()) => Some((frame?, Some((body, call)))),
                Err(refusal) => Some((Err(axum::Error::new(refusal)), None)),
            }
        });
        Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
    }

    async fn check(&self) -> Result<(), Status> {
        if self.admitted.elapsed() < REVOCATION_LEASE {
            return Ok(());
        }
        self.revocations.catch_up(self.key, self.rpc, Duration::MAX).await?;
        if self.revocations.is_revoked(self.key) {
            return Err(self.revocations.refuse(self.key, &self.record));
        }
        Ok(())
    }
}
