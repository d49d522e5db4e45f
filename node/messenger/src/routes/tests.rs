use super::connections::CONNECTIONS_MAX;
use super::search::VISITS_MAX;
use super::*;
use parking_lot::{Mutex, MutexGuard};
use secp256k1::{SECP256K1, SecretKey};
use std::sync::LazyLock;
use tonic::Code;

const FRONT: u8 = 1;

fn key(number: u8) -> NodePubkey {
    static KEYS: LazyLock<Vec<NodePubkey>> = LazyLock::new(|| {
        let key = |byte| SecretKey::from_slice(&[byte; 32]).unwrap().public_key(SECP256K1).serialize();
        let mut keys: Vec<_> = (1..=250).map(key).map(NodePubkey).collect();
        keys.sort_unstable();
        keys
    });
    KEYS[usize::from(number)]
}

fn number(node: &[u8]) -> u8 {
    (0..250).find(|number| key(*number).0 == node).unwrap()
}

/// A network in memory. The scid of an announced channel is its index, and that of an own channel is 1,000 + its peer.
#[derive(Default)]
struct Network {
    announced: Vec<[u8; 2]>,
    own: Vec<u8>,
    peers: Vec<u8>,
    without_feature: Vec<u8>,
    addresses: Vec<String>,
    has_old_macaroon: bool,
    calls: Vec<&'static str>,
}

struct FakeGraph(Mutex<Network>);

impl FakeGraph {
    fn call(&self, name: &'static str) -> MutexGuard<'_, Network> {
        let mut network = self.0.lock();
        network.calls.push(name);
        network
    }

    fn count(&self, name: &str) -> usize {
        self.0.lock().calls.iter().filter(|call| **call == name).count()
    }
}

#[async_trait::async_trait]
impl Graph for FakeGraph {
    async fn node_id(&self) -> Result<NodePubkey, Status> {
        Ok(key(FRONT))
    }

    async fn peers(&self) -> Result<Peers, Status> {
        let network = self.call("peers");
        if network.has_old_macaroon {
            return Err(Status::unavailable("not permitted"));
        }
        Ok(network.peers.iter().map(|peer| (key(*peer), !network.without_feature.contains(peer))).collect())
    }

    async fn channel_peers(&self) -> Result<ChannelPeers, Status> {
        Ok(self.call("channel_peers").own.iter().map(|peer| (1_000 + u64::from(*peer), key(*peer))).collect())
    }

    async fn channel_ends(&self, scid: u64) -> Result<Option<[NodePubkey; 2]>, Status> {
        Ok(self.call("channel_ends").announced.get(scid as usize).map(|ends| ends.map(key)))
    }

    async fn node(&self, node: NodePubkey) -> Result<AnnouncedNode, Status> {
        let network = self.call("node");
        let relays = !network.without_feature.contains(&number(&node.0));
        Ok(AnnouncedNode { relays, addresses: network.addresses.clone() })
    }

    async fn neighbors(&self, node: NodePubkey) -> Result<Vec<(NodePubkey, u64)>, Status> {
        let channels = self.call("neighbors").announced.clone();
        let directions = channels.into_iter().flat_map(|[a, b]| [(a, b), (b, a)]);
        Ok(directions.filter(|(_, to)| key(*to) == node).map(|(from, _)| (key(from), 1)).collect())
    }

    async fn connect(&self, node: NodePubkey, _: &str) -> Result<(), Status> {
        self.call("connect").peers.push(number(&node.0));
        Ok(())
    }

    async fn release(&self, node: NodePubkey) -> Result<(), Status> {
        self.call("release").peers.retain(|peer| key(*peer) != node);
        Ok(())
    }

