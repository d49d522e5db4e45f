//! Holds a forward until a channel list shows its peers. Otherwise, a forward over a channel that has just opened would
//! skip the limits of that channel's peer.

use super::limits::{Cause, Usage};
use super::{Action, Decision, Firewall, ForwardRequest, Release};
use crate::rules::Scope;
use muxd_lightning::htlc::HtlcId;
use std::time::Duration;

impl Firewall {
    pub(super) fn has_outgoing_limits(&self) -> bool {
        // The incoming scopes sort first.
        self.rules.limits.range(Scope::Outgoing(None)..).next().is_some()
    }

    /// Returns whether a forward waits for the next channel list.
    #[must_use]
    pub fn awaits_list(&self) -> bool {
        !self.unlisted.is_empty()
    }

    pub(super) fn await_list(&mut self, now: Duration, request: ForwardRequest) -> Decision {
        self.request_list();
        self.unlisted.insert(request.id, (request, now));
        Decision::Queue
    }

    /// Adds a channel's waiting forwards to `usage`, so that invented scids cannot occupy its reserve.
    pub(super) fn with_unlisted(&self, chan_id: u64, mut usage: Usage) -> Usage {
        let waiting =
            self.unlisted.range(HtlcId { chan_id, htlc_id: 0 }..=HtlcId { chan_id, htlc_id: u64::MAX });
        waiting.for_each(|(_, (request, _))| usage.change(request.incoming_msat, true));
        usage
    }

    /// Decides on the forwards that waited for the list that was requested at `asked_at`. An incoming channel that is
    /// still missing is closing, and its forwards expire.
    pub(super) fn decide_unlisted(&mut self, now: Duration, asked_at: Duration) {
        let due = self.unlisted.extract_if(.., |id, _| self.channels.contains_key(&id.chan_id));
        for (id, (request, since)) in due.collect::<Vec<_>>() {
            let decision = self.decide_with(now, request, since < asked_at);
            if decision != Decision::Queue {
                self.releases.push(Release { id, is_allowed: decision == Decision::Forward });
            }
            self.unlisted.entry(id).and_modify(|waiting| waiting.1 = since);
        }
    }

    /// Refuses the forwards that have waited for `limit`, or releases all if the firewall only observes.
    pub(super) fn expire_unlisted(&mut self, now: Duration, limit: Duration) {
        let is_allowed = !self.is_enforcing();
        for (id, _) in self.unlisted.extract_if(.., |_, (_, since)| is_allowed || now >= *since + limit) {
            if !is_allowed {
                *self.totals.limited.entry((Action::Rejected, Cause::UnknownChannel)).or_default() += 1;
            }
            self.releases.push(Release { id, is_allowed });
        }
    }
}
