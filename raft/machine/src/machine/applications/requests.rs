//! The replies to client requests, which deduplicate retries.
//!
//! A request is pruned after one day. If there are too many, the holder that has the most loses its oldest, so one
//! application cannot push out another's idempotency keys. Below feature level 13, all requests have the same holder.

use super::Applications;
use crate::machine::model::RequestId;
use crate::machine::model::reply::Reply;
use crate::types::{ApplicationId, LogTimeMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const REQUEST_KEPT_MS: LogTimeMs = 86_400_000;

const REQUESTS_KEPT_MAX: usize = 65_536;

/// The group in which a remembered request competes for space. This is a stored format: only append new variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RequestHolder {
    /// The idempotency keys of invoices without an owner.
    #[default]
    Cluster,
    /// The idempotency keys of an application's invoices.
    Application(ApplicationId),
    /// The random ids of all other commands, which a replica needs only until the call ends.
    Calls,
}

/// The remembered requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Requests {
    pub(crate) replies: BTreeMap<RequestId, (LogTimeMs, Reply)>,
    /// The holder of each request, unless it is the default.
    pub(crate) holders: BTreeMap<RequestId, RequestHolder>,
    /// Each holder's requests, oldest first. Empty sets are omitted. Not stored in snapshots.
    by_holder: BTreeMap<RequestHolder, BTreeSet<(LogTimeMs, RequestId)>>,
}

impl Requests {
    pub(crate) fn keep(&mut self, id: RequestId, holder: RequestHolder, time_ms: LogTimeMs, reply: Reply) {
        if holder != RequestHolder::default() {
            self.holders.insert(id, holder);
        }
        self.replies.insert(id, (time_ms, reply));
        self.by_holder.entry(self.holder_of_request(&id)).or_default().insert((time_ms, id));
    }

    pub(crate) fn forget_oldest(&mut self, time_ms: LogTimeMs) {
        let oldest_ms = time_ms.saturating_sub(REQUEST_KEPT_MS);
        let mut forget_oldest = |requests: &mut BTreeSet<(LogTimeMs, RequestId)>| {
            if let Some((_, id)) = requests.pop_first() {
                self.replies.remove(&id);
                self.holders.remove(&id);
            }
        };
        let mut total = 0_usize;
        for requests in self.by_holder.values_mut() {
            while requests.first().is_some_and(|(time_ms, _)| *time_ms < oldest_ms) {
                forget_oldest(requests);
            }
            total = total.saturating_add(requests.len());
        }
        for _ in REQUESTS_KEPT_MAX..total {
            let longest = self.by_holder.values_mut().max_by_key(|requests| requests.len());
            longest.into_iter().for_each(&mut forget_oldest);
        }
        self.by_holder.retain(|_, requests| !requests.is_empty());
    }

    pub(crate) fn rebuild_index(&mut self) {
        self.by_holder.clear();
        for (id, (time_ms, _)) in &self.replies {
            self.by_holder.entry(self.holder_of_request(id)).or_default().insert((*time_ms, *id));
        }
    }

    fn holder_of_request(&self, id: &RequestId) -> RequestHolder {
        self.holders.get(id).copied().unwrap_or_default()
    }
}

impl Applications {
    /// Returns whether a command with this request id would get the reply of an earlier one, and store nothing.
    #[must_use]
    pub fn has_answered(&self, request: &RequestId) -> bool {
        self.requests.replies.contains_key(request)
    }
}
