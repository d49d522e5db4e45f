//! Real BOLT 8 connections to a [`Peer`] in the place of LND.

use super::senders::NOT_FORWARDED;
use super::*;
use crate::testing::{message, public, secret};
use futures::future::join_all;
use muxd_offers::message::relay;
use std::collections::BTreeMap;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

const NODE: u8 = 1;
const TRANSPORT: u8 = 2;

/// The path keys of messages for a node that reads its connection, and for one that does not.
const READING: u8 = 3;
const STUCK: u8 = 4;

async fn listen(peer: Peer) -> (Arc<Peer>, LndNode, JoinHandle<()>) {
    let (peer, listener) = (Arc::new(peer), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let node = LndNode::new(listener.local_addr().unwrap().to_string(), || async { Ok(public(NODE)) });
    let weak = Arc::downgrade(&peer);
    let accepting = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            weak.upgrade().unwrap().accept(stream).unwrap();
        }
    });
    (peer, node, accepting)
}

/// Relays probes. As in LND, a message for a stuck node blocks the later messages of its connection.
struct FakeLnd {
    peer: Arc<Peer>,
    accepting: JoinHandle<()>,
    /// The messages other than probes, with their senders.
    received: mpsc::Receiver<(PublicKey, OnionMessage)>,
    at_proxy: mpsc::Receiver<OnionMessage>,
    connection: Arc<dyn MessageConnection>,
}

impl FakeLnd {
    async fn start() -> Self {
        let ((arrivals, mut queue), (to_test, received)) = (mpsc::channel(256), mpsc::channel(256));
        let peer = Peer::new(secret(NODE), move |from, message| arrivals.try_send((from, message)).unwrap());
        let (peer, node, accepting) = listen(peer).await;
        let weak = Arc::downgrade(&peer);
        tokio::spawn(async move {
            let mut blocked = BTreeMap::<PublicKey, JoinHandle<()>>::new();
            while let Some((from, message)) = queue.recv().await {
                let Some(peer) = weak.upgrade() else { return };
                if blocked.get(&from).is_some_and(|wait| !wait.is_finished()) {
                    continue;
                }
                if let Ok((to, next)) = relay(&secret(NODE), &message) {
                    peer.send(to, &next).unwrap();
                    continue;
                }
                if message.path_key == public(STUCK) {
                    blocked.insert(from, tokio::spawn(async move { peer.disconnected(from).await }));
                }
                to_test.try_send((from, message)).unwrap();
            }
        });
        let (inbox, at_proxy) = mpsc::channel(1);
        let connection: Arc<dyn MessageConnection> =
            node.connect(secret(TRANSPORT), inbox).await.unwrap().into();
        Self { peer, accepting, received, at_proxy, connection }
    }

    async fn send(&self) -> Result<(), NodeProblem> {
        self.connection.send(message(public(READING), 1_366)).await
    }

    /// Starts sending messages to a stuck node, and waits until they block all the senders that they can get.
    async fn block(&mut self, messages: usize) -> JoinSet<Result<(), NodeProblem>> {
        let mut sends = JoinSet::new();
        for _ in 0..messages {
            let connection = Arc::clone(&self.connection);
            sends.spawn(async move { connection.send(message(public(STUCK), 1_366)).await });
        }
        for _ in 0..messages.min(SENDERS_MAX) {
            self.received.recv().await.unwrap();
        }
        sends
    }
}

async fn connect(node: &LndNode) -> Result<Box<dyn MessageConnection>, NodeProblem> {
    node.connect(secret(TRANSPORT), mpsc::channel(1).0).await
}

#[tokio::test]
async fn messages_of_every_valid_size_are_delivered_in_both_directions_until_the_node_stops() {
    let FakeLnd { peer: lnd, received: mut at_lnd, mut at_proxy, connection, .. } = FakeLnd::start().await;
    let mut senders = Vec::new();
    // LDK waits for a pong after every 32 messages.
    for bytes in (1_366..1_436).chain([66, 65_498]) {
        let sent = message(public(READING), bytes);
        connection.send(sent.clone()).await.unwrap();
        let (sender, received) = at_lnd.recv().await.unwrap();
        assert_eq!(received, sent);
        senders.push(sender);
        lnd.send(public(TRANSPORT), &sent).unwrap();
        assert_eq!(at_proxy.recv().await.unwrap(), sent);
    }
    assert!(senders[0] != senders[1] && senders.chunks(2).all(|pair| *pair == senders[..2]));
    for bytes in [65, 65_499] {
        assert!(connection.send(message(public(READING), bytes)).await.unwrap_err().0.contains("malformed"));
    }
    connection.send_as_stranger(message(public(READING), 100)).await.unwrap();
    let (stranger, _) = at_lnd.recv().await.unwrap();
    assert!(stranger != public(TRANSPORT) && !senders.contains(&stranger));
    lnd.disconnected(stranger).await;
    drop(lnd);
    assert_eq!(connection.closed().await.0, CLOSED);
}

