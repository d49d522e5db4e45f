//! Selects the front nodes for an invoice's route hints.
//!
//! Payers try the hints in their own order, so the selection does not have to be optimal. It rotates between invoices
//! to spread the load, and prefers healthy front nodes.
//!
//! If no front node is healthy (for a second after a leader change, or because all LND nodes are down), any enabled
//! front node is used and the client gets a warning. The node may be back when the invoice is paid, so this is better
//! than issuing no invoice. Nodes that were healthy until recently come first.
//!
//! If there are fewer healthy nodes than hints, nodes whose link is failing over fill the remaining hints. Otherwise, a
//! payer that can only reach such a node could never pay an invoice that was created during the failover.

use super::error::ApiError;
use crate::link::LinkStatus;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::invoice::Hint;

#[derive(Debug)]
pub(super) struct HintSelection {
    pub(super) hints: Vec<Hint>,
    pub(super) warnings: Vec<String>,
}

/// Selects at most `count` route hints. `links` provides this replica's view of each node's inbound liquidity, and
/// `turn` is a round-robin counter.
///
/// # Errors
/// Returns [`ApiError::Precondition`] if no front node is registered and enabled.
pub(super) fn choose(
    state: &State,
    links: &[LinkStatus],
    amount_msat: Msat,
    count: usize,
    turn: usize,
) -> Result<HintSelection, ApiError> {
    let all: Vec<&FrontNode> = state.active_front_nodes().collect();
    if all.is_empty() {
        return Err(ApiError::Precondition(
            "no front node is registered and enabled, so the invoice could not be paid: configure [[front_nodes]] and \
             wait until a replica has connected, or use `muxcli front-node add` or `enable`"
                .into(),
        ));
    }
    let has_liquidity = |node: &NodePubkey| {
        let known = links.iter().find(|link| link.node == *node).and_then(|link| link.receivable_msat);
        known.is_none_or(|liquidity_msat| liquidity_msat > 0 && liquidity_msat >= amount_msat.0)
    };
    let is_public = |node: &NodePubkey| {
        let known = links.iter().find(|link| link.node == *node).and_then(|link| link.is_public);
        known != Some(false)
    };
    let healthy: Vec<_> = state.healthy_front_nodes().collect();
    let public: Vec<_> = healthy.iter().copied().filter(|front| is_public(&front.node)).collect();
    let hidden = public.is_empty() && !healthy.is_empty();
    let healthy = if hidden { healthy } else { public };
    let with_liquidity: Vec<_> = healthy.iter().copied().filter(|front| has_liquidity(&front.node)).collect();
    let mut warnings: Vec<String> = warning(&all, &healthy, &with_liquidity).into_iter().collect();
    if hidden {
        warnings.push(format!(
            "no healthy front node ({}) has a public channel, as far as this replica knows: only direct peers can find a route to it",
            names(&healthy)
        ));
    }
    let from = if with_liquidity.is_empty() { healthy } else { with_liquidity };
    let mut chosen = in_turn(&from, turn);
    chosen.truncate(count);
    // After a leader change, no front node counts as healthy until the new leader receives its link report. Prefer the
    // nodes that were healthy before the change.
    let interrupted = state.interrupted_front_nodes().filter(|front| is_public(&front.node));
    let others = if chosen.is_empty() { in_turn(&all, turn) } else { Vec::new() };
    for front in interrupted.chain(others) {
        if chosen.len() < count && chosen.iter().all(|other| other.node != front.node) {
            chosen.push(front);
        }
    }
    let hints = chosen.iter().map(|front| Hint { node: front.node, policy: front.policy }).collect();
    Ok(HintSelection { hints, warnings })
}

/// Returns the nodes rotated by `turn` positions.
fn in_turn<'s>(nodes: &[&'s FrontNode], turn: usize) -> Vec<&'s FrontNode> {
    let start = turn.checked_rem(nodes.len()).unwrap_or(0);
    nodes.iter().copied().cycle().skip(start).take(nodes.len()).collect()
}

fn names(nodes: &[&FrontNode]) -> String {
    nodes.iter().map(|front| front.alias.as_str()).collect::<Vec<_>>().join(", ")
}

