//! The pure rules that choose the blinded paths of each attempt.
//!
//! LND gives up when a path of one or two hops fails, even if the invoice has others. The next attempt therefore gets a
//! payment request without that path. The choice depends only on the attempts in the Raft log, so any replica continues it.

use super::slots::PARTS_DEFAULT;
use crate::payout_causes::of_path;
use mux_proto::lnrpc::HtlcAttempt;
use mux_raft::machine::sending::{Attempt, Cause, FailureReason};
use mux_raft::types::NodePubkey;
use muxd_common::input::foreign_invoice::ForeignInvoice;

/// LND ignores such paths. Skipping their first hop would need the node's private key.
pub(super) const STARTS_AT_PAYER: &str = "LND cannot pay over a blinded path that starts at itself, and no other \
    paying node is available: add one, or ask the receiver for an invoice without blinded paths";

struct Path {
    first_node: Vec<u8>,
    is_single_hop: bool,
    htlc_max_msat: u64,
    /// The cause of an attempt that failed in this path.
    failure: Cause,
}

/// The blinded paths of an invoice, which most invoices do not have.
#[derive(Default)]
pub(super) struct BlindedPaths(Vec<Path>);

/// What the failed attempts have shown. Paths are given by their positions.
#[derive(Default)]
struct Exclusions {
    failed: Vec<usize>,
    unreachable: Vec<(NodePubkey, usize)>,
    /// Whether an unknown path has failed. LND deletes failed HTLCs, so a replica that takes over may not see them.
    is_one_at_a_time: bool,
}

impl BlindedPaths {
    pub(super) fn of(invoice: &ForeignInvoice) -> Self {
        let paths = invoice.blinded_paths.iter().map(|terms| {
            let route = terms.blinded_path.clone().unwrap_or_default();
            Path {
                first_node: route.introduction_node.to_vec(),
                is_single_hop: route.blinded_hops.len() == 1,
                htlc_max_msat: terms.htlc_max_msat,
                failure: of_path(&route.blinding_point),
            }
        });
        Self(paths.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the positions of the paths that a node gets after these attempts.
    pub(super) fn for_attempt(&self, node: NodePubkey, attempts: &[Attempt]) -> Vec<usize> {
        let mut known = Exclusions::default();
        for Attempt { request, failure, .. } in attempts {
            let Some(failure) = failure else { continue };
            let tried = self.remaining(request.node, &known);
            match failure.reason {
                FailureReason::NoRoute => {
                    known.unreachable.extend(tried.iter().map(|at| (request.node, *at)))
                }
                FailureReason::Error => {
                    let mut suspects =
                        tried.iter().filter(|at| tried.len() == 1 || self.0[**at].failure == failure.cause());
                    match (suspects.next(), suspects.next()) {
                        (Some(at), None) => known.failed.push(*at),
                        _ => known.is_one_at_a_time = true,
                    }
                }
                _ => {}
            }
        }
        self.remaining(node, &known)
    }

    fn remaining(&self, node: NodePubkey, known: &Exclusions) -> Vec<usize> {
        let usable = (0..self.0.len()).filter(|at| {
            self.0[*at].first_node != node.0
                && !known.failed.contains(at)
                && !known.unreachable.contains(&(node, *at))
        });
        // Beside a path of one hop, LND ignores all others.
        match usable.clone().find(|at| self.0[*at].is_single_hop) {
            Some(at) => vec![at],
            None => usable.take(if known.is_one_at_a_time { 1 } else { usize::MAX }).collect(),
        }
    }

    /// Returns the most parts that [`Self::part_msat`] can lead to.
    pub(super) fn shards_max(&self, amount_msat: u64) -> u64 {
        let parts = (0..self.0.len()).filter_map(|at| self.part_msat(&[at], amount_msat));
        parts.map(|part_msat| amount_msat.div_ceil(part_msat)).max().unwrap_or(1)
    }

    /// Returns the size of the parts if none of these paths takes the whole amount. LND ignores a path's maximum.
    pub(super) fn part_msat(&self, positions: &[usize], amount_msat: u64) -> Option<u64> {
        let maximums = positions.iter().map(|at| self.0[*at].htlc_max_msat);
        if maximums.clone().any(|msat| msat >= amount_msat) {
            return None;
        }
        let lowest = maximums.filter(|msat| *msat >= amount_msat.div_ceil(PARTS_DEFAULT)).min()?;
        Some(amount_msat.div_ceil(amount_msat.div_ceil(lowest)))
    }
}

/// Names the blinded path whose failure made LND give up, if one did. Parts that failed later only timed out.
pub(super) fn explain_failure(htlcs: &[HtlcAttempt]) -> Option<Cause> {
    let failures = htlcs.iter().filter_map(|htlc| {
        let hops = &htlc.route.as_ref()?.hops;
        let start = hops.iter().position(|hop| !hop.blinding_point.is_empty())?;
        // The paying node has the index 0, and is not among the hops.
        let source = usize::try_from(htlc.failure.as_ref()?.failure_source_index).ok()?;
        (source > start && hops.len() - start <= 2)
            .then_some((htlc.resolve_time_ns, &hops[start].blinding_point))
    });
    failures.min().map(|(_, path_key)| of_path(path_key))
}

#[cfg(test)]
mod tests;