    async fn warnings(&self) -> Result<Vec<String>, Status> {
        Err(Status::unavailable("locked"))
    }
}

/// Returns a finder whose front node has channels with the connected peers 2 and 3.
fn start(announced: &[[u8; 2]]) -> (RouteFinder, Arc<FakeGraph>) {
    let network =
        Network { announced: announced.to_vec(), own: vec![2, 3], peers: vec![2, 3], ..Network::default() };
    let graph = Arc::new(FakeGraph(Mutex::new(network)));
    (RouteFinder::new(graph.clone()), graph)
}

fn to(node: u8) -> FindMessageRouteRequest {
    FindMessageRouteRequest {
        first_node: key(node).0.to_vec().into(),
        may_connect: true,
        is_for_client: false,
        is_recipient: false,
    }
}

fn to_end(direction: u8, scid: u64) -> FindMessageRouteRequest {
    FindMessageRouteRequest {
        first_node: [vec![direction], scid.to_be_bytes().to_vec()].concat().into(),
        ..to(FRONT)
    }
}

async fn find(finder: &RouteFinder, request: FindMessageRouteRequest) -> Result<Vec<u8>, Code> {
    let response = finder.find(request).await.map_err(|status| status.code())?;
    Ok(response.nodes.iter().map(|node| number(node)).collect())
}

#[tokio::test(start_paused = true)]
async fn routes_to_peers_share_one_peer_list_call_and_a_new_peer_is_found_immediately() {
    let (finder, graph) = start(&[]);
    assert_eq!(find(&finder, to(FRONT)).await, Ok(vec![FRONT]));
    assert_eq!(find(&finder, to(2)).await, Ok(vec![FRONT, 2]));
    assert_eq!(find(&finder, to(3)).await, Ok(vec![FRONT, 3]));
    assert_eq!(graph.0.lock().calls, ["channel_peers", "peers"]);
    assert_eq!(find(&finder, to(9)).await, Err(Code::NotFound));
    sleep(Duration::from_millis(1)).await;
    graph.0.lock().peers.push(9);
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 9]));
}

#[tokio::test(start_paused = true)]
async fn an_scid_and_direction_resolve_to_either_end_of_an_announced_or_own_channel() {
    let (finder, graph) = start(&[[4, 2]]);
    assert_eq!(find(&finder, to_end(0, 0)).await, Ok(vec![FRONT, 2]));
    assert_eq!(find(&finder, to_end(1, 0)).await, Ok(vec![FRONT, 2, 4]));
    assert_eq!(graph.count("channel_ends"), 1);
    assert_eq!(find(&finder, to_end(0, 1_003)).await, Ok(vec![FRONT]));
    assert_eq!(find(&finder, to_end(1, 1_003)).await, Ok(vec![FRONT, 3]));
    assert_eq!(find(&finder, to_end(1, 77)).await, Err(Code::NotFound));
    assert_eq!(find(&finder, to_end(2, 0)).await, Err(Code::InvalidArgument));
}

#[tokio::test(start_paused = true)]
async fn a_route_uses_only_onion_message_relays_and_starts_with_a_channel_peer() {
    let (finder, graph) = start(&[[9, 2], [9, 8], [9, 4], [4, 3], [9, 5], [5, 6], [6, 3], [10, 9]]);
    graph.0.lock().without_feature = vec![2, 4];
    graph.0.lock().peers.push(8);
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 3, 6, 5, 9]));
    assert_eq!(find(&finder, to(10)).await, Err(Code::NotFound), "the route is too long");
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_channel_is_used_only_as_the_last_resort() {
    let (finder, graph) = start(&[[9, 2]]);
    graph.0.lock().peers.extend([8, 9]);
    let over_channels = |node| FindMessageRouteRequest { may_connect: false, ..to(node) };
    for request in [over_channels(9), to(9), FindMessageRouteRequest { is_for_client: true, ..to(9) }] {
        assert_eq!(find(&finder, request).await, Ok(vec![FRONT, 2, 9]));
    }
    assert_eq!(find(&finder, over_channels(8)).await, Err(Code::NotFound));
    assert_eq!(find(&finder, to(8)).await, Ok(vec![FRONT, 8]));
    graph.0.lock().announced.push([8, 3]);
    sleep(NO_ROUTE_AGE_MAX).await;
    assert_eq!(find(&finder, to(8)).await, Ok(vec![FRONT, 3, 8]));
    assert_eq!(graph.count("connect"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_recipient_that_connects_without_a_channel_is_reached_directly() {
    let (finder, graph) = start(&[[9, 2]]);
    let request = FindMessageRouteRequest { may_connect: false, is_recipient: true, ..to(9) };
    assert_eq!(find(&finder, request.clone()).await, Ok(vec![FRONT, 2, 9]));
    sleep(Duration::from_millis(1)).await;
    graph.0.lock().peers.push(9);
    assert_eq!(find(&finder, request).await, Ok(vec![FRONT, 9]));
}

#[tokio::test(start_paused = true)]
async fn a_peer_whose_channel_has_closed_is_reached_through_a_relay_and_relays_no_more() {
    let (finder, graph) = start(&[[9, 2], [9, 3], [2, 3]]);
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 2, 9]));
    graph.0.lock().own = vec![3];
    sleep(CHANNELS_AGE_MAX * 2).await;
    assert_eq!(find(&finder, to(2)).await, Ok(vec![FRONT, 3, 2]));
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 3, 9]));
}

