//! The pure rules that keep one budget's payments from taking all HTLC slots of a channel.
//!
//! LND chooses the channels and the number of parts, so a payment counts with the most HTLCs that it can have. A
//! budget's payments form a queue in the order of their indexes, and each one gets what those ahead of it leave. That
//! part of the queue only shrinks, so the replicas need no agreement beyond the Raft log.

use mux_proto::routerrpc::SendPaymentRequest;
use std::collections::BTreeSet;

/// LND's default for `max_parts`.
pub(super) const PARTS_DEFAULT: u64 = 16;

/// LND does not split a payment into smaller parts, except for `max_shard_size_msat` (routing/payment_session.go).
const PART_MSAT_MIN: u64 = 10_000_000;

/// After this many failures with restrictions, a payment waits until it is at the head of its queue.
const EARLY_TRIES_MAX: usize = 2;

/// The most HTLCs that payments can have at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    /// With the lowest `max_parts` that LND accepts.
    pub(super) base: u64,
    /// What the requested `max_parts` adds.
    pub(super) extra: u64,
}

impl Demand {
    pub(super) fn of(request: &SendPaymentRequest, amount_msat: u64) -> Self {
        let (shards, parts) = (shards(request, amount_msat), parts_max(request));
        if shards == 1 {
            Self { base: 1, extra: parts.min(amount_msat / PART_MSAT_MIN).saturating_sub(1) }
        } else if request.max_shard_size_msat < 2 * PART_MSAT_MIN {
            Self { base: shards, extra: 0 }
        } else {
            // LND applies `max_parts` only when it halves a part, so full shards come on top.
            Self { base: 2 * shards - 1, extra: parts.saturating_sub(shards) }
        }
    }

    /// Returns a demand that covers every attempt, if some split the amount into up to `shards` for a blinded path.
    pub(super) fn with_path_shards(self, request: &SendPaymentRequest, shards: u64) -> Self {
        if shards <= 1 {
            return self;
        }
        Self { base: self.base.max(2 * shards - 1), extra: parts_max(request) - 1 }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { base: self.base.saturating_add(other.base), extra: self.extra.saturating_add(other.extra) }
    }
}

fn parts_max(request: &SendPaymentRequest) -> u64 {
    if request.max_parts == 0 { PARTS_DEFAULT } else { request.max_parts.into() }
}

fn shards(request: &SendPaymentRequest, amount_msat: u64) -> u64 {
    match request.max_shard_size_msat {
        0 => 1,
        shard_msat => amount_msat.div_ceil(shard_msat).max(1),
    }
}

/// A channel that a payment may use.
#[derive(Clone, Debug, Default)]
pub(super) struct ChannelLoad {
    /// The ids under which LND may know the channel.
    pub(super) ids: Vec<u64>,
    pub(super) slots: u64,
    /// Whether the channel was active and had a balance when it was last listed.
    pub(super) is_usable: bool,
    /// The HTLCs of the budget's payments that have left the queue, because LND sends no more for them.
    pub(super) own: u64,
    /// The HTLCs of other budgets' payments.
    pub(super) others: u64,
}

impl ChannelLoad {
    /// Returns how many extra parts a payment may have here, or `None` if it must avoid the channel.
    ///
    /// A budget gets three quarters of the slots that the others leave. Only the head of its queue gets extra parts,
    /// because few payments use them, and reserving them for all would stall a batch.
    fn extra_parts(&self, ahead: Demand, demand: Demand) -> Option<u64> {
        let free = self.slots.saturating_sub(self.others);
        let (share, extra_max) = ((free * 3 / 4).max(1), (free / 4).max((free / 2).min(PARTS_DEFAULT - 1)));
        let taken = [self.own, ahead.base, ahead.extra.min(extra_max), demand.base];
        let left = taken.into_iter().try_fold(share, u64::checked_sub)?;
        Some(demand.extra.min(left).min(extra_max.saturating_sub(ahead.extra)))
    }
}

/// What one attempt may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Grant {
    extra: u64,
    /// The ids of the channels that the attempt must avoid.
    avoided: BTreeSet<u64>,
}

impl Grant {
    fn covers(&self, other: &Self) -> bool {
        self.extra >= other.extra && self.avoided.is_subset(&other.avoided)
    }

    /// Restricts a request to the grant. A request that is within it stays unchanged.
    pub(super) fn restrict(&self, request: &mut SendPaymentRequest, amount_msat: u64, all: &[ChannelLoad]) {
        if self.extra < Demand::of(request, amount_msat).extra {
            request.max_parts = u32::try_from(shards(request, amount_msat) + self.extra).unwrap_or(u32::MAX);
        }
        if !self.avoided.is_empty() {
            let ids = all.iter().flat_map(|channel| &channel.ids);
            request.outgoing_chan_ids = ids.filter(|id| !self.avoided.contains(id)).copied().collect();
        }
    }
}

/// Returns the grant with the most channels, and the one with the most parts. LND has one limit for all channels.
fn grants(channels: &[ChannelLoad], ahead: Demand, demand: Demand) -> Vec<Grant> {
    let is_any_usable = channels.iter().any(|channel| channel.is_usable);
    let usable = channels.iter().filter(|channel| channel.is_usable || !is_any_usable);
    let extras = usable.filter_map(|channel| channel.extra_parts(ahead, demand));
    let grant = |extra| {
        let avoided = channels.iter().filter(|channel| channel.extra_parts(ahead, demand) < Some(extra));
        Grant { extra, avoided: avoided.flat_map(|channel| channel.ids.iter().copied()).collect() }
    };
    [extras.clone().min(), extras.max()].into_iter().flatten().map(grant).collect()
}

/// Whether an attempt may be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Send it. Unless the grant `is_final`, a later one may find a route that this one does not.
    Now { grant: Grant, is_final: bool },
    /// The payments ahead must end first.
    Later,
    /// The share is too small even without the payments ahead.
    Never,
}

/// Decides on a payment's turn at a node, where it has found no route with the grants in `tried`.
pub(super) fn turn(channels: &[ChannelLoad], ahead: Demand, demand: Demand, tried: &[Grant]) -> Turn {
    let untried = |ahead| {
        let all = grants(channels, ahead, demand).into_iter();
        all.filter(|grant| !tried.iter().any(|failed| failed.covers(grant)))
    };
    let at_head: Vec<_> = untried(Demand::default()).collect();
    if at_head.is_empty() {
        return Turn::Never;
    }
    let is_worth_a_try =
        |grant: &Grant| tried.len() < EARLY_TRIES_MAX || at_head.iter().any(|best| grant.covers(best));
    untried(ahead).find(is_worth_a_try).map_or(Turn::Later, |grant| Turn::Now {
        is_final: at_head.iter().all(|best| grant.covers(best)),
        grant,
    })
}

#[cfg(test)]
mod tests;
