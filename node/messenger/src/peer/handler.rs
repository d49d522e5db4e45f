//! Passes onion messages to and from LDK's `PeerManager`, without opening them.

use super::PeerError;
use lightning::ln::msgs::{self, BaseMessageHandler, Init, MessageSendEvent, OnionMessageHandler};
use lightning::types::features::{InitFeatures, NodeFeatures};
use lightning::util::ser::Writeable as _;
use muxd_offers::message::OnionMessage;
use parking_lot::Mutex;
use secp256k1::PublicKey;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::Notify;

/// How many messages may wait for one node.
const OUTBOX_MAX: usize = 128;

pub(super) type OnMessage = Box<dyn Fn(PublicKey, OnionMessage) + Send + Sync>;

pub(super) struct Handler {
    on_message: Option<OnMessage>,
    /// One outbox for each connected node.
    outboxes: Mutex<BTreeMap<PublicKey, VecDeque<msgs::OnionMessage>>>,
    connections_changed: Notify,
    last_handshake: Mutex<Option<PublicKey>>,
}

impl Handler {
    pub(super) fn new(on_message: Option<OnMessage>) -> Self {
        Self {
            on_message,
            outboxes: Mutex::default(),
            connections_changed: Notify::new(),
            last_handshake: Mutex::default(),
        }
    }

    pub(super) fn push(&self, node: PublicKey, message: msgs::OnionMessage) -> Result<(), PeerError> {
        let mut outboxes = self.outboxes.lock();
        let outbox = outboxes.get_mut(&node).ok_or(PeerError::NotConnected)?;
        if outbox.len() >= OUTBOX_MAX {
            return Err(PeerError::Congested);
        }
        outbox.push_back(message);
        Ok(())
    }

    pub(super) async fn wait_until(&self, node: PublicKey, is_connected: bool) {
        loop {
            let changed = self.connections_changed.notified();
            if self.outboxes.lock().contains_key(&node) == is_connected {
                return;
            }
            changed.await;
        }
    }

    pub(super) fn was_last_handshake_with(&self, node: PublicKey) -> bool {
        *self.last_handshake.lock() == Some(node)
    }
}

impl BaseMessageHandler for Handler {
    fn get_and_clear_pending_msg_events(&self) -> Vec<MessageSendEvent> {
        Vec::new()
    }

    fn peer_connected(&self, node: PublicKey, _: &Init, _: bool) -> Result<(), ()> {
        self.outboxes.lock().insert(node, VecDeque::new());
        self.connections_changed.notify_waiters();
        Ok(())
    }

    fn peer_disconnected(&self, node: PublicKey) {
        self.outboxes.lock().remove(&node);
        self.connections_changed.notify_waiters();
    }

    fn provided_node_features(&self) -> NodeFeatures {
        NodeFeatures::empty()
    }

    fn provided_init_features(&self, node: PublicKey) -> InitFeatures {
        // LDK asks for the features as soon as the node has proved its identity.
        *self.last_handshake.lock() = Some(node);
        let mut features = InitFeatures::empty();
        if self.on_message.is_some() {
            features.set_onion_messages_optional();
        }
        features
    }
}

impl OnionMessageHandler for Handler {
    fn handle_onion_message(&self, node: PublicKey, message: &msgs::OnionMessage) {
        if let Some(on_message) = &self.on_message {
            let packet = message.onion_routing_packet.encode();
            on_message(node, OnionMessage { path_key: message.blinding_point, packet });
        }
    }

    fn next_onion_message_for_peer(&self, node: PublicKey) -> Option<msgs::OnionMessage> {
        self.outboxes.lock().get_mut(&node)?.pop_front()
    }

    fn timer_tick_occurred(&self) {}
}
