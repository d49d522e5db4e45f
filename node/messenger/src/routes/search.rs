//! A bounded breadth-first search from the target towards the front node's peers.

use super::graph::Graph;
use super::limits::Quota;
use mux_machine::types::NodePubkey;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use tonic::Status;

/// The number of nodes that one search looks up.
pub(super) const VISITS_MAX: usize = 12;

/// The number of nodes between the front node and the target.
const RELAYS_MAX: usize = 3;

/// Listing this many channels counts as one more lookup.
const CHANNELS_PER_TOKEN: usize = 200;

/// Returns a route from one of `peers` to `target`. It prefers large channels, whose nodes are more often online.
pub(super) async fn search(
    graph: &dyn Graph,
    front: NodePubkey,
    peers: &BTreeSet<NodePubkey>,
    target: NodePubkey,
    quota: &Quota,
) -> Result<Option<Vec<NodePubkey>>, Status> {
    if peers.is_empty() {
        return Ok(None);
    }
    let (mut seen, mut routes) = (BTreeSet::from([target]), VecDeque::from([vec![target]]));
    while let Some(route) = routes.pop_front() {
        quota.take()?;
        if route[0] != target && !graph.node(route[0]).await?.relays {
            continue;
        }
        let mut neighbors = graph.neighbors(route[0]).await?;
        quota.charge(neighbors.len() / CHANNELS_PER_TOKEN);
        neighbors.sort_by_key(|(_, capacity)| Reverse(*capacity));
        for (node, _) in neighbors {
            let longer = || [[node].as_slice(), route.as_slice()].concat();
            if peers.contains(&node) {
                return Ok(Some(longer()));
            }
            if node != front && route.len() < RELAYS_MAX && seen.len() < VISITS_MAX && seen.insert(node) {
                routes.push_back(longer());
            }
        }
    }
    Ok(None)
}
