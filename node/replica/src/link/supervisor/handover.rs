//! Chooses which link a draining replica transfers next, and to which replica.

use mux_raft::consensus::RaftStatus;
use mux_raft::machine::State;
use mux_raft::types::{NodePubkey, ReplicaId};

/// Returns a front node whose link this replica can hand over, and the new owner: the next voter that is not draining
/// and does not report the node as unreachable.
pub(super) fn first_to_give(state: &State, raft: &RaftStatus) -> Option<(NodePubkey, ReplicaId)> {
    let own = state.cluster.front_nodes().filter(|front| front.assigned == Some(raft.id));
    own.map(|front| front.node).find_map(|node| Some((node, next_owner(raft, &node)?)))
}

fn next_owner(raft: &RaftStatus, node: &NodePubkey) -> Option<ReplicaId> {
    let voters = || {
        let voters = raft.members.iter().filter(|(_, member)| member.voter);
        let reach = voters.filter(|(_, member)| member.reaches(node) != Some(false));
        reach.map(|(id, _)| *id).filter(|id| *id != raft.id && !raft.leaving.contains(id))
    };
    voters().find(|id| *id > raft.id).or_else(|| voters().next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::{Consensus as _, Member};
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::Command;
    use mux_raft::machine::model::FrontNodePolicy;
    use std::collections::{BTreeMap, BTreeSet};

    const NODES: [NodePubkey; 3] = [NodePubkey([2; 33]), NodePubkey([3; 33]), NodePubkey([4; 33])];

    #[test]
    fn links_move_in_turn_and_a_link_without_a_successor_does_not_block_the_rest() {
        let log = LocalConsensus::new(1, 1);
        for (scid, node) in (1..).zip(NODES) {
            let policy = FrontNodePolicy { scid, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
            log.commit(Command::PutFrontNode { node, alias: "n".into(), policy }, None);
            log.commit(Command::AssignLink { node, replica: Some(2) }, None);
        }
        // No other replica reaches the first node, and only replica 1 reaches the last.
        let reaching = |nodes: &[NodePubkey]| Member {
            voter: true,
            reached: Some(nodes.iter().copied().collect::<BTreeSet<_>>()),
            ..Member::default()
        };
        let members =
            BTreeMap::from([(1, reaching(&NODES[1..])), (2, reaching(&NODES)), (3, reaching(&NODES[1..2]))]);
        let raft = RaftStatus { id: 2, members, ..RaftStatus::default() };
        let next = || log.state().read(|state| first_to_give(state, &raft));
        assert_eq!(next(), Some((NODES[1], 3)));
        log.commit(Command::AssignLink { node: NODES[1], replica: Some(3) }, None);
        assert_eq!(next(), Some((NODES[2], 1)));
        log.commit(Command::AssignLink { node: NODES[2], replica: Some(1) }, None);
        assert_eq!(next(), None, "the replica keeps a link that no other replica can take");
    }
}
