//! Exchanges onion messages with LND as its peer. The transport key receives, and `senders` send.

mod senders;
#[cfg(test)]
mod tests;

use crate::node::{MessageConnection, MessageNode, NodeProblem};
use crate::peer::{Peer, PeerError};
use async_trait::async_trait;
use futures::future::BoxFuture;
use muxd_common::task;
use muxd_offers::message::OnionMessage;
use secp256k1::{PublicKey, SECP256K1, SecretKey};
use senders::{Receipts, SENDERS_MAX, Senders};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// A little less than the default of LND's `protocol.onion-msg-peer-kbps`.
const BYTES_PER_SECOND: u32 = 60_000;

/// How long the sender of a probe stays connected, because LND discards the waiting messages of a peer that leaves.
const STRANGER_STAY: Duration = Duration::from_millis(750);

const NO_FEATURE: &str = "LND does not support onion messages: upgrade it to 0.21 or later, and remove \
    protocol.no-onion-messages from lnd.conf";
const NO_SLOT: &str = "LND refuses new peers without a channel, probably because its slots for them are full: raise \
    num-restricted-slots in lnd.conf, and restart LND";
const NO_RELAY: &str = "LND does not relay onion messages from peers without a channel: set \
    protocol.onion-msg-relay-all=true in lnd.conf, remove any protocol.onion-msg-freebie-* options, and restart LND. \
    If it is set, raise protocol.onion-msg-global-kbps";
const CLOSED: &str = "the proxy lost its peer connection to LND and is reconnecting: if this continues, check LND's log, \
    and that only one proxy uses this LND";

/// An LND, reached on its port for Lightning peers.
pub struct LndNode {
    address: String,
    node_id: Box<dyn Fn() -> BoxFuture<'static, Result<PublicKey, NodeProblem>> + Send + Sync>,
    /// These keys last as long as the process, because LND keeps a record of each peer that it has seen.
    stranger_key: SecretKey,
    sender_keys: [SecretKey; SENDERS_MAX],
}

impl LndNode {
    /// Describes the LND at `host:port`. It calls `node_id` before each connection, and does not connect if that fails.
    pub fn new<F>(address: String, node_id: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<PublicKey, NodeProblem>> + Send + 'static,
    {
        Self {
            address,
            node_id: Box::new(move || Box::pin(node_id())),
            stranger_key: random_key(),
            sender_keys: std::array::from_fn(|_| random_key()),
        }
    }
}

#[async_trait]
impl MessageNode for LndNode {
    async fn connect(
        &self,
        transport_key: SecretKey,
        inbox: mpsc::Sender<OnionMessage>,
    ) -> Result<Box<dyn MessageConnection>, NodeProblem> {
        let node_id = (self.node_id)().await?;
        let receipts = Arc::new(Receipts::default());
        let awaited = Arc::clone(&receipts);
        let peer = Peer::new(transport_key, move |_, message| {
            if !awaited.accept(&message) {
                drop(inbox.try_send(message));
            }
        });
        peer.connect(node_id, &self.address).await.map_err(|error| explain(&error, &self.address))?;
        if !peer.takes_messages(node_id) {
            return Err(NodeProblem(NO_FEATURE.to_owned()));
        }
        let transport_id = transport_key.public_key(SECP256K1);
        Ok(Box::new(LndConnection {
            peer,
            senders: Senders::new(node_id, self.address.clone(), &self.sender_keys, transport_id, receipts),
            node_id,
            transport_id,
            address: self.address.clone(),
            stranger_key: self.stranger_key,
        }))
    }
}

struct LndConnection {
    peer: Peer,
    senders: Senders,
    node_id: PublicKey,
    transport_id: PublicKey,
    address: String,
    stranger_key: SecretKey,
}

#[async_trait]
impl MessageConnection for LndConnection {
    fn node_id(&self) -> PublicKey {
        self.node_id
    }

    async fn send(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        self.senders.send(&message, &self.peer).await
    }

    async fn probe_peer(&self) -> Result<PublicKey, NodeProblem> {
        Ok(self.transport_id)
    }

    async fn send_as_peer(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        self.send(message).await
    }

    async fn send_as_stranger(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        // Payers need the slots of the senders that a burst has left connected.
        self.senders.shrink();
        // LND ignores the messages of a peer that does not advertise them.
        let stranger = Peer::new(self.stranger_key, |_, _| ());
        let connected = stranger.connect(self.node_id, &self.address).await;
        let sent = connected.and_then(|()| stranger.send(self.node_id, &message));
        sent.map_err(|error| explain(&error, &self.address))?;
        task::spawn(async move {
            sleep(STRANGER_STAY).await;
            drop(stranger);
        });
        Ok(())
    }

    fn silence_advice(&self) -> String {
        NO_RELAY.to_owned()
    }

    fn bytes_per_second(&self) -> u32 {
        BYTES_PER_SECOND
    }

    async fn closed(&self) -> NodeProblem {
        self.peer.disconnected(self.node_id).await;
        NodeProblem(CLOSED.to_owned())
    }
}

fn random_key() -> SecretKey {
    SecretKey::new(&mut secp256k1::rand::thread_rng())
}

fn explain(error: &PeerError, address: &str) -> NodeProblem {
    NodeProblem(match error {
        PeerError::Io(_) | PeerError::WrongNode => format!(
            "the proxy cannot connect to LND as a peer at {address}: {error}: set lnd.peer_address in proxy.toml to \
             a listen address from lnd.conf, and do not use nolisten"
        ),
        PeerError::Refused => NO_SLOT.to_owned(),
        PeerError::NotConnected => CLOSED.to_owned(),
        PeerError::Congested | PeerError::Malformed => format!("cannot give LND an onion message: {error}"),
    })
}
