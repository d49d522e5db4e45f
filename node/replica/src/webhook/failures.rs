//! The leader's latest failed attempt for each feed that it is still retrying. The Raft log has only dead letters.

use super::feed::{Feed, Topic};
use mux_proto::mux::v1::WebhookFailure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Clones refer to the same failures.
#[derive(Clone, Debug, Default)]
pub struct LatestFailures(Arc<Mutex<BTreeMap<Feed, WebhookFailure>>>);

impl LatestFailures {
    pub(super) fn failed(&self, feed: Feed, sequence: u64, error: String, time_ms: u64) {
        let (webhook_id, payment) = (feed.webhook, feed.topic == Topic::Payments);
        self.0.lock().insert(feed, WebhookFailure { webhook_id, sequence, error, time_ms, payment });
    }

    /// Forgets the failure of an event that was delivered or dead-lettered.
    pub(super) fn completed(&self, feed: Feed, sequence: u64) {
        self.0.lock().retain(|failed, failure| (*failed, failure.sequence) != (feed, sequence));
    }

    /// Forgets the failures of feeds that no longer exist.
    pub(super) fn retain(&self, exists: impl Fn(&Feed) -> bool) {
        self.0.lock().retain(|feed, _| exists(feed));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn all(&self) -> Vec<WebhookFailure> {
        self.0.lock().values().cloned().collect()
    }
}
