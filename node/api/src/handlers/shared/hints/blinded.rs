//! Selects the front nodes for the payment paths of an offer's invoice.

use super::{EntryHops, FactsByNode, candidate, fill};
use mux_proto::mux::v1::OfferPath;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::blinding::PaymentPath;
use muxd_lightning::invoice::{Hint, Receivable};

/// Each path enlarges the reply, and LND limits the bytes per second.
const PATHS_MAX: usize = 6;

const REMEDY: &str = "remove protocol.no-route-blinding from lnd.conf, and restart LND";

/// Selects like [`super::choose`] among the nodes that forward blinded HTLCs. It exceeds `count` if that makes the amount
/// payable. A node whose link is moving counts as healthy behind a proxy, which holds its HTLCs meanwhile.
pub(crate) fn choose_for_offer(
    state: &State,
    facts: &FactsByNode,
    amount: Msat,
    count: usize,
    turn: usize,
) -> (Vec<Hint>, EntryHops) {
    // LDK sends no more over a path than its HTLC limit, even in several parts.
    let facts = &mut facts.clone();
    for reach in facts.values_mut().filter_map(|known| known.reach.as_mut()) {
        reach.liquidity_msat = reach.liquidity_msat.min(reach.entry_max_msat.unwrap_or(u64::MAX));
    }
    let is_proxied = |front: &&FrontNode| facts.get(&front.node).is_some_and(|known| known.is_proxied);
    let forwards = |front: &&FrontNode| !refuses(facts, &front.node);
    let (mut usable, interrupted): (Vec<_>, Vec<_>) =
        state.nodes().interrupted_front_nodes().filter(forwards).partition(is_proxied);
    usable.extend(state.nodes().healthy_front_nodes().filter(forwards));
    let last_resort =
        state.cluster.active_front_nodes().filter(forwards).filter(|_| usable.is_empty()).collect();
    let (tiers, count) = ([usable, interrupted, last_resort], count.min(PATHS_MAX));
    let select = |count| fill(tiers.clone(), facts, amount, count, turn);
    let is_enough = |nodes: &Vec<&FrontNode>| {
        Receivable::of(nodes.iter().map(|front| candidate(front, facts, amount).liquidity_msat)).all_msat
            >= amount.0
    };
    let chosen = (count..=PATHS_MAX).map(select).find(is_enough).unwrap_or_else(|| select(count));
    (
        chosen.iter().map(|front| Hint { node: front.node, policy: front.policy }).collect(),
        chosen
            .iter()
            .filter_map(|front| Some((front.node, facts.get(&front.node)?.reach?.entry_hop?)))
            .collect(),
    )
}

/// Applies the limits of entry hops to the paths that were built, in order, from these hints.
pub(crate) fn limit_paths(paths: &mut [PaymentPath], hints: &[Hint], facts: &FactsByNode) {
    let mut reaches = hints.iter().filter_map(|hint| facts.get(&hint.node)?.reach);
    // Any other path has only the front node and the virtual node.
    for path in paths.iter_mut().filter(|path| path.hops.len() > 2) {
        let peer = path.first_node.serialize();
        if let Some(reach) = reaches.find(|reach| reach.entry_hop.is_some_and(|hop| hop.node.0 == peer)) {
            reach.limit_path(path);
        }
    }
}

/// Reports a node that fails blinded HTLCs. It is still useful for requests, unless no other node takes the payments.
pub(crate) fn report_refusal(state: &State, facts: &FactsByNode, node: &NodePubkey, path: &mut OfferPath) {
    if !refuses(facts, node) {
        return;
    }
    if path.problem.is_empty() && state.cluster.active_front_nodes().all(|front| refuses(facts, &front.node))
    {
        path.problem = format!("no enabled front node forwards blinded payments: {REMEDY}");
    } else {
        path.warnings.push(format!("LND forwards no blinded payments, so invoices omit it: {REMEDY}"));
    }
}

fn refuses(facts: &FactsByNode, node: &NodePubkey) -> bool {
    facts.get(node).is_some_and(|known| known.refuses_blinded)
}
