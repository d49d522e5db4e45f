//! Which front nodes an invoice names.
//!
//! Payers try them in their own order, so the choice only has to be good, and different from invoice to
//! invoice so that no front node carries everything. Only healthy ones, if there are any. If none is (for a second after
//! the leader changed, or because all LNDs are down), whichever there are, and the caller is told: a node that is down
//! now may be back when the invoice is paid, and a cluster that issues nothing in that second is worse. Those that were well a
//! moment ago come first then.
//!
//! Where fewer are healthy than an invoice has room for, those follow whose link is being taken over just then: who has a way
//! to such a node only could never pay an invoice that was made in the second in which its replica was killed.

use super::error::ApiError;
use crate::link::LinkStatus;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::invoice::Hint;

/// What an invoice names, and what there is to say about it.
#[derive(Debug)]
pub(super) struct Chosen {
    pub(super) hints: Vec<Hint>,
    pub(super) warnings: Vec<String>,
}

/// At most `count` hops. `links` tells what this replica knows of the nodes' room to receive; `turn` moves
/// from invoice to invoice.
///
/// # Errors
/// [`ApiError::Precondition`] if no front node is registered.
pub(super) fn choose(
    state: &State,
    links: &[LinkStatus],
    amount_msat: Msat,
    count: usize,
    turn: usize,
) -> Result<Chosen, ApiError> {
    let all: Vec<&FrontNode> = state.active_front_nodes().collect();
    if all.is_empty() {
        return Err(ApiError::Precondition(
            "no front node is registered and enabled, so nobody could pay the invoice: configure [[front_nodes]] and \
             wait until a replica has connected, or use `muxcli front-node add` or `enable`"
                .into(),
        ));
    }
    let has_room = |node: &NodePubkey| {
        let known = links.iter().find(|link| link.node == *node).and_then(|link| link.receivable_msat);
        known.is_none_or(|room_msat| room_msat > 0 && room_msat >= amount_msat.0)
    };
    let is_public = |node: &NodePubkey| {
        let known = links.iter().find(|link| link.node == *node).and_then(|link| link.is_public);
        known != Some(false)
    };
    let healthy: Vec<_> = state.healthy_front_nodes().collect();
    let public: Vec<_> = healthy.iter().copied().filter(|front| is_public(&front.node)).collect();
    let hidden = public.is_empty() && !healthy.is_empty();
    let healthy = if hidden { healthy } else { public };
    let roomy: Vec<_> = healthy.iter().copied().filter(|front| has_room(&front.node)).collect();
    let mut warnings: Vec<String> = warning(&all, &healthy, &roomy).into_iter().collect();
    if hidden {
        warnings.push(format!(
            "no healthy front node ({}) has a public channel, as far as this replica knows: only its own peers find a way to it",
            names(&healthy)
        ));
    }
    let from = if roomy.is_empty() { healthy } else { roomy };
    let mut chosen = in_turn(&from, turn);
    chosen.truncate(count);
    // Nobody is healthy before the first reports to a new leader: any other is named only after those that were until then.
    let interrupted = state.interrupted_front_nodes().filter(|front| is_public(&front.node));
    let others = if chosen.is_empty() { in_turn(&all, turn) } else { Vec::new() };
    for front in interrupted.chain(others) {
        if chosen.len() < count && chosen.iter().all(|other| other.node != front.node) {
            chosen.push(front);
        }
    }
    let hints = chosen.iter().map(|front| Hint { node: front.node, policy: front.policy }).collect();
    Ok(Chosen { hints, warnings })
}

/// All of them, beginning with another one each time.
fn in_turn<'s>(nodes: &[&'s FrontNode], turn: usize) -> Vec<&'s FrontNode> {
    let start = turn.checked_rem(nodes.len()).unwrap_or(0);
    nodes.iter().copied().cycle().skip(start).take(nodes.len()).collect()
}

fn names(nodes: &[&FrontNode]) -> String {
    nodes.iter().map(|front| front.alias.as_str()).collect::<Vec<_>>().join(", ")
}

fn warning(all: &[&FrontNode], healthy: &[&FrontNode], roomy: &[&FrontNode]) -> Option<String> {
    if healthy.is_empty() {
        return Some(format!(
            "no front node is healthy now ({}): the invoice cannot be paid before one that it names is back; `muxcli status` \
             says why",
            names(all)
        ));
    }
    roomy.is_empty().then(|| {
        format!(
            "no healthy front node ({}) has a channel with room for this amount, as far as this replica knows: it may be \
             paid in parts, or after liquidity has moved",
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

    /// Two healthy front nodes, `n1` and `n2`.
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
            node: NodePubkey([number; 33]),
            alias: format!("n{number}"),
            phase: LinkPhase::Up,
            endpoint: None,
            session: None,
            held: 0,
            tip: None,
            receivable_msat: Some(receivable_msat),
            channels: None,
            block_at_s: 0,
            is_public: Some(is_public),
            last_error: None,
        }
    }

    #[test]
    fn a_node_to_which_nobody_finds_a_way_is_named_only_if_there_is_no_other() {
        let consensus = cluster();
        let chosen = |links: &[LinkStatus]| {
            let Chosen { hints, warnings } =
                consensus.state().read(|state| choose(state, links, Msat(1_000), 3, 0)).unwrap();
            (hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>(), warnings.join("; "))
        };
        assert_eq!(chosen(&[]), (vec![1, 2], String::new()), "nothing is known against them");
        assert_eq!(chosen(&[link(1, 5_000, false), link(2, 5_000, true)]), (vec![2], String::new()));
        let (named, told) = chosen(&[link(1, 5_000, false), link(2, 5_000, false)]);
        assert!(named == [1, 2] && told.contains("(n1, n2) has a public channel"), "{told}");
        let (named, told) = chosen(&[link(1, 5_000, false), link(2, 0, true)]);
        assert!(named == [2] && told.contains("(n2) has a channel with room"), "{told}");
    }

    #[test]
    fn a_node_whose_link_is_being_taken_over_is_named_too() {
        let consensus = cluster();
        let named = |count| {
            let chosen = consensus.state().read(|state| choose(state, &[], Msat(1_000), count, 0)).unwrap();
            chosen.hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>()
        };
        consensus.commit(Command::LinkDown { node: NodePubkey([1; 33]), session: 1 }, None);
        assert_eq!(named(3), [2, 1], "its replica was killed a moment ago");
        assert_eq!(named(1), [2], "there are enough healthy ones");
        consensus.advance(INTERRUPTION_MS + 1);
        let tip = Some(ChainTip { height: 800_000, hash: [1; 32], synced: true });
        let node = NodePubkey([2; 33]);
        consensus.commit(Command::LinkReport { node, session: 1, tip, inactive_channels: Vec::new() }, None);
        assert_eq!(named(3), [2], "nobody came back to it");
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
