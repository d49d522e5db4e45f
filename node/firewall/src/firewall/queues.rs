//! The queues of forwards that wait for a limit. Each peer or pair has its own, so that none blocks another.

use super::limits::{Cause, Violation};
use super::{Action, Decision, Firewall, HtlcState, Release, TrackedHtlc};
use crate::rules::Scope;
use muxd_lightning::htlc::HtlcId;
use std::time::Duration;

impl Firewall {
    /// Refuses the forwards that were queued for too long, and releases those that a new token allows.
    pub fn tick(&mut self, now: Duration) {
        let limit = Duration::from_secs(self.rules.queue_max_secs.into());
        self.expire_unlisted(now, limit);
        for scope in self.queueing.clone() {
            let queue = self.limiters.get(&scope).into_iter().flat_map(|limiter| &limiter.queue);
            let is_expired = |id: &HtlcId| self.htlcs.get(id).is_some_and(|htlc| now >= htlc.since + limit);
            for id in queue.copied().filter(is_expired).collect::<Vec<_>>() {
                if let Some(htlc) = self.untrack(id) {
                    self.count_violations(
                        now,
                        &htlc,
                        Action::Rejected,
                        &[Violation::of_setting(Cause::QueueTimeout)],
                    );
                    self.releases.push(Release { id, is_allowed: false });
                }
            }
            self.drain(now, scope);
        }
    }

    /// Forgets a queued forward that no longer waits for a response.
    pub fn withdraw(&mut self, id: HtlcId) {
        self.unlisted.remove(&id);
        if self.htlcs.get(&id).is_some_and(|htlc| matches!(htlc.state, HtlcState::Queued(_))) {
            self.untrack(id);
        }
    }

    /// Queues a forward if every rule that it breaks allows that, and rejects it otherwise.
    pub(super) fn queue_or_reject(
        &mut self,
        now: Duration,
        id: HtlcId,
        htlc: TrackedHtlc,
        violations: &[Violation],
    ) -> Decision {
        let mut rejecting: Vec<_> = violations.iter().copied().filter(|one| one.queue.is_none()).collect();
        if let (true, Some(Violation { queue: Some(scope), cause, .. })) =
            (rejecting.is_empty(), violations.first())
        {
            let queue = &mut self.limiters.entry(*scope).or_default().queue;
            if u32::try_from(queue.len()).is_ok_and(|length| length < self.rules.queue_max_htlcs) {
                queue.push_back(id);
                self.queueing.insert(*scope);
                if htlc.state == HtlcState::Forwarded {
                    *self.totals.limited.entry((Action::Queued, *cause)).or_default() += 1;
                }
                self.track(id, TrackedHtlc { state: HtlcState::Queued(*scope), ..htlc });
                return Decision::Queue;
            }
            rejecting.push(Violation::of_setting(Cause::QueueFull));
        }
        self.count_violations(now, &htlc, Action::Rejected, &rejecting);
        Decision::Refuse
    }

    /// Releases the oldest forwards of a queue until one must wait. A forward that now exceeds only another limit moves
    /// to that limit's queue, and keeps its deadline.
    pub(super) fn drain(&mut self, now: Duration, scope: Scope) {
        while let Some(id) = self.limiters.get(&scope).and_then(|limiter| limiter.queue.front().copied()) {
            let Some(htlc) = self.htlcs.get(&id).copied() else { return };
            let violations =
                if self.is_enforcing() { self.violations(now, id, &htlc, false) } else { Vec::new() };
            let may_wait = violations.iter().all(|one| one.queue.is_some());
            if may_wait && violations.iter().any(|one| one.queue == Some(scope)) {
                return;
            }
            self.untrack(id);
            if violations.is_empty() {
                self.forward(now, id, htlc);
                self.releases.push(Release { id, is_allowed: true });
            } else if self.queue_or_reject(now, id, htlc, &violations) == Decision::Refuse {
                self.releases.push(Release { id, is_allowed: false });
            }
        }
        self.queueing.remove(&scope);
    }
}
