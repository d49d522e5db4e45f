//! Checks a forward against the rules, and tracks what each scope and channel uses.

use super::{Firewall, HtlcState, TrackedHtlc};
use crate::rules::{Limit, Mode, Scope};
use muxd_common::rate::{Rate, RateLimiter};
use muxd_lightning::htlc::HtlcId;
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::time::Duration;

/// Returns the rate of a limit's token bucket, which holds 10 tokens as in circuitbreaker.
fn rate_of(limit: &Limit) -> Option<Rate> {
    limit.max_hourly_rate.map(|rate| Rate::per_hour(rate.get(), 10).with_debt_max(0))
}

/// A rule that a forward can break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The limit's mode is `block`.
    Block,
    /// The forward is too large.
    MaxHtlcAmount,
    /// Too many forwards are pending, or earlier ones are queued.
    MaxPending,
    /// The token bucket is empty.
    MaxHourlyRate,
    /// The pending forwards have too large a sum.
    MaxPendingAmount,
    /// The channel's remaining slots are reserved for receiving.
    ReservedSlots,
    /// The channel's remaining liquidity is reserved for receiving.
    ReservedLiquidity,
    /// The queue is full.
    QueueFull,
    /// The forward was queued for too long.
    QueueTimeout,
    /// The node does not list one of the channels, so the limits of its peer are unknown.
    UnknownChannel,
}

impl Cause {
    /// Every cause.
    pub const ALL: [Self; 10] = [
        Self::Block,
        Self::MaxHtlcAmount,
        Self::MaxPending,
        Self::MaxHourlyRate,
        Self::MaxPendingAmount,
        Self::ReservedSlots,
        Self::ReservedLiquidity,
        Self::QueueFull,
        Self::QueueTimeout,
        Self::UnknownChannel,
    ];

    /// Returns the name that the API and the metrics use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::MaxHtlcAmount => "max_htlc_amount",
            Self::MaxPending => "max_pending",
            Self::MaxHourlyRate => "max_hourly_rate",
            Self::MaxPendingAmount => "max_pending_amount",
            Self::ReservedSlots => "reserved_slots",
            Self::ReservedLiquidity => "reserved_liquidity",
            Self::QueueFull => "queue_full",
            Self::QueueTimeout => "queue_timeout",
            Self::UnknownChannel => "unknown_channel",
        }
    }
}

/// A rule that a forward breaks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Violation {
    /// The scope under which the limit is configured, or `None` for a setting.
    pub(super) rule: Option<Scope>,
    pub(super) cause: Cause,
    /// The queue in which the forward may wait, or `None` if it must be refused.
    pub(super) queue: Option<Scope>,
}

impl Violation {
    pub(super) const fn of_setting(cause: Cause) -> Self {
        Self { rule: None, cause, queue: None }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) htlcs: u64,
    pub(super) msat: u64,
}

impl Usage {
    pub(super) fn change(&mut self, msat: u64, is_added: bool) {
        let apply = if is_added { u64::saturating_add } else { u64::saturating_sub };
        (self.htlcs, self.msat) = (apply(self.htlcs, 1), apply(self.msat, msat));
    }
}

/// The state of one peer's or pair's limit.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    pub(super) pending: Usage,
    tokens: RateLimiter,
    pub(super) queue: VecDeque<HtlcId>,
}

impl Limiter {
    /// Returns the limits that one more forward would exceed.
    fn exceeded(&self, now: Duration, limit: &Limit, msat: u64) -> impl Iterator<Item = Cause> + use<> {
        let is_above = |value: u64, most: Option<NonZeroU64>| most.is_some_and(|most| value > most.get());
        let has_no_token = rate_of(limit).is_some_and(|rate| !self.tokens.wait(rate, 1, now).is_zero());
        let checks = [
            (Cause::Block, limit.mode == Mode::Block),
            (Cause::MaxHtlcAmount, is_above(msat, limit.max_htlc_msat)),
            (Cause::MaxPending, is_above(self.pending.htlcs + 1, limit.max_pending)),
            (Cause::MaxHourlyRate, has_no_token),
            (
                Cause::MaxPendingAmount,
                is_above(self.pending.msat.saturating_add(msat), limit.max_pending_msat),
            ),
        ];
        checks.into_iter().filter_map(|(cause, is_exceeded)| is_exceeded.then_some(cause))
    }
}

impl TrackedHtlc {
    /// Returns the time for which the outgoing peer has held the forward.
    pub(super) fn hold(&self, now: Duration) -> Duration {
        self.stranded_at.unwrap_or(now).saturating_sub(self.since)
    }

    /// Returns the scopes of the forward's own peers.
    pub(super) fn scopes(&self) -> impl Iterator<Item = Scope> + use<> {
        let from = self.incoming_peer;
        let outgoing = self
            .outgoing_peer
            .filter(|_| self.stranded_at.is_none())
            .map(|to| [Scope::Outgoing(Some(to)), Scope::Pair(from, to)]);
        [Scope::Incoming(Some(from))].into_iter().chain(outgoing.into_iter().flatten())
    }
}

