//! Selects the front nodes for an invoice's route hints.
//!
//! Healthy nodes fill the hints even if they have no liquidity now: a poor hint costs the payer an attempt, and a missing
//! one the payment. [`select_hints`] chooses among them if there are more nodes than hints.
//!
//! If there are fewer healthy nodes than hints, nodes whose link is failing over fill the remaining hints. Otherwise, a
//! payer that can only reach such a node could never pay an invoice that was created during the failover.
//!
//! If no front node is healthy (for a second after a leader change, or because all LND nodes are down), any enabled
//! front node is used and the client gets a warning. The node may be back when the invoice is paid, so this is better
//! than issuing no invoice.

mod blinded;

pub(crate) use blinded::{choose_for_offer, limit_paths, report_refusal};

use super::context::Context;
use super::error::ApiError;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::types::{Msat, NodePubkey};
use muxd_front_node::NodeKind;
use muxd_lightning::invoice::{Hint, HintCandidate, Receivable, excessive_fee_warning, select_hints};
use muxd_replica::link::{LinkStatus, NodeFacts, Reach};
use std::collections::{BTreeMap, BTreeSet};

/// The first hop of each two-hop hint, by front node.
pub(crate) type EntryHops = BTreeMap<NodePubkey, Hint>;

#[derive(Debug)]
pub(crate) struct HintSelection {
    pub(crate) hints: Vec<Hint>,
    pub(crate) entry_hops: EntryHops,
    pub(crate) warnings: Vec<String>,
}

pub(crate) type FactsByNode = BTreeMap<NodePubkey, NodeFacts>;

impl Context {
    /// Returns the facts for an invoice that names a private channel only where the announced ones cannot carry its amount.
    pub(crate) fn discreet_node_facts(&self, amount: Msat) -> FactsByNode {
        let mut facts = self.node_facts();
        let reaches = facts.values_mut().filter_map(|known| known.reach.as_mut());
        reaches.for_each(|reach| reach.hide_private_channel(amount.0));
        facts
    }

    pub(crate) fn node_facts(&self) -> FactsByNode {
        match self.running_links.get() {
            Some(links) => links.node_facts(),
            None => (self.links)().iter().map(|link| (link.node, facts_of(link))).collect(),
        }
    }
}

/// Estimates the reach from a link's status, for a program that runs the API without this crate's links.
fn facts_of(link: &LinkStatus) -> NodeFacts {
    let liquidity_msat = if link.is_public == Some(false) { Some(0) } else { link.receivable_msat };
    let reach = liquidity_msat.map(|liquidity_msat| Reach { liquidity_msat, ..Reach::default() });
    NodeFacts { reach, ..NodeFacts::default() }
}

/// Describes a node for the selection. A node whose liquidity is unknown is assumed to have just enough.
fn candidate<'a>(front: &FrontNode, facts: &'a FactsByNode, amount: Msat) -> HintCandidate<'a> {
    let known = facts.get(&front.node);
    let reach = known.and_then(|known| known.reach);
    let main_peer = reach.and_then(|reach| reach.main_peer);
    HintCandidate {
        liquidity_msat: match reach {
            Some(reach) if (1..reach.min_htlc_msat).contains(&amount.0) => 0,
            Some(reach) => reach.liquidity_msat,
            None => amount.0.max(1),
        },
        kind: known.and_then(|known| known.kind).unwrap_or_default().label(),
        zone: known.map_or("", |known| &known.zone),
        peer: main_peer.map(|(peer, _)| peer),
        score: main_peer.map_or(0, |(_, score)| score),
    }
}

/// Selects at most `count` route hints. `turn` is a round-robin counter.
///
/// # Errors
/// Returns [`ApiError::Precondition`] if no front node is registered and enabled.
pub(crate) fn choose(
    state: &State,
    facts: &FactsByNode,
    amount: Msat,
    count: usize,
    turn: usize,
) -> Result<HintSelection, ApiError> {
    choose_among(state.cluster.active_front_nodes().collect(), state, facts, amount, count, turn)
}