fn warning(all: &[&FrontNode], healthy: &[&FrontNode], with_liquidity: &[&FrontNode]) -> Option<String> {
    if healthy.is_empty() {
        return Some(format!(
            "no front node is healthy now ({}): the invoice cannot be paid until a node in its route hints recovers; \
             run `muxcli status` for the cause",
            names(all)
        ));
    }
    with_liquidity.is_empty().then(|| {
        format!(
            "no healthy front node ({}) has a channel with enough inbound liquidity for this amount, as far as this \
             replica knows: the invoice may only be payable in several parts, or after rebalancing",
            names(healthy)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::LinkPhase;
    use mux_raft::consensus::Consensus as _;
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::RequestId;
    use mux_raft::machine::command::{ChainTip, Command};
    use mux_raft::machine::model::{FrontNodePolicy, INTERRUPTION_MS};

    /// Returns a cluster with two healthy front nodes, `n1` and `n2`.
    fn cluster() -> LocalConsensus {
        let consensus = LocalConsensus::new(1, 1_700_000_000_000);
        for number in [1, 2] {
            let node = NodePubkey([number; 33]);
            let policy =
                FrontNodePolicy { scid: number.into(), fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
            let tip = Some(ChainTip { height: 800_000, hash: [1; 32], synced: true });
            for command in [
                Command::PutFrontNode { node, alias: format!("n{number}"), policy },
                Command::AssignLink { node, replica: Some(1) },
                Command::LinkUp { node, replica: 1, stream: RequestId([number; 16]) },
                Command::LinkReport { node, session: 1, tip, inactive_channels: Vec::new() },
            ] {
                consensus.commit(command, None);
            }
        }
        consensus
    }

    fn link(number: u8, receivable_msat: u64, is_public: bool) -> LinkStatus {
        LinkStatus {
            phase: LinkPhase::Up,
            receivable_msat: Some(receivable_msat),
            is_public: Some(is_public),
            ..LinkStatus::new(NodePubkey([number; 33]), &format!("n{number}"))
        }
    }

    #[test]
    fn a_node_to_which_nobody_finds_a_way_is_named_only_if_there_is_no_other() {
        let consensus = cluster();
        let chosen = |links: &[LinkStatus]| {
            let HintSelection { hints, warnings } =
                consensus.state().read(|state| choose(state, links, Msat(1_000), 3, 0)).unwrap();
            (hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>(), warnings.join("; "))
        };
        assert_eq!(chosen(&[]), (vec![1, 2], String::new()), "without link status, both nodes are used");
        assert_eq!(chosen(&[link(1, 5_000, false), link(2, 5_000, true)]), (vec![2], String::new()));
        let (named, warning_text) = chosen(&[link(1, 5_000, false), link(2, 5_000, false)]);
        assert!(named == [1, 2] && warning_text.contains("(n1, n2) has a public channel"), "{warning_text}");
        let (named, warning_text) = chosen(&[link(1, 5_000, false), link(2, 0, true)]);
        assert!(
            named == [2] && warning_text.contains("(n2) has a channel with enough inbound liquidity"),
            "{warning_text}"
        );
    }

    #[test]
    fn a_node_whose_link_is_being_taken_over_is_named_too() {
        let consensus = cluster();
        let named = |count| {
            let chosen = consensus.state().read(|state| choose(state, &[], Msat(1_000), count, 0)).unwrap();
            chosen.hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>()
        };
        consensus.commit(Command::LinkDown { node: NodePubkey([1; 33]), session: 1 }, None);
        assert_eq!(named(3), [2, 1], "a node whose link is failing over is still used");
        assert_eq!(named(1), [2], "there are enough healthy nodes");
        consensus.advance(INTERRUPTION_MS + 1);
        let tip = Some(ChainTip { height: 800_000, hash: [1; 32], synced: true });
        let node = NodePubkey([2; 33]);
        consensus.commit(Command::LinkReport { node, session: 1, tip, inactive_channels: Vec::new() }, None);
        assert_eq!(named(3), [2], "no replica took over the link in time");
    }

    #[test]
    fn while_none_is_healthy_one_that_was_a_moment_ago_is_named_before_one_that_is_long_gone() {
        let consensus = cluster();
        consensus.commit(Command::LinkDown { node: NodePubkey([2; 33]), session: 1 }, None);
        consensus.advance(INTERRUPTION_MS + 1);
        let tip = Some(ChainTip { height: 800_000, hash: [1; 32], synced: true });
        let node = NodePubkey([1; 33]);
        consensus.commit(Command::LinkReport { node, session: 1, tip, inactive_channels: Vec::new() }, None);
        consensus.commit(Command::LinkDown { node, session: 1 }, None);
        for turn in 0..2 {
            let chosen = consensus.state().read(|state| choose(state, &[], Msat(1_000), 1, turn)).unwrap();
            assert_eq!(chosen.hints[0].node, node, "turn {turn}");
        }
    }
}