impl Firewall {
    /// Returns the rules that an untracked forward breaks. Only a new forward must respect the channel's reserve and the
    /// order of the queues: one that leaves a queue already had its share and its turn.
    pub(super) fn violations(
        &self,
        now: Duration,
        id: HtlcId,
        htlc: &TrackedHtlc,
        is_new: bool,
    ) -> Vec<Violation> {
        let (mut violations, unused) = (Vec::new(), Limiter::default());
        let (channel, msat) = (self.channels.get(&id.chan_id), htlc.incoming_msat);
        if let Some(channel) = channel.filter(|_| is_new) {
            // A reserve of 0 refuses nothing, even if the last channel list is out of date.
            let invades = |used: u64, all: u64, percent: u32| {
                percent > 0 && u128::from(used) * 100 > u128::from(all) * u128::from(100 - percent.min(100))
            };
            let (usage, rules) = (self.with_unlisted(id.chan_id, channel.usage), &self.rules);
            if invades(usage.htlcs + 1, channel.listed.slots.into(), rules.reserved_slots_percent) {
                violations.push(Violation::of_setting(Cause::ReservedSlots));
            }
            if invades(
                usage.msat.saturating_add(msat),
                channel.listed.inbound_msat(),
                rules.reserved_liquidity_percent,
            ) {
                violations.push(Violation::of_setting(Cause::ReservedLiquidity));
            }
        }
        for scope in htlc.scopes() {
            let Some((rule, limit)) = self.rules.limit_for(scope) else { continue };
            let limiter = self.limiters.get(&scope).unwrap_or(&unused);
            let mode_queues = match limit.mode {
                Mode::Queue => true,
                Mode::QueuePeerInitiated => channel.is_some_and(|channel| channel.listed.is_peer_initiated),
                Mode::Fail | Mode::Block => false,
            };
            // Waiting does not help a forward that exceeds a limit on its own.
            let queue = (mode_queues && unused.exceeded(now, &limit, msat).next().is_none()).then_some(scope);
            let mut causes = limiter.exceeded(now, &limit, msat).peekable();
            if causes.peek().is_none() && is_new && !limiter.queue.is_empty() {
                violations.push(Violation { rule: Some(rule), cause: Cause::MaxPending, queue });
            }
            violations.extend(causes.map(|cause| Violation { rule: Some(rule), cause, queue }));
        }
        violations
    }

    pub(super) fn take_tokens(&mut self, now: Duration, htlc: &TrackedHtlc) {
        for scope in htlc.scopes() {
            if let Some(rate) = self.rules.limit_for(scope).and_then(|(_, limit)| rate_of(&limit)) {
                self.limiters.entry(scope).or_default().tokens.charge(rate, 1, now);
            }
        }
    }

    pub(super) fn track(&mut self, id: HtlcId, htlc: TrackedHtlc) {
        self.change_usage(id, &htlc, true);
        self.htlcs.insert(id, htlc);
    }

    /// Removes an HTLC from the counts and from its queue.
    pub(super) fn untrack(&mut self, id: HtlcId) -> Option<TrackedHtlc> {
        let htlc = self.htlcs.remove(&id)?;
        self.change_usage(id, &htlc, false);
        if let HtlcState::Queued(scope) = htlc.state
            && let Some(limiter) = self.limiters.get_mut(&scope)
        {
            limiter.queue.retain(|queued| *queued != id);
        }
        Some(htlc)
    }

    fn change_usage(&mut self, id: HtlcId, htlc: &TrackedHtlc, is_added: bool) {
        // A queued forward already occupies a slot of its incoming channel.
        if matches!(htlc.state, HtlcState::Forwarded | HtlcState::Queued(_))
            && let Some(channel) = self.channels.get_mut(&id.chan_id)
        {
            channel.usage.change(htlc.incoming_msat, is_added);
        }
        if htlc.state == HtlcState::Forwarded {
            for scope in htlc.scopes().filter(|scope| self.rules.limit_for(*scope).is_some()) {
                self.limiters.entry(scope).or_default().pending.change(htlc.incoming_msat, is_added);
            }
        }
    }

    /// Counts all usage again after the rules or channels changed, and releases what may now pass.
    pub(super) fn recount(&mut self, now: Duration) {
        self.channels.values_mut().for_each(|channel| channel.usage = Usage::default());
        self.limiters.values_mut().for_each(|limiter| limiter.pending = Usage::default());
        for (id, mut htlc) in std::mem::take(&mut self.htlcs) {
            if htlc.state == HtlcState::Observed && self.is_enforcing() {
                htlc.state = HtlcState::Forwarded;
            }
            self.track(id, htlc);
        }
        self.tick(now);
        let rules = &self.rules;
        self.limiters.retain(|scope, limiter| {
            let rate = rules.limit_for(*scope).and_then(|(_, limit)| rate_of(&limit));
            let is_full = rate.is_none_or(|rate| limiter.tokens.is_full(rate, now));
            limiter.pending.htlcs > 0 || !limiter.queue.is_empty() || !is_full
        });
    }
}
