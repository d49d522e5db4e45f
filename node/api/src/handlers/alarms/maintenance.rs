//! Finds the disabled front nodes whose outage is a fault, because money depends on them.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::replicas::RESPONSE_TIMEOUT;
use lightning_invoice::SignedRawBolt11Invoice;
use mux_raft::archive::{InvoiceOrder, InvoicePage};
use mux_raft::machine::State;
use mux_raft::machine::model::{FinalState, InvoiceState};
use mux_raft::types::NodePubkey;
use std::collections::BTreeSet;
use tokio::time::timeout;

type Nodes = BTreeSet<NodePubkey>;

/// The invoices whose route hints are read. The archive has no index of the open ones.
const NEWEST: InvoicePage =
    InvoicePage { order: InvoiceOrder::Added, first: 1, last: u64::MAX, newest_first: true, limit: 100 };

/// Returns the nodes that maintenance must not excuse. Reads the archive only while such a node is down.
pub(super) async fn needed_nodes(context: &Context) -> Nodes {
    let (down, others): (Nodes, Nodes) = context.read_cluster(|state| {
        let all = state.cluster.front_nodes().map(|front| front.node);
        all.partition(|node| state.sets().is_in_maintenance(node) && !state.nodes().is_link_live(node))
    });
    if down.is_empty() {
        return down;
    }
    let mut needed = context.read_cluster(|state| needed_by_state(state, &down, &others));
    let of_invoices = context.look_up_cluster(move |cell| {
        let mut named = Nodes::new();
        for found in cell.list_invoices(NEWEST)? {
            if found.invoice.state == InvoiceState::Open {
                let hinted = hinted_nodes(&found.invoice.payment_request);
                if hinted.is_disjoint(&others) {
                    named.extend(hinted);
                }
            }
        }
        Ok(named)
    });
    // A node in maintenance that is down is shown as unchecked in any case.
    if let Ok(Ok(named)) = timeout(RESPONSE_TIMEOUT, of_invoices).await {
        needed.extend(named);
    }
    needed
}

/// Returns the nodes with an on-chain claim, and those of the active offers that name none of the `others`. A claim
/// survives a restart, but the peer can take the HTLC back while the node stays down.
fn needed_by_state(state: &State, down: &Nodes, others: &Nodes) -> Nodes {
    let mut needed = down.clone();
    needed.retain(|node| {
        state.receiving.unresolved_htlcs(node).any(|htlc| htlc.final_state == FinalState::Open)
    });
    for offer in state.applications.offers().filter(|offer| offer.is_active(state.date_ms())) {
        if !offer.record.front_nodes.iter().any(|node| others.contains(node)) {
            needed.extend(offer.record.front_nodes.iter().copied());
        }
    }
    needed
}

/// The front node is the last hop of each route hint.
fn hinted_nodes(payment_request: &str) -> Nodes {
    let Ok(signed) = payment_request.parse::<SignedRawBolt11Invoice>() else { return Nodes::new() };
    let routes = signed.raw_invoice().private_routes();
    routes.into_iter().filter_map(|route| Some(NodePubkey(route.0.last()?.src_node_id.serialize()))).collect()
}
