//! The pure rule that chooses a node for an attempt, from the answers of one survey.

use super::paths::BlindedPaths;
use mux_raft::machine::sending::{Attempt, Cause, FailureReason};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::NodePubkey;
use std::cmp::Reverse;

/// What a node has shown in a survey. An earlier variant is preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    /// Its record of the hash has succeeded, or is in flight.
    Paid,
    Paying,
    /// It has no such record, and its chain backend has just responded.
    Confirmed,
    /// It has no such record, and its chain backend is not known to be stalled.
    Unconfirmed,
    /// It is connected, but has not answered. LND itself refuses a hash that it has paid or is paying.
    Slow,
    /// It is disabled, unreachable or stalled.
    Unusable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) node: NodePubkey,
    pub(super) answer: Answer,
    /// What the node can send, less its payments in flight, and whether that covers the amount.
    pub(super) sendable_msat: u64,
    pub(super) has_balance: bool,
    /// The estimated routing fee, if the node is known to have a route.
    pub(super) fee_msat: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The attempt sends nothing, and tracks another client's payment, so that no other node pays.
    Track(NodePubkey),
    Send(NodePubkey),
}

/// Chooses for the attempt after `failed`: by the answer, then the least tried, then by fee and balance.
///
/// The balance is a few seconds old, so it excludes no node. LND refuses at once if it is too low.
pub(super) fn choose(candidates: &[Candidate], paths: &BlindedPaths, failed: &[Attempt]) -> Option<Choice> {
    let paying = candidates.iter().filter(|one| one.answer <= Answer::Paying).min_by_key(|one| one.answer);
    if let Some(paying) = paying.filter(|_| !planted(Mutant::SendDropsReport)) {
        return Some(Choice::Track(paying.node));
    }
    let usable = candidates.iter().filter(|one| (Answer::Confirmed..=Answer::Slow).contains(&one.answer));
    let ranked = usable.filter_map(|one| {
        let cost = (!one.has_balance, one.fee_msat.unwrap_or(u64::MAX), Reverse(one.sendable_msat));
        Some(((one.answer, interruptions(one.node, paths, failed)?, cost), one.node))
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, node)| Choice::Send(node))
}

/// Returns how often a node was interrupted, or `None` if it gets no further attempt.
pub(super) fn interruptions(node: NodePubkey, paths: &BlindedPaths, failed: &[Attempt]) -> Option<usize> {
    if !paths.is_empty() && paths.for_attempt(node, failed).is_empty() {
        return None;
    }
    let mut failures =
        failed.iter().filter(|one| one.request.node == node).filter_map(|one| one.failure.as_ref());
    failures.try_fold(0, |count, failure| match (failure.cause(), failure.reason) {
        (Cause::Waited | Cause::Disabled | Cause::OtherClient, _) => Some(count),
        // The node has untried paths.
        (_, FailureReason::Error | FailureReason::NoRoute) if !paths.is_empty() => Some(count),
        (Cause::Unreachable | Cause::ProxyStops | Cause::Restricted, _)
        | (_, FailureReason::Timeout | FailureReason::Canceled) => Some(count + 1),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::core::plan;
    use super::*;
    use mux_raft::machine::sending::AttemptTag;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    #[test]
    fn a_report_blocks_every_node_and_otherwise_the_best_node_without_a_final_failure_sends() {
        use Answer::{Confirmed, Paid, Paying, Slow, Unconfirmed, Unusable};
        let finals = [Cause::NoRoute, Cause::Hop, Cause::Cap, Cause::Other(FailureReason::Fenced)];
        let passing = [Cause::TooSlow, Cause::Unreachable, Cause::ProxyStops, Cause::Restricted];
        let (rng, causes) = (&mut StdRng::seed_from_u64(1), [finals, passing].concat());
        for _ in 0..5_000 {
            let (mut all, mut failed, mut ranks) = (Vec::new(), Vec::new(), Vec::new());
            for node in [1, 2, 3].map(|byte| NodePubkey([byte; 33])) {
                let answer = *[Paid, Paying, Confirmed, Confirmed, Confirmed, Unconfirmed, Slow, Unusable]
                    .choose(rng)
                    .unwrap();
                let (has_balance, fee, sendable_msat) = (rng.random(), rng.random_range(0..3), rng.random());
                all.push(Candidate {
                    node,
                    answer,
                    sendable_msat,
                    has_balance,
                    fee_msat: (fee < 2).then_some(fee),
                });
                let count = rng.random_range(0..3);
                let own: Vec<_> = causes.sample(rng, count).copied().collect();
                let attempt = |cause: &Cause| Attempt {
                    request: plan(node, AttemptTag([1; 16]), 0, 0),
                    is_seen: false,
                    failure: Some(cause.failure()),
                };
                failed.extend(own.iter().chain(&[Cause::Waited, Cause::OtherClient]).map(attempt));
                if answer != Unusable && own.iter().all(|cause| passing.contains(cause)) {
                    ranks.push((answer, count, !has_balance, fee, Reverse(sendable_msat), node));
                }
            }
            let report =
                |answer| all.iter().find(|one| one.answer == answer).map(|one| Choice::Track(one.node));
            let expected = report(Paid)
                .or_else(|| report(Paying))
                .or_else(|| ranks.iter().min().map(|best| Choice::Send(best.5)));
            assert_eq!(choose(&all, &BlindedPaths::default(), &failed), expected, "{all:?} {failed:?}");
        }
    }
}
