//! Removes a front node that was registered with a wrong public key, after the configuration was corrected.

use mux_raft::machine::model::FrontNode;
use mux_raft::machine::{Command, State};
use muxd_front_node::FrontNodeConfig;

/// Returns a removal for each node that never had a stream, is defined nowhere, and has the alias of a configured node.
///
/// The configured node must have had a stream. Otherwise a leader with the wrong key could remove the right one.
pub(super) fn removals(configured: &[FrontNodeConfig], state: &State) -> Vec<Command> {
    let has_worked = |own: &FrontNodeConfig| {
        state.cluster.front_node(&own.node).is_some_and(|front| front.last_session > 0)
    };
    let is_mistaken = |front: &&FrontNode| {
        front.last_session == 0
            && state.cluster.front_node_access(&front.node).is_none()
            && configured.iter().all(|own| own.node != front.node)
            && configured.iter().any(|own| own.alias == front.alias && has_worked(own))
    };
    let remove = |front: &FrontNode| Command::RemoveFrontNode { node: front.node, force: false };
    state.cluster.front_nodes().filter(is_mistaken).map(remove).collect()
}
