//! Disables a front node that has left every replica's configuration, and enables it when it returns.
//!
//! The node is never removed, because stateless invoices and offers may name it. A joined node is in the Raft log, so it
//! cannot leave.

use super::context::Context;
use super::replicas::{call_all, links_to};
use mux_raft::machine::cluster::definition::DefinitionCommand;
use mux_raft::machine::model::FrontNodeMode;
use mux_raft::machine::{Command, State};
use mux_raft::types::NodePubkey;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(2);

/// Runs on every replica, and acts on the leader.
pub(crate) async fn follow_configuration(context: &Context) {
    // A replica that has just started has no links yet, so a node must be undefined in two rounds.
    let mut was_undefined = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        let (leads, members) = {
            let status = context.consensus.status().borrow().clone();
            (status.leads, status.members.len())
        };
        let doubtful =
            if leads { context.read_cluster(|state| doubtful(context, state)) } else { Vec::new() };
        let earlier = std::mem::take(&mut was_undefined);
        if doubtful.is_empty() {
            continue;
        }
        let reports = Box::pin(call_all(context, context.report_call(0))).await;
        let is_complete = reports.values().filter(|report| !report.settings.is_empty()).count() == members;
        for node in doubtful {
            let is_defined = !links_to(&reports, &node.0).is_empty();
            was_undefined.extend((!is_defined && is_complete).then_some(node));
            if !(is_defined || is_complete && earlier.contains(&node)) {
                continue;
            }
            let Some(command) = context.read_cluster(|state| change(state, node, !is_defined)) else {
                continue;
            };
            tracing::info!(front_node = %node.short(), is_defined, "following a change of the configured front nodes");
            // The next round repeats a proposal that failed.
            let _ = timeout(INTERVAL, context.consensus.propose(command, None)).await;
        }
    }
}

/// Returns the nodes that this replica does not define, or that have left.
fn doubtful(context: &Context, state: &State) -> Vec<NodePubkey> {
    let effective = context.definition.at(state);
    let is_doubtful = |node: &NodePubkey| {
        state.cluster.definition().left_nodes.contains(node)
            || (!effective.fronts.contains_key(node) && state.cluster.front_node_access(node).is_none())
    };
    state.cluster.front_nodes().map(|front| front.node).filter(is_doubtful).collect()
}

fn change(state: &State, node: NodePubkey, has_left: bool) -> Option<Command> {
    let is_enabled = state.cluster.front_node_mode(&node) == FrontNodeMode::Active;
    // A node that an operator has disabled stays so after its return.
    let differs = if has_left { is_enabled } else { state.cluster.definition().left_nodes.contains(&node) };
    differs.then(|| DefinitionCommand::SetLeft { node, has_left }.into())
}