/// Selects like [`choose`], but only among the nodes that carry hold invoices.
///
/// Before the state records that, an LND of any release can serve as the last resort, through its verified channels.
pub(super) fn choose_for_hold(
    state: &State,
    facts: &FactsByNode,
    amount: Msat,
    count: usize,
    turn: usize,
) -> Result<HintSelection, ApiError> {
    let with = |wanted| {
        state
            .cluster
            .active_front_nodes()
            .filter(move |front| state.cluster.carries_holds(&front.node) == wanted)
    };
    let is_cln =
        |front: &&FrontNode| facts.get(&front.node).is_some_and(|known| known.kind == Some(NodeKind::Cln));
    let (new, last_resort): (Vec<_>, Vec<_>) = with(None)
        .filter(|front| !is_cln(front))
        .partition(|front| facts.get(&front.node).is_some_and(|known| known.carries_holds));
    let usable: Vec<_> = with(Some(true)).chain(new).collect();
    let usable = if usable.is_empty() { last_resort } else { usable };
    if usable.is_empty() && state.cluster.active_front_nodes().next().is_some() {
        return Err(ApiError::Precondition(
            "no enabled front node carries hold invoices, because a payer could take the payment back: upgrade one to \
             LND 0.22, or to Core Lightning 26.06.10 with the current plugin and proxy (docs/hold-invoices.md)"
                .into(),
        ));
    }
    choose_among(usable, state, facts, amount, count, turn)
}

fn choose_among(
    all: Vec<&FrontNode>,
    state: &State,
    facts: &FactsByNode,
    amount: Msat,
    count: usize,
    turn: usize,
) -> Result<HintSelection, ApiError> {
    if all.is_empty() {
        return Err(ApiError::Precondition(
            "no front node is registered and enabled, so the invoice could not be paid: configure [[front_nodes]] and \
             wait until a replica has connected, or use `muxcli front-node add` or `enable`"
                .into(),
        ));
    }
    let is_usable = |front: &&FrontNode| all.iter().any(|usable| usable.node == front.node);
    let healthy: Vec<_> = state.nodes().healthy_front_nodes().filter(is_usable).collect();
    // After a leader change, no front node counts as healthy until the new leader receives its link report.
    let interrupted = state.nodes().interrupted_front_nodes().filter(is_usable).collect();
    let last_resort = if healthy.is_empty() { all.clone() } else { Vec::new() };
    let is_healthy = !healthy.is_empty();
    let chosen = fill([healthy, interrupted, last_resort], facts, amount, count, turn);
    let warning = if is_healthy {
        liquidity_warning(&chosen, facts, amount)
    } else {
        Some(format!(
            "no front node is healthy now ({}): the invoice cannot be paid until a node in its route hints recovers; \
             run `muxcli status` for the cause",
            names(&all)
        ))
    };
    let mut warnings: Vec<_> = warning.into_iter().collect();
    let (mut entry_hops, mut scids) = (EntryHops::new(), BTreeSet::new());
    for (front, hop) in
        chosen.iter().filter_map(|front| Some((front, facts.get(&front.node)?.reach?.entry_hop?)))
    {
        // LND peers number their aliases alike, and payers drop hints that repeat an scid. The more useful node keeps it.
        let problem = if scids.insert(hop.policy.scid) {
            entry_hops.insert(front.node, hop);
            excessive_fee_warning(hop.policy.fee_base_msat, hop.policy.fee_ppm, amount)
        } else {
            Some(
                "its scid alias is the same as another front node's, so it is left out: open another channel"
                    .into(),
            )
        };
        warnings.extend(problem.map(|problem| format!("the private channel of {}: {problem}", front.alias)));
    }
    Ok(HintSelection {
        hints: chosen.iter().map(|front| Hint { node: front.node, policy: front.policy }).collect(),
        entry_hops,
        warnings,
    })
}

/// Selects at most `count` nodes. A tier gets only the places that the earlier ones leave.
pub(super) fn fill<'a>(
    tiers: impl IntoIterator<Item = Vec<&'a FrontNode>>,
    facts: &FactsByNode,
    amount: Msat,
    count: usize,
    turn: usize,
) -> Vec<&'a FrontNode> {
    let mut chosen: Vec<&FrontNode> = Vec::new();
    for mut tier in tiers {
        tier.retain(|front| chosen.iter().all(|other| other.node != front.node));
        let candidates: Vec<_> = tier.iter().map(|front| candidate(front, facts, amount)).collect();
        let places = count.saturating_sub(chosen.len());
        chosen.extend(select_hints(&candidates, amount, places, turn).into_iter().map(|at| tier[at]));
    }
    chosen
}

