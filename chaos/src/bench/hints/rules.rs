//! The compared rules for choosing the front nodes that an invoice names.

use super::network::{FrontNode, Network};
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::invoice::{HintCandidate, select_hints};
use std::collections::BTreeSet;

/// The default of `invoices.hints`.
const HINTS: usize = 3;

/// The front nodes that the replica's rule names, and all. LDK ignores the order of hints.
pub(super) type NamedNodes = [BTreeSet<usize>; 2];

/// Applies each rule to the network's payment. `turn` is the round-robin counter.
pub(super) fn named_nodes(network: &Network, turn: usize) -> NamedNodes {
    let (nodes, amount_msat) = (&network.front_nodes, network.amount_msat);
    [replica_rule(nodes, amount_msat, turn), (0..nodes.len()).collect()]
}

/// The replica's rule, for nodes without zones whose peers have equal scores.
fn replica_rule(nodes: &[FrontNode], amount_msat: u64, turn: usize) -> BTreeSet<usize> {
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
    fn the_rule_omits_the_smallest_node_if_no_node_can_receive_the_whole_amount() {
        let nodes = [100, 900, 900, 900].map(|public_msat| FrontNode { public_msat, main_peer: 0 });
        assert_eq!(replica_rule(&nodes, 1_000, 0), BTreeSet::from([1, 2, 3]));
    }
}
