//! Finds the nodes that relay an onion message from the front node to the start of a blinded path.
//!
//! By default, LND silently drops the messages of a peer without a channel, so such a connection to a relay is the last
//! resort. Strangers choose the destinations of replies, so every call to the front node is cached or rate limited.
//!
//! * `graph` is what the finder needs from a front node, and `lnd` implements it.
//! * `search` looks for relays. `connections` connects to a node that has none.
//! * `snapshot` and `cache` keep the node's answers, and `limits` has the rate limits.

mod cache;
mod connections;
mod graph;
mod limits;
mod lnd;
mod search;
mod snapshot;
#[cfg(test)]
mod tests;

pub use graph::{AnnouncedNode, ChannelPeers, Graph, ONION_MESSAGE_BITS, Peers};
pub use lnd::LndGraph;

use cache::Cache;
use connections::Connections;
use limits::Limits;
use mux_machine::types::NodePubkey;
use mux_proto::mux::proxy::v1::{FindMessageRouteRequest, FindMessageRouteResponse};
use muxd_offers::message::FirstNode;
use snapshot::Snapshot;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

const FIND_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the front node's key and the ends of an announced channel are reused.
const IDENTITY_AGE_MAX: Duration = Duration::from_secs(3_600);
const PEERS_AGE_MAX: Duration = Duration::from_secs(2);
const CHANNELS_AGE_MAX: Duration = Duration::from_secs(10);
const ROUTE_AGE_MAX: Duration = Duration::from_secs(60);

/// How long a route is used if no new search is possible. A few requests per second use up the searches.
const FALLBACK_AGE_MAX: Duration = Duration::from_secs(86_400);

/// How long a search without a result is not repeated.
const NO_ROUTE_AGE_MAX: Duration = Duration::from_secs(5);

/// The pauses between the checks whether a new peer has sent `init`.
const INIT_PAUSES_MS: [u64; 6] = [0, 100, 200, 400, 800, 1_600];

/// Answers `FindMessageRoute` for one front node. It calls the node only while it is used.
pub struct RouteFinder {
    graph: Arc<dyn Graph>,
    front: Snapshot<NodePubkey>,
    peers: Snapshot<Peers>,
    channels: Snapshot<ChannelPeers>,
    channel_ends: Cache<u64, [NodePubkey; 2]>,
    /// Each route starts at a peer of the front node.
    routes: Cache<NodePubkey, Vec<NodePubkey>>,
    fallback_routes: Cache<NodePubkey, Vec<NodePubkey>>,
    without_route: Cache<NodePubkey, ()>,
    connections: Connections,
    strangers: Limits,
    clients: Limits,
}

impl RouteFinder {
    /// Creates a finder.
    #[must_use]
    pub fn new(graph: Arc<dyn Graph>) -> Self {
        Self {
            graph,
            front: Snapshot::new(),
            peers: Snapshot::new(),
            channels: Snapshot::new(),
            channel_ends: Cache::new(IDENTITY_AGE_MAX),
            routes: Cache::new(ROUTE_AGE_MAX),
            fallback_routes: Cache::new(FALLBACK_AGE_MAX),
            without_route: Cache::new(NO_ROUTE_AGE_MAX),
            connections: Connections::default(),
            strangers: Limits::new(),
            clients: Limits::new(),
        }
    }

    /// Returns the nodes from the front node to the requested one.
    ///
    /// # Errors
    /// `NOT_FOUND` without a route, `RESOURCE_EXHAUSTED` above a limit, and `UNAVAILABLE` if a call to the node fails.
    pub async fn find(&self, request: FindMessageRouteRequest) -> Result<FindMessageRouteResponse, Status> {
        let first = FirstNode::decode(&request.first_node).ok_or_else(|| {
            Status::invalid_argument("first_node must be a public key, or a direction and an scid")
        })?;
        let limits = if request.is_for_client { &self.clients } else { &self.strangers };
        let route = timeout(FIND_TIMEOUT, Box::pin(self.route(first, &request, limits))).await;
        let route = route.map_err(|_| Status::unavailable("the front node found no route in time"))??;
        Ok(FindMessageRouteResponse { nodes: route.iter().map(|node| node.0.to_vec().into()).collect() })
    }

    /// Returns what keeps some payers from reaching the node or getting a reply, with remedies.
    pub async fn warnings(&self) -> Vec<String> {
        let why = match timeout(FIND_TIMEOUT, self.graph.warnings()).await {
            Ok(Ok(warnings)) => return warnings,
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it does not answer".to_owned(),
        };
        vec![format!("cannot check the node's settings for offers: {why}")]
    }

