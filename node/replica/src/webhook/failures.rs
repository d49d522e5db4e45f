//! The leader's latest failed attempt for each webhook that it is still retrying. The Raft log has only dead letters.

use mux_proto::mux::v1::WebhookFailure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Clones refer to the same failures.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct LatestFailures(Arc<Mutex<BTreeMap<u64, WebhookFailure>>>);

impl LatestFailures {
    pub(super) fn failed(&self, failure: WebhookFailure) {
        self.0.lock().insert(failure.webhook_id, failure);
    }

    /// Forgets the failure of an event that was delivered or dead-lettered.
    pub(super) fn completed(&self, webhook_id: u64, sequence: u64) {
        self.0.lock().retain(|id, failure| (*id, failure.sequence) != (webhook_id, sequence));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn all(&self) -> Vec<WebhookFailure> {
        self.0.lock().values().cloned().collect()
    }
}
