//! The replies to client requests, which deduplicate retries.
//!
//! A request is pruned after one day. If there are too many, the holder that has the most loses its oldest, so one
//! application cannot push out another's idempotency keys. Below feature level 13, all requests have the same holder.

use super::command::{Command, RequestId};
use super::level;
use super::reply::Reply;
use super::state::State;
use crate::types::{ApplicationId, LogTimeMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const REQUEST_KEPT_MS: LogTimeMs = 86_400_000;

const REQUESTS_KEPT_MAX: usize = 65_536;

/// The group in which a remembered request competes for space. This is a stored format: only append new variants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum RequestHolder {
    /// The idempotency keys of invoices without an owner.
    #[default]
    Cluster,
    /// The idempotency keys of an application's invoices.
    Application(ApplicationId),
    /// The random ids of all other commands, which a replica needs only until the call ends.
    Calls,
}

impl RequestHolder {
    fn of(command: &Command) -> Self {
        match command {
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => {
                new.terms.owner(&new.secret).map_or(Self::Cluster, Self::Application)
            }
            _ => Self::Calls,
        }
    }
}

/// Each holder's requests, oldest first. Empty sets are omitted. Not stored in snapshots.
pub(super) type RequestsByHolder = BTreeMap<RequestHolder, BTreeSet<(LogTimeMs, RequestId)>>;

impl State {
    pub(super) fn keep_request(&mut self, id: RequestId, command: &Command, reply: Reply) {
        let holder = RequestHolder::of(command);
        if self.feature_level() >= level::SHARES && holder != RequestHolder::default() {
            self.shares.requests.insert(id, holder);
        }
        let time_ms = self.core.time_ms;
        self.core.requests.insert(id, (time_ms, reply));
        let holder = self.holder_of_request(&id);
        self.index.requests.entry(holder).or_default().insert((time_ms, id));
    }

    pub(super) fn forget_requests(&mut self) {
        let oldest_ms = self.core.time_ms.saturating_sub(REQUEST_KEPT_MS);
        let mut forget_oldest = |requests: &mut BTreeSet<(LogTimeMs, RequestId)>| {
            if let Some((_, id)) = requests.pop_first() {
                self.core.requests.remove(&id);
                self.shares.requests.remove(&id);
            }
        };
        let mut total = 0_usize;
        for requests in self.index.requests.values_mut() {
            while requests.first().is_some_and(|(time_ms, _)| *time_ms < oldest_ms) {
                forget_oldest(requests);
            }
            total = total.saturating_add(requests.len());
        }
        for _ in REQUESTS_KEPT_MAX..total {
            let longest = self.index.requests.values_mut().max_by_key(|requests| requests.len());
            longest.into_iter().for_each(&mut forget_oldest);
        }
        self.index.requests.retain(|_, requests| !requests.is_empty());
    }

    pub(super) fn requests_by_holder(&self) -> RequestsByHolder {
        let mut all = RequestsByHolder::new();
        for (id, (time_ms, _)) in &self.core.requests {
            all.entry(self.holder_of_request(id)).or_default().insert((*time_ms, *id));
        }
        all
    }

    fn holder_of_request(&self, id: &RequestId) -> RequestHolder {
        self.shares.requests.get(id).copied().unwrap_or_default()
    }
}
