//! Accepts Lightning peers (BOLT 8) and relays their onion messages, like LND with `protocol.onion-msg-relay-all`.
//!
//! Only a node on real ports has such peers. It has no rate limits, and never connects to another node.

use super::{listener::ACCEPT_PAUSE, node::NodeRuntime};
use mux_proto::lnrpc::{self, Feature, ListPeersResponse};
use muxd_messenger::peer::Peer;
use muxd_offers::message::{OnionMessage, relay};
use secp256k1::{PublicKey, SecretKey};
use std::sync::Arc;
use tokio::{net::TcpListener, sync::mpsc};

const ONION_MESSAGES_OPTIONAL: u32 = 39;

/// Further messages are dropped while this many wait to be relayed.
const INBOX_MAX: usize = 256;

/// Serves until the server stops. While the node is down, it has no peers.
pub(super) async fn serve(node: Arc<NodeRuntime>, key: SecretKey, listener: TcpListener) {
    let mut listening = node.listening.subscribe();
    let (inbox, mut messages) = mpsc::channel(INBOX_MAX);
    let mut peers: Option<Arc<Peer>> = None;
    loop {
        tokio::select! {
            () = node.stop.cancelled() => return,
            _ = listening.changed() => peers = peers.filter(|_| node.is_up()),
            Some((from, message)) = messages.recv() => {
                if let Some((peers, (to, next))) = peers.as_ref().zip(next_hop(&key, from, &message))
                    && node.read(|core| core.relays_onion_messages())
                {
                    drop(peers.send(to, &next));
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) if node.is_up() => {
                    drop(peers.get_or_insert_with(|| start(&node, key, inbox.clone())).accept(stream));
                }
                Ok(_) => {}
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

fn start(node: &NodeRuntime, key: SecretKey, inbox: mpsc::Sender<(PublicKey, OnionMessage)>) -> Arc<Peer> {
    let peers = Arc::new(Peer::new(key, move |from, message| drop(inbox.try_send((from, message)))));
    *node.peers.lock() = Arc::downgrade(&peers);
    peers
}

/// LND does not relay a message to the peer that it came from.
fn next_hop(key: &SecretKey, from: PublicKey, message: &OnionMessage) -> Option<(PublicKey, OnionMessage)> {
    relay(key, message).ok().filter(|(to, _)| *to != from)
}

pub(super) fn list(node: &NodeRuntime) -> ListPeersResponse {
    let Some(peers) = node.peers.lock().upgrade() else { return ListPeersResponse::default() };
    let describe = |key: PublicKey| {
        let feature = peers.takes_messages(key).then(|| (ONION_MESSAGES_OPTIONAL, Feature::default()));
        lnrpc::Peer {
            pub_key: key.to_string(),
            inbound: true,
            features: feature.into_iter().collect(),
            ..Default::default()
        }
    };
    ListPeersResponse { peers: peers.nodes().into_iter().map(describe).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_offers::message::probe;
    use secp256k1::SECP256K1;

    #[test]
    fn a_message_is_not_relayed_back_to_its_sender() {
        let keys = [1, 2, 3].map(|byte| SecretKey::from_slice(&[byte; 32]).unwrap());
        let [node, recipient, other] = keys.map(|key| key.public_key(SECP256K1));
        let (message, _) = probe(&node, &recipient, &mut rand::rng());
        assert_eq!(next_hop(&keys[0], other, &message).unwrap().0, recipient);
        assert_eq!(next_hop(&keys[0], recipient, &message), None);
    }
}
