//! Front nodes with peers that have no channel with them.

use super::receiving::USUAL;
use super::{OfferNetwork, PRICE_MSAT, paying};
use crate::network::{Lnd, rpc};
use mux_proto::lnrpc::ListPeersResponse;
use mux_proto::mux::v1::CreateOfferRequest;
use mux_testbed::cluster::metric;
use mux_testbed::offer_wallet::OfferWallet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::{io::copy, time::timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A write that takes this long waits for a full socket.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, prost::Message)]
struct SendCustomMessage {
    #[prost(bytes = "vec", tag = "1")]
    peer: Vec<u8>,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// Relays one connection, but stops reading from the node when `stall` is cancelled. It never closes the connection.
async fn relay(listener: TcpListener, node: SocketAddr, stall: CancellationToken) {
    let (mut wallet, _) = listener.accept().await.unwrap();
    let mut node = TcpStream::connect(node).await.unwrap();
    let ((mut from_wallet, mut to_wallet), (mut from_node, mut to_node)) = (wallet.split(), node.split());
    let downstream = stall.run_until_cancelled(copy(&mut from_node, &mut to_wallet));
    drop(tokio::join!(copy(&mut from_wallet, &mut to_node), downstream));
    std::future::pending::<()>().await;
}

/// Makes LND write to a peer that does not read, until a write blocks.
async fn fill_socket(lnd: &Lnd, peer: Vec<u8>) {
    let request = SendCustomMessage { peer, kind: 32_769, data: vec![0; 65_000] };
    for _ in 0..1_000 {
        let call =
            lnd.client.call::<_, rpc::EmptyMessage>("/lnrpc.Lightning/SendCustomMessage", request.clone());
        let Ok(written) = timeout(WRITE_TIMEOUT, Box::pin(call)).await else { return };
        written.unwrap();
    }
    panic!("the socket took 65 MB");
}

async fn is_peer(lnd: &Lnd, key: &str) -> bool {
    let ListPeersResponse { peers } = lnd.client.call("/lnrpc.Lightning/ListPeers", ()).await.unwrap();
    peers.iter().any(|peer| peer.pub_key == key)
}

/// Returns the number of requests with this result, at all replicas.
async fn requests(net: &OfferNetwork, result: &str) -> f64 {
    let (series, mut sum) = (format!("mux_offer_requests_total{{result=\"{result}\""), 0.0);
    for replica in &net.network.cluster.replicas {
        sum += metric(replica.metrics, &series).await.unwrap();
    }
    sum
}

/// The edge is a default LND, which drops the messages that arrive on such a connection.
pub async fn with_a_connection_to_the_edge(net: &OfferNetwork) {
    net.network.step("both front nodes are connected to the edge, without a channel");
    for front in net.network.front_nodes() {
        net.edge().connect(front).await.unwrap();
    }
    for front in net.network.front_nodes() {
        net.network.step(&format!("each customer gets its reply through {}", front.name));
        let offer = net.open_offer(&[front.name]).await;
        for customer in &net.customers() {
            net.buy(customer, &offer, USUAL).await;
        }
    }
    paying::each_receiver(net).await;
    for front in net.network.front_nodes() {
        assert!(is_peer(net.edge(), &front.pubkey).await, "{} has left the edge", front.name);
    }
}

pub async fn with_a_peer_that_does_not_read(net: &OfferNetwork) {
    net.network.step("a peer of alice stops reading its socket, and requests invoices");
    let (alice, front_nodes) = (&net.network.fronts[0], vec!["alice".to_owned()]);
    let description = "tea".to_owned();
    let request = CreateOfferRequest {
        amount_msat: PRICE_MSAT,
        description,
        quantity_max: 5,
        front_nodes,
        ..Default::default()
    };
    let (offer, usual_offer) = (net.create(request).await, net.open_offer(&["alice"]).await);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (address, stall) = (listener.local_addr().unwrap(), CancellationToken::new());
    let _relay = AbortOnDropHandle::new(tokio::spawn(relay(listener, alice.listener, stall.clone())));
    let node = alice.pubkey.parse().unwrap();
    let mut stuck = OfferWallet::connect_to(node, address).await.unwrap();
    net.expect("the peer gets an invoice while it reads", stuck.fetch(&offer.offer, 1, "").await).await;
    stall.cancel();
    fill_socket(alice, stuck.node_id().serialize().to_vec()).await;
    let before = requests(net, "undelivered").await;
    for _ in 0..3 {
        stuck.send(&stuck.prepare(&offer.offer, 1, "").unwrap()).unwrap();
    }

    net.network.step("another peer gets an invoice, and the first one's replies count as undelivered");
    let mut other = OfferWallet::connect_to(node, alice.listener).await.unwrap();
    net.expect("another peer gets an invoice", other.fetch(&offer.offer, 1, "").await).await;
    net.wait_for("three replies are undelivered", async || {
        let count = requests(net, "undelivered").await - before;
        (count >= 3.0).then_some(()).ok_or_else(|| count.to_string())
    })
    .await;

    net.network.step("each customer still pays through alice");
    for customer in &net.customers() {
        net.buy(customer, &usual_offer, USUAL).await;
    }
    net.wait_paths(&offer, &[]).await;
    assert!(is_peer(alice, &stuck.node_id().to_string()).await, "alice has disconnected the peer");
}
