//! `mux.v1.RouteHintService`, and the metrics on what the cluster can receive.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::hints::{FactsByNode, HintSelection, choose};
use crate::handlers::shared::view::bytes;
use mux_proto::mux::v1 as proto;
use mux_proto::mux::v1::route_hint_service_server::RouteHintService;
use mux_raft::machine::State;
use mux_raft::machine::model::{FrontNode, FrontNodeMode};
use mux_raft::types::Msat;
use muxd_front_node::NodeKind;
use muxd_lightning::invoice::Receivable;
use muxd_replica::link::Reach;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tonic::{Request, Response};

/// The implementation of `mux.v1.RouteHintService`.
#[derive(Clone)]
pub(crate) struct RouteHints(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl RouteHintService for RouteHints {
    async fn explain_route_hints(
        &self,
        request: Request<proto::ExplainRouteHintsRequest>,
    ) -> RpcResult<proto::ExplainRouteHintsResponse> {
        let (context, amount) = (&*self.0, Msat(request.get_ref().amount_msat));
        let (facts, count, turn) =
            (context.node_facts(), context.config.invoices.hints, context.rotation.load(Ordering::Relaxed));
        let discreet = context.discreet_node_facts(amount);
        context.read_cluster(|state| {
            let selection = choose(state, &discreet, amount, count, turn)?;
            let place = |front: &FrontNode| selection.hints.iter().position(|hint| hint.node == front.node);
            let mut nodes: Vec<_> = state.cluster.front_nodes().collect();
            nodes.sort_by_key(|front| place(front).unwrap_or(usize::MAX));
            let receivable = receivable(state, &facts, count);
            Ok(Response::new(proto::ExplainRouteHintsResponse {
                receivable_msat: receivable.all_msat,
                receivable_after_loss_msat: receivable.after_loss_msat,
                front_nodes: nodes
                    .iter()
                    .map(|front| describe(state, &facts, front, &selection, amount))
                    .collect(),
                warnings: selection.warnings.clone(),
            }))
        })
    }
}

impl Context {
    /// Updates the gauges of the largest receivable payment.
    pub fn record_receivable(&self) {
        let facts = self.node_facts();
        let receivable = self.read_cluster(|state| receivable(state, &facts, self.config.invoices.hints));
        metrics::gauge!("mux_receivable_msat").set(receivable.all_msat as f64);
        metrics::gauge!("mux_receivable_after_loss_msat").set(receivable.after_loss_msat as f64);
    }
}

/// Returns what the `count` largest nodes can receive. A node whose link is failing over still counts.
fn receivable(state: &State, facts: &FactsByNode, count: usize) -> Receivable {
    let nodes = state.nodes().healthy_front_nodes().chain(state.nodes().interrupted_front_nodes());
    let mut liquidity: Vec<_> =
        nodes.filter_map(|front| Some(facts.get(&front.node)?.reach?.liquidity_msat)).collect();
    liquidity.sort_by_key(|msat| Reverse(*msat));
    Receivable::of(liquidity.into_iter().take(count))
}

fn describe(
    state: &State,
    facts: &FactsByNode,
    front: &FrontNode,
    selection: &HintSelection,
    amount: Msat,
) -> proto::HintCandidate {
    let known = facts.get(&front.node).cloned().unwrap_or_default();
    let is_named = selection.hints.iter().any(|hint| hint.node == front.node);
    let useful_msat = if amount == Msat::ZERO { u64::MAX } else { amount.0 };
    let liquidity = |node| {
        facts.get(node).and_then(|known| known.reach).map(|reach| reach.liquidity_msat.min(useful_msat))
    };
    let note = match known.reach {
        _ if state.cluster.front_node_mode(&front.node) == FrontNodeMode::Disabled => "it is disabled",
        _ if state.nodes().healthy_front_nodes().all(|healthy| healthy.node != front.node) => {
            "it is not healthy: see `muxcli status`"
        }
        Some(Reach { obstacle: Some(obstacle), .. }) => obstacle,
        Some(reach) if (1..reach.min_htlc_msat).contains(&amount.0) => {
            "the amount is below its channels' minimum HTLC size"
        }
        None => "this replica has no list of its channels",
        Some(_) if is_named => "",
        Some(_) if selection.hints.iter().all(|hint| liquidity(&hint.node) > liquidity(&front.node)) => {
            "all hints are taken by nodes with more liquidity"
        }
        Some(_) => {
            "all hints are taken: other nodes add an implementation, zone or peer, have a better peer score, or have their turn"
        }
    };
    let main_peer = known.reach.and_then(|reach| reach.main_peer);
    proto::HintCandidate {
        pub_key: bytes(&front.node.0),
        alias: front.alias.clone(),
        zone: known.zone,
        hops: u32::from(is_named) + u32::from(selection.entry_hops.contains_key(&front.node)),
        reachable_msat: known.reach.map(|reach| reach.liquidity_msat),
        outbound_msat: known.reach.map(|reach| reach.outbound_msat),
        main_peer: main_peer.map(|(peer, _)| bytes(&peer.0)).unwrap_or_default(),
        main_peer_score: main_peer.map_or(0, |(_, score)| score),
        note: note.to_owned(),
        kind: known.kind.map_or("", NodeKind::label).to_owned(),
    }
}