    async fn route(
        &self,
        first: FirstNode,
        request: &FindMessageRouteRequest,
        limits: &Limits,
    ) -> Result<Vec<NodePubkey>, Status> {
        let (asked, _permit) = (Instant::now(), limits.admit()?);
        let front = *self.front.get(asked, IDENTITY_AGE_MAX, self.graph.node_id()).await?;
        let target = match first {
            FirstNode::Key(key) => NodePubkey(key.serialize()),
            FirstNode::Channel { scid, is_second } => {
                let mut ends = self.ends_of(scid, front, limits).await?;
                ends.sort_unstable();
                ends[usize::from(is_second)]
            }
        };
        if target == front {
            return Ok(vec![front]);
        }
        if request.is_recipient && self.is_peer(target, asked).await {
            return Ok(vec![front, target]);
        }
        let over_channels = self.channel_route(front, target, asked, limits).await;
        if let Ok(Some(route)) = over_channels {
            return Ok([vec![front], route].concat());
        }
        // A replica sets `may_connect` only after it has asked all front nodes for a route over channels.
        if request.may_connect && self.is_peer(target, asked).await {
            return Ok(vec![front, target]);
        }
        over_channels?;
        if !request.may_connect {
            return Err(Status::not_found(format!("found no nodes that relay onion messages to {target}")));
        }
        self.connect(target, limits).await.map(|()| vec![front, target])
    }

    async fn ends_of(
        &self,
        scid: u64,
        front: NodePubkey,
        limits: &Limits,
    ) -> Result<[NodePubkey; 2], Status> {
        if let Some(ends) = self.channel_ends.get(&scid) {
            return Ok(ends);
        }
        let announced = match limits.channels.take() {
            Ok(()) => self.graph.channel_ends(scid).await,
            Err(status) => Err(status),
        };
        if let Ok(Some(ends)) = announced {
            self.channel_ends.insert(scid, ends);
            return Ok(ends);
        }
        match self.channels().await?.get(&scid) {
            Some(peer) => Ok([front, *peer]),
            None => {
                announced?.ok_or_else(|| Status::not_found(format!("the front node knows no channel {scid}")))
            }
        }
    }

    /// Returns a route whose nodes have channels with each other, without the front node.
    async fn channel_route(
        &self,
        front: NodePubkey,
        target: NodePubkey,
        asked: Instant,
        limits: &Limits,
    ) -> Result<Option<Vec<NodePubkey>>, Status> {
        let channels = self.channels().await?;
        let has_channel = |node: NodePubkey| channels.values().any(|peer| *peer == node);
        let peers = match self.peers(asked, PEERS_AGE_MAX).await {
            Ok(peers) => peers,
            // An older macaroon does not permit the list of peers.
            Err(_) if has_channel(target) => return Ok(Some(vec![target])),
            Err(status) => return Err(status),
        };
        let mut known = [vec![target]].into_iter().chain(self.routes.get(&target));
        if let Some(route) = known.find(|route| peers.contains_key(&route[0]) && has_channel(route[0])) {
            return Ok(Some(route));
        }
        if has_channel(target) && self.is_peer(target, asked).await {
            return Ok(Some(vec![target]));
        }
        if self.without_route.get(&target).is_some() {
            return Ok(None);
        }
        let peers = self.peers(asked, Duration::ZERO).await?;
        let relays: BTreeSet<_> =
            channels.values().copied().filter(|peer| peers.get(peer) == Some(&true)).collect();
        self.search(front, &relays, target, limits).await
    }

    /// Also finds a payer that has only just connected to send its request.
    async fn is_peer(&self, node: NodePubkey, asked: Instant) -> bool {
        for age_max in [PEERS_AGE_MAX, Duration::ZERO] {
            if self.peers(asked, age_max).await.is_ok_and(|peers| peers.contains_key(&node)) {
                return true;
            }
        }
        false
    }

    async fn search(
        &self,
        front: NodePubkey,
        relays: &BTreeSet<NodePubkey>,
        target: NodePubkey,
        limits: &Limits,
    ) -> Result<Option<Vec<NodePubkey>>, Status> {
        match search::search(&*self.graph, front, relays, target, &limits.nodes).await {
            Ok(Some(route)) => {
                self.routes.insert(target, route.clone());
                self.fallback_routes.insert(target, route.clone());
                Ok(Some(route))
            }
            Ok(None) => {
                self.without_route.insert(target, ());
                Ok(None)
            }
            Err(status) => {
                let earlier = self.fallback_routes.get(&target).filter(|route| relays.contains(&route[0]));
                earlier.map(Some).ok_or(status)
            }
        }
    }

    async fn connect(&self, target: NodePubkey, limits: &Limits) -> Result<(), Status> {
        self.connections.open(&*self.graph, target, limits).await?;
        for pause_ms in INIT_PAUSES_MS {
            sleep(Duration::from_millis(pause_ms)).await;
            if self.peers(Instant::now(), Duration::ZERO).await?.get(&target) == Some(&true) {
                return Ok(());
            }
        }
        Err(Status::not_found(format!("{target} did not complete the connection")))
    }

    async fn peers(&self, asked: Instant, age_max: Duration) -> Result<Arc<Peers>, Status> {
        self.peers.get(asked, age_max, self.graph.peers()).await
    }

    async fn channels(&self) -> Result<Arc<ChannelPeers>, Status> {
        self.channels.get(Instant::now(), CHANNELS_AGE_MAX, self.graph.channel_peers()).await
    }
}