fn names(nodes: &[&FrontNode]) -> String {
    nodes.iter().map(|front| front.alias.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns a warning if no named node can carry the amount alone. It states no figure, because the client may be any
/// application.
fn liquidity_warning(chosen: &[&FrontNode], facts: &FactsByNode, amount: Msat) -> Option<String> {
    let set = Receivable::of(chosen.iter().map(|front| candidate(front, facts, amount).liquidity_msat));
    let needed_msat = amount.0.max(1);
    let consequence = match set.all_msat {
        all_msat if all_msat - set.after_loss_msat >= needed_msat => return None,
        all_msat if all_msat >= needed_msat => "the invoice is only payable in several parts",
        _ => {
            "the invoice may only be payable by direct peers, or after rebalancing; run `muxcli hints` for the cause"
        }
    };
    Some(format!(
        "no healthy front node ({}) has enough inbound liquidity that payers can reach, as far as this replica knows: \
         {consequence}",
        names(chosen)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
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

    #[test]
    fn route_hints_include_all_healthy_nodes_with_the_most_usable_liquidity_first() {
        let consensus = cluster();
        let chosen = |reaches: [Reach; 2]| {
            let known = |(number, reach)| {
                (NodePubkey([number; 33]), NodeFacts { reach: Some(reach), ..NodeFacts::default() })
            };
            let facts = (1..).zip(reaches).map(known).collect();
            consensus.state().read(|state| choose(state, &facts, Msat(1_000), 3, 0)).unwrap()
        };
        let named = |reaches| {
            let HintSelection { hints, warnings, .. } = chosen(reaches);
            (hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>(), warnings.join("; "))
        };
        let with = |liquidity_msat| Reach { liquidity_msat, ..Reach::default() };
        assert_eq!(named([with(900), with(1_000)]), (vec![2, 1], String::new()));
        assert_eq!(named([Reach { min_htlc_msat: 1_001, ..with(9_000) }, with(1_000)]).0, [2, 1]);
        assert!(named([with(900), with(900)]).1.contains("only payable in several parts"));
        assert!(named([with(0), with(900)]).1.contains("after rebalancing"));

        let entry = chosen([with(0), with(0)]).hints[0];
        let entry_hops = chosen([with(1), Reach { entry_hop: Some(entry), ..with(1) }]).entry_hops;
        assert_eq!(entry_hops, [(NodePubkey([2; 33]), entry)].into());
        assert_eq!(chosen([Reach { entry_hop: Some(entry), ..with(1) }; 2]).entry_hops.len(), 1);
    }

    #[test]
    fn an_offer_gets_enough_paths_and_keeps_a_node_whose_link_moves_behind_a_proxy() {
        let consensus = cluster();
        consensus.commit(Command::LinkDown { node: NodePubkey([2; 33]), session: 1 }, None);
        let named = |amount_msat, is_proxied| {
            let known = |(number, liquidity_msat)| {
                let reach = Some(Reach { liquidity_msat, ..Reach::default() });
                (NodePubkey([number; 33]), NodeFacts { reach, is_proxied, ..NodeFacts::default() })
            };
            let facts = [(1, 400), (2, 900)].map(known).into();
            let (hints, _) =
                consensus.state().read(|state| choose_for_offer(state, &facts, Msat(amount_msat), 1, 0));
            hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>()
        };
        assert_eq!(named(400, true), [2]);
        assert_eq!(named(400, false), [1]);
        assert_eq!(named(1_000, true), [2, 1]);
    }

    #[test]
    fn a_path_over_a_private_channel_contributes_only_its_maximum_htlc_amount() {
        let paths = |entry_max_msat| {
            let reach = Some(Reach { liquidity_msat: 9_000, entry_max_msat, ..Reach::default() });
            let known = NodeFacts { reach, ..NodeFacts::default() };
            let facts = [1, 2].map(|number| (NodePubkey([number; 33]), known.clone())).into();
            cluster().state().read(|state| choose_for_offer(state, &facts, Msat(1_000), 1, 0)).0.len()
        };
        assert_eq!([None, Some(1_000), Some(600)].map(paths), [1, 1, 2]);
    }

    #[test]
    fn a_node_without_route_blinding_gets_no_payment_path_and_is_reported() {
        let outcome = |refusing: &[u8]| {
            let known = NodeFacts { refuses_blinded: true, ..NodeFacts::default() };
            let facts = refusing.iter().map(|number| (NodePubkey([*number; 33]), known.clone())).collect();
            let mut path = mux_proto::mux::v1::OfferPath::default();
            let (hints, _) = cluster().state().read(|state| {
                report_refusal(state, &facts, &NodePubkey([1; 33]), &mut path);
                choose_for_offer(state, &facts, Msat(1), 2, 0)
            });
            let named: Vec<_> = hints.iter().map(|hint| hint.node.0[0]).collect();
            (named, path.warnings.len(), path.problem.contains("protocol.no-route-blinding"))
        };
        assert_eq!(outcome(&[2]), (vec![1], 0, false));
        assert_eq!(outcome(&[1]), (vec![2], 1, false));
        assert_eq!(outcome(&[1, 2]), (vec![], 0, true));
    }

    #[test]
    fn a_hold_invoice_names_the_nodes_that_carry_it_and_an_old_lnd_only_before_that_is_recorded() {
        let named = |nodes: [(NodeKind, bool); 2], is_recorded: bool| {
            let (consensus, mut facts) = (cluster(), FactsByNode::new());
            consensus.commit(Command::raise_feature_level(), None);
            for (number, (kind, carries_holds)) in (1..).zip(nodes) {
                let node = NodePubkey([number; 33]);
                facts.insert(node, NodeFacts { kind: Some(kind), carries_holds, ..NodeFacts::default() });
                let mut extension = mux_raft::machine::command::CommandExtension::default();
                extension.carries_holds = is_recorded.then_some(carries_holds);
                let report =
                    Command::LinkReport { node, session: 1, tip: None, inactive_channels: Vec::new() };
                consensus.commit(report.with_extension(extension), None);
            }
            let chosen = consensus.state().read(|state| choose_for_hold(state, &facts, Msat(1_000), 3, 0));
            chosen.map(|chosen| chosen.hints.iter().map(|hint| hint.node.0[0]).collect::<Vec<_>>())
        };
        let (lnd, old_lnd, cln, old_cln) =
            ((NodeKind::Lnd, true), (NodeKind::Lnd, false), (NodeKind::Cln, true), (NodeKind::Cln, false));
        assert_eq!(named([old_lnd, cln], true).unwrap(), [2]);
        assert_eq!(named([lnd, old_cln], true).unwrap(), [1]);
        assert!(named([old_lnd, old_cln], true).unwrap_err().to_string().contains("upgrade one to LND 0.22"));
        assert_eq!(named([old_lnd, lnd], false).unwrap(), [2]);
        assert_eq!(named([old_lnd, cln], false).unwrap(), [1]);
    }

    #[test]
    fn route_hints_include_a_node_whose_link_is_failing_over() {
        let consensus = cluster();
        let named = |count| {
            let chosen = consensus
                .state()
                .read(|state| choose(state, &FactsByNode::new(), Msat(1_000), count, 0))
                .unwrap();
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
    fn without_a_healthy_node_route_hints_prefer_the_most_recently_healthy_node() {
        let consensus = cluster();
        consensus.commit(Command::LinkDown { node: NodePubkey([2; 33]), session: 1 }, None);
        consensus.advance(INTERRUPTION_MS + 1);
        let tip = Some(ChainTip { height: 800_000, hash: [1; 32], synced: true });
        let node = NodePubkey([1; 33]);
        consensus.commit(Command::LinkReport { node, session: 1, tip, inactive_channels: Vec::new() }, None);
        consensus.commit(Command::LinkDown { node, session: 1 }, None);
        for turn in 0..2 {
            let chosen = consensus
                .state()
                .read(|state| choose(state, &FactsByNode::new(), Msat(1_000), 1, turn))
                .unwrap();
            assert_eq!(chosen.hints[0].node, node, "turn {turn}");
        }
    }
}
