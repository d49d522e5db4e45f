//! BOLT 12 on a replica: answers invoice requests and fetches invoices, through the front nodes' proxies.
//!
//! A replica attaches to a proxy only while an active offer names its node, or for some minutes after a call needed it.
//!
//! * `proxies`: the calls to the proxies. `exchange`: the stream to one proxy. `paths`: which paths are needed and work.
//! * `answer`: answers one request. `limits`: bounds the work that strangers cause. `fetch`: requests an invoice.
//! * `reachability`: which nodes payers find in their graphs, and which path they therefore try.

mod answer;
mod error;
mod exchange;
mod fetch;
mod limits;
mod paths;
mod proxies;
mod reachability;
#[cfg(test)]
mod tests;

pub use answer::BlindedIssuer;
pub use error::MessagingError;
pub use fetch::FetchFailure;
pub use paths::{OfferHealth, PathStatus};
pub use proxies::MessageProxies;

use crate::NodeWiring;
use mux_raft::blocking::{BlockingWork, WorkFailed};
use mux_raft::consensus::Consensus;
use mux_raft::machine::State;
use mux_raft::types::NodePubkey;
use muxd_common::rate::Pacer;
use muxd_common::task;
use muxd_lightning::keys::{ClusterKeys, Network};
use parking_lot::Mutex;
use secp256k1::PublicKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// How long a replica stays attached to a proxy that it no longer needs.
const LINGER: Duration = Duration::from_secs(300);

/// The parts of a replica that an [`OfferMessenger`] uses.
pub struct MessengerSetup {
    /// The source of the offers.
    pub consensus: Arc<dyn Consensus>,
    /// The cluster's keys.
    pub keys: Arc<ClusterKeys>,
    /// The cluster's Bitcoin network.
    pub network: Network,
    /// The clock and the blocking threads.
    pub wiring: NodeWiring,
    /// The connections to the proxies.
    pub proxies: Arc<dyn MessageProxies>,
    /// Creates the invoices. The reference is weak, because the issuer owns the messenger.
    pub issuer: Weak<dyn BlindedIssuer>,
    /// Ends all streams and fetches.
    pub stop: CancellationToken,
}

/// One replica's part in the messages of BOLT 12.
pub struct OfferMessenger {
    setup: MessengerSetup,
    demand: Mutex<paths::Demand>,
    attachments: Mutex<BTreeMap<NodePubkey, Attachment>>,
    /// The status of each attachment.
    paths: watch::Sender<BTreeMap<NodePubkey, PathStatus>>,
    /// The fetches that wait for a reply, by the path key with which it will arrive.
    awaited_replies: Mutex<BTreeMap<PublicKey, fetch::AwaitedReply>>,
    /// The lookups in the graph for the nodes whose paths are down.
    route_checks: Mutex<BTreeMap<NodePubkey, reachability::RouteCheck>>,
    pacer: Pacer,
    barrier: limits::SharedBarrier,
    draining: CancellationToken,
}

struct Attachment {
    needed_at: Instant,
    _task: AbortOnDropHandle<Option<()>>,
}

impl OfferMessenger {
    /// Creates the messenger, which starts no task yet.
    pub fn new(setup: MessengerSetup) -> Arc<Self> {
        Arc::new(Self {
            setup,
            demand: Mutex::default(),
            attachments: Mutex::default(),
            paths: watch::Sender::default(),
            awaited_replies: Mutex::default(),
            route_checks: Mutex::default(),
            pacer: Pacer::new(limits::JOBS),
            barrier: limits::SharedBarrier::default(),
            draining: CancellationToken::new(),
        })
    }

    /// Attaches to the proxies that active offers name, detaches from unused ones, and updates the gauge.
    pub fn tick(self: &Arc<Self>) {
        let members = self.front_nodes();
        let named = {
            let mut demand = self.demand.lock();
            self.read(|state| demand.update(state));
            demand.nodes()
        };
        self.attach(members.iter().filter(|node| named.contains(*node)));
        self.attachments.lock().retain(|node, attachment| {
            let is_kept = members.contains(node) && attachment.needed_at.elapsed() < LINGER;
            if !is_kept {
                self.paths.send_modify(|paths| paths.retain(|other, _| other != node));
            }
            is_kept
        });
        self.check_routes();
        let OfferHealth { none, one, several, .. } = self.health();
        for (paths, offers) in [("none", none), ("one", one), ("several", several)] {
            metrics::gauge!("mux_offers_active", "working_paths" => paths).set(f64::from(offers));
        }
    }

    /// Attaches to these nodes' proxies, and waits until each has reported its status, or until `deadline`.
    pub async fn check(self: &Arc<Self>, nodes: &[NodePubkey], deadline: Instant) {
        self.attach(nodes.iter());
        let mut paths = self.paths.subscribe();
        let reported = paths
            .wait_for(|paths| nodes.iter().filter_map(|node| paths.get(node)).all(|path| path.is_checked));
        // A path that is late has a status that says so.
        let _ = timeout_at(deadline, reported).await;
    }

    /// Returns the status of the path through a node, or `None` if this replica does not use it.
    pub fn path(&self, node: &NodePubkey) -> Option<PathStatus> {
        self.paths.borrow().get(node).cloned()
    }

    /// Returns the front nodes that the active offers name, including removed ones.
    pub fn named_nodes(&self) -> Vec<NodePubkey> {
        self.demand.lock().nodes().into_iter().collect()
    }

    /// Counts the active offers by their working paths.
    pub fn health(&self) -> OfferHealth {
        let down = self.down_nodes();
        self.demand.lock().health(|node| down.contains(node))
    }

    /// Makes the proxies give new requests to other replicas.
    pub fn begin_drain(&self) {
        self.draining.cancel();
    }

    fn attach<'a>(self: &Arc<Self>, nodes: impl Iterator<Item = &'a NodePubkey>) {
        let mut attachments = self.attachments.lock();
        for node in nodes {
            let start = || {
                self.paths.send_modify(|paths| drop(paths.insert(*node, PathStatus::unchecked())));
                let exchange = Box::pin(Arc::clone(self).stay_attached(*node));
                let task = task::spawn(self.setup.stop.clone().run_until_cancelled_owned(exchange));
                Attachment { needed_at: Instant::now(), _task: AbortOnDropHandle::new(task) }
            };
            attachments.entry(*node).or_insert_with(start).needed_at = Instant::now();
        }
    }

    fn front_nodes(&self) -> Vec<NodePubkey> {
        self.read(|state| state.cluster.front_nodes().map(|front| front.node).collect())
    }

    /// Returns the nodes that can send. A flood of requests, which makes a path fail, does not exclude its node.
    fn working_nodes(&self) -> Vec<NodePubkey> {
        self.paths.borrow().iter().filter(|(_, path)| path.relays).map(|(node, _)| *node).collect()
    }

    fn alias(&self, node: &NodePubkey) -> String {
        let alias = self.read(|state| Some(state.cluster.front_node(node)?.alias.clone()));
        alias.unwrap_or_else(|| node.to_string())
    }

    fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.setup.consensus.state().read(reader)
    }

    /// Runs elliptic-curve operations on a blocking thread.
    async fn compute<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&MessengerSetup) -> T + Send + 'static,
    ) -> Result<T, WorkFailed> {
        let this = Arc::clone(self);
        self.setup.wiring.blocking.run(BlockingWork::Screen, move || job(&this.setup)).await
    }
}