#[tokio::test(start_paused = true)]
async fn a_route_is_reused_until_its_peer_disconnects() {
    let (finder, graph) = start(&[[9, 2], [9, 3]]);
    for _ in 0..2 {
        assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 2, 9]));
        sleep(PEERS_AGE_MAX * 2).await;
    }
    assert_eq!(graph.count("neighbors"), 1);
    graph.0.lock().peers = vec![3];
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 3, 9]));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_searches_is_rate_limited_and_routes_to_peers_or_for_clients_still_succeed() {
    let channels: Vec<_> = (11..250).map(|node| [10, node]).chain([[9, 2]]).collect();
    let (finder, graph) = start(&channels);
    assert_eq!(find(&finder, to(10)).await, Err(Code::NotFound));
    assert_eq!(graph.count("neighbors"), VISITS_MAX);
    for node in 11..250 {
        assert!(find(&finder, to(node)).await.is_err());
        assert!(find(&finder, to_end(0, 2_000 + u64::from(node))).await.is_err());
    }
    assert!(graph.count("neighbors") <= 100);
    assert_eq!(["peers", "channel_peers", "channel_ends"].map(|call| graph.count(call)), [1, 1, 40]);
    assert_eq!(find(&finder, to(9)).await, Err(Code::ResourceExhausted));
    assert_eq!(find(&finder, to_end(1, 1_002)).await, Ok(vec![FRONT, 2]));
    assert_eq!(
        find(&finder, FindMessageRouteRequest { is_for_client: true, ..to(9) }).await,
        Ok(vec![FRONT, 2, 9])
    );
}

#[tokio::test(start_paused = true)]
async fn new_connections_need_a_public_address_and_are_limited_in_rate_and_number() {
    let (finder, graph) = start(&[]);
    graph.0.lock().addresses = vec!["127.0.0.1:9735".to_owned()];
    assert_eq!(find(&finder, to(10)).await, Err(Code::NotFound));
    graph.0.lock().addresses = vec![format!("{}.onion:9735", "a".repeat(56))];
    assert_eq!(
        find(&finder, FindMessageRouteRequest { may_connect: false, ..to(10) }).await,
        Err(Code::NotFound)
    );
    assert_eq!(graph.count("connect"), 0);
    for node in 10..40 {
        if node >= 13 {
            assert_eq!(find(&finder, to(node)).await, Err(Code::ResourceExhausted));
            sleep(Duration::from_secs(20)).await;
        }
        assert_eq!(find(&finder, to(node)).await, Ok(vec![FRONT, node]));
    }
    let expected: Vec<u8> = [2, 3].into_iter().chain(40 - CONNECTIONS_MAX as u8..40).collect();
    assert_eq!(graph.0.lock().peers, expected);
}

#[tokio::test(start_paused = true)]
async fn with_an_older_macaroon_only_routes_to_channel_peers_are_found() {
    let (finder, graph) = start(&[[9, 2]]);
    graph.0.lock().has_old_macaroon = true;
    assert_eq!(find(&finder, to(2)).await, Ok(vec![FRONT, 2]));
    assert_eq!(find(&finder, to(9)).await, Err(Code::Unavailable));
}

#[tokio::test]
async fn a_failure_to_check_the_nodes_settings_is_reported_as_a_warning() {
    assert_eq!(start(&[]).0.warnings().await, ["cannot check the node's settings for offers: locked"]);
}

#[tokio::test(start_paused = true)]
async fn an_earlier_route_is_used_while_a_flood_prevents_searches() {
    let (finder, graph) = start(&[[8, 2], [9, 2]]);
    graph.0.lock().peers.extend([7, 9]);
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 2, 9]));
    sleep(ROUTE_AGE_MAX * 2).await;
    for node in 10..250 {
        assert!(find(&finder, to(node)).await.is_err());
    }
    assert_eq!(find(&finder, to(8)).await, Err(Code::ResourceExhausted));
    assert_eq!(find(&finder, to(7)).await, Ok(vec![FRONT, 7]));
    assert_eq!(find(&finder, to(9)).await, Ok(vec![FRONT, 2, 9]));
}
