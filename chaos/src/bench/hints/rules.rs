//! The compared rules for choosing the front nodes that an invoice names.

use super::network::{FrontNode, Network};
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::invoice::{HintCandidate, select_hints};
use std::collections::BTreeSet;

/// The default of `invoices.hints`.
const HINTS: usize = 3;

/// The front nodes that the old rule names, those that the new rule names, and all. LDK ignores the order of hints.
pub(super) type NamedNodes = [BTreeSet<usize>; 3];

/// Applies each rule to the network's payment. `turn` is the round-robin counter.
pub(super) fn named_nodes(network: &Network, turn: usize) -> NamedNodes {
    let (nodes, amount_msat) = (&network.front_nodes, network.amount_msat);
    [old_rule(nodes, amount_msat, turn), new_rule(nodes, amount_msat, turn), (0..nodes.len()).collect()]
}

/// The replica's former rule, for healthy nodes with a public channel. It rotates among the nodes that can receive the
/// whole amount, or among all if none can.
fn old_rule(nodes: &[FrontNode], amount_msat: u64, turn: usize) -> BTreeSet<usize> {
    let has_liquidity = |at: &usize| nodes[*at].public_msat + nodes[*at].private_msat >= amount_msat;
    let mut eligible: Vec<_> = (0..nodes.len()).filter(has_liquidity).collect();
    if eligible.is_empty() {
        eligible.extend(0..nodes.len());
    }
    let start = turn % eligible.len();
    eligible.rotate_left(start);
    eligible.into_iter().take(HINTS).collect()
}

/// The replica's rule, for nodes without zones whose peers have equal scores.
fn new_rule(nodes: &[FrontNode], amount_msat: u64, turn: usize) -> BTreeSet<usize> {
    let candidate = |node: &FrontNode| HintCandidate {
        liquidity_msat: node.public_msat,
        peer: Some(NodePubkey([node.main_peer as u8; 33])),
        ..HintCandidate::default()
    };
    let candidates: Vec<_> = nodes.iter().map(candidate).collect();
    select_hints(&candidates, Msat(amount_msat), HINTS, turn).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_rule_counts_private_liquidity_and_leaves_hints_empty() {
        let node = |(public_msat, private_msat)| FrontNode { public_msat, private_msat, main_peer: 0 };
        let nodes = [(100, 900), (900, 0), (900, 0), (900, 0)].map(node);
        assert_eq!(old_rule(&nodes, 1_000, 1), BTreeSet::from([0]));
        assert_eq!(old_rule(&nodes, 2_000, 2), BTreeSet::from([2, 3, 0]));
        assert_eq!(new_rule(&nodes, 1_000, 0), BTreeSet::from([1, 2, 3]));
    }
}