#[tokio::test]
async fn messages_for_a_stuck_node_fail_and_delay_no_other_message() {
    let mut lnd = FakeLnd::start().await;
    let mut stuck = lnd.block(3).await;
    lnd.send().await.unwrap();
    lnd.peer.send(public(TRANSPORT), &message(public(READING), 100)).unwrap();
    assert_eq!(lnd.at_proxy.recv().await.unwrap().path_key, public(READING));
    assert!(stuck.try_join_next().is_none());
    for result in stuck.join_all().await {
        assert_eq!(result.unwrap_err().0, NOT_FORWARDED);
    }
    for _ in 0..2 {
        lnd.send().await.unwrap();
    }
}

#[tokio::test]
async fn a_message_is_sent_although_a_stuck_node_has_blocked_every_sender() {
    let mut lnd = FakeLnd::start().await;
    // Without the shorter wait for receipts, these would occupy the senders for longer than a message waits for one.
    let _stuck = lnd.block(3 * SENDERS_MAX).await;
    lnd.send().await.unwrap();
}

#[tokio::test]
async fn the_senders_of_a_burst_are_disconnected_at_the_next_test_as_a_stranger() {
    let mut lnd = FakeLnd::start().await;
    assert!(join_all((0..3).map(|_| lnd.send())).await.iter().all(Result::is_ok));
    assert_eq!(lnd.peer.nodes().len(), 4);
    lnd.connection.send_as_stranger(message(public(READING), 100)).await.unwrap();
    for _ in 0..3 {
        lnd.received.recv().await.unwrap();
    }
    let (stranger, _) = lnd.received.recv().await.unwrap();
    lnd.peer.disconnected(stranger).await;
    assert_eq!(lnd.peer.nodes().len(), 3);
}

#[tokio::test]
async fn messages_share_the_connected_sender_while_the_node_refuses_new_connections() {
    let mut lnd = FakeLnd::start().await;
    lnd.send().await.unwrap();
    lnd.accepting.abort();
    assert!((&mut lnd.accepting).await.is_err());
    assert_eq!(join_all((0..5).map(|_| lnd.send())).await, vec![Ok(()); 5]);
}

#[tokio::test]
async fn without_any_sender_the_transport_key_sends_a_message_and_the_refusal_is_reported() {
    let mut lnd = FakeLnd::start().await;
    lnd.accepting.abort();
    assert!((&mut lnd.accepting).await.is_err());
    assert!(lnd.send().await.unwrap_err().0.contains("cannot connect"));
    assert_eq!(lnd.received.recv().await.unwrap().0, public(TRANSPORT));
}

#[tokio::test]
async fn connecting_to_a_node_without_the_onion_message_feature_fails() {
    let (_lnd, node, _) = listen(Peer::without_inbox(secret(NODE))).await;
    assert_eq!(connect(&node).await.err().unwrap().0, NO_FEATURE);
}

#[tokio::test]
async fn another_node_at_the_address_is_a_configuration_error() {
    let (_other, node, _) = listen(Peer::new(secret(9), |_, _| ())).await;
    let problem = connect(&node).await.err().unwrap().0;
    assert!(problem.contains("another node") && problem.contains("lnd.peer_address"), "{problem}");
}

#[tokio::test]
async fn a_refusal_after_the_handshake_is_reported_as_a_lack_of_restricted_slots() {
    let (_lnd, node, _) = listen(Peer::new(secret(NODE), |_, _| ())).await;
    // LDK refuses a duplicate key at the step at which LND refuses a peer without a slot.
    let _first = connect(&node).await.unwrap();
    assert_eq!(connect(&node).await.err().unwrap().0, NO_SLOT);
}
