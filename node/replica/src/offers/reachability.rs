//! Which front nodes payers find in their graphs, and which of an offer's paths they therefore try.
//!
//! Core Lightning sends its request over the first path to whose start it finds a route, and tries no other after silence.

use super::{MessageProxies, OfferMessenger, PathStatus};
use crate::link::Visibility;
use mux_raft::types::NodePubkey;
use muxd_common::task;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The interval between the lookups of a node in the graph.
pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

/// The same interval while no front node can be asked.
const LOOKUP_RETRY: Duration = Duration::from_secs(1);

/// Follows whether payers still find a route to a node. The lookups end when this is dropped.
pub(super) struct RouteCheck {
    is_routable: watch::Receiver<Option<bool>>,
    _task: AbortOnDropHandle<Option<()>>,
}

impl OfferMessenger {
    /// Returns whether payers find this front node in their graphs.
    pub fn visibility(&self, node: &NodePubkey) -> Visibility {
        self.setup.proxies.visibility(*node)
    }

    /// Returns the nodes of active offers that were removed, have no public channel, or have stopped carrying messages.
    pub fn down_nodes(&self) -> BTreeSet<NodePubkey> {
        let (members, mut nodes) = (self.front_nodes(), self.demand.lock().nodes());
        nodes.retain(|node| {
            !members.contains(node)
                || self.path(node).as_ref().is_some_and(PathStatus::is_down)
                || self.visibility(node) == Visibility::Private
        });
        nodes
    }

    /// Counts the offers that have a working path but that Core Lightning cannot reach, by the node that it tries instead.
    pub fn blocked_offers(&self) -> BTreeMap<NodePubkey, u32> {
        let mut down = BTreeMap::new();
        for node in self.down_nodes() {
            let is_routable = match self.visibility(&node) {
                Visibility::Private => Some(false),
                Visibility::Announced | Visibility::Pending => {
                    self.route_checks.lock().get(&node).and_then(|check| *check.is_routable.borrow())
                }
            };
            down.insert(node, is_routable);
        }
        self.demand.lock().blocked(&down)
    }

    /// Keeps a lookup running for each node whose path is down.
    pub(super) fn check_routes(&self) {
        let down = self.down_nodes();
        let mut checks = self.route_checks.lock();
        checks.retain(|node, _| down.contains(node));
        for node in down {
            checks.entry(node).or_insert_with(|| {
                let (verdicts, is_routable) = watch::channel(None);
                let lookups = Box::pin(keep_looking_up(Arc::clone(&self.setup.proxies), node, verdicts));
                let task = task::spawn(self.setup.stop.clone().run_until_cancelled_owned(lookups));
                RouteCheck { is_routable, _task: AbortOnDropHandle::new(task) }
            });
        }
    }

    /// Returns whether a reply path starts at the front node, instead of retracing the request's route. Every third round
    /// of a fetch does so, in case the route works in only one direction, unless the payee could not find that node.
    pub(super) fn replies_start_at(&self, node: &NodePubkey, round: u32) -> bool {
        round % 3 == 2 && self.visibility(node) == Visibility::Announced
    }
}

async fn keep_looking_up(
    proxies: Arc<dyn MessageProxies>,
    node: NodePubkey,
    verdicts: watch::Sender<Option<bool>>,
) {
    loop {
        let verdict = proxies.is_routable(node).await;
        verdicts.send_modify(|known| *known = verdict.or(*known));
        sleep(if verdict.is_some() { LOOKUP_INTERVAL } else { LOOKUP_RETRY }).await;
    }
}
