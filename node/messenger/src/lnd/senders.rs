//! The connections on which the proxy gives LND messages.
//!
//! LND forwards one connection's messages in order, and waits without a timeout until the next node's socket has taken
//! each. The proxy cannot read which node that is. So a connection carries one message at a time, followed by a
//! *receipt*: a probe that LND forwards to the transport key once it has finished with the message. A connection whose
//! receipt is missing is replaced, which gives it a new queue in LND.

use super::explain;
use crate::node::NodeProblem;
use crate::peer::{Peer, PeerError};
use muxd_offers::message::{OnionMessage, probe};
use secp256k1::{PublicKey, SecretKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;

/// Each connected sender takes one of LND's `num-restricted-slots`.
pub(super) const SENDERS_MAX: usize = 16;

/// This many senders stay connected and take turns, so that the receipts put neither above LND's limit for one peer.
/// The others connect only if these are busy.
const REGULAR_SENDERS: usize = 2;

/// A message waits up to this many periods for its receipt, but gives up after any period that ends with all senders busy.
const RECEIPT_PERIODS: usize = 8;
const RECEIPT_PERIOD: Duration = Duration::from_millis(250);

/// How long a message waits for a connected sender.
const SENDER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const NOT_FORWARDED: &str = "LND did not forward an onion message in time, because the next node is not \
    reading its connection or LND is overloaded: check LND's load, and protocol.onion-msg-global-kbps in lnd.conf";

/// The receipts that have not arrived yet, by their path key.
#[derive(Default)]
pub(super) struct Receipts(parking_lot::Mutex<BTreeMap<PublicKey, oneshot::Sender<()>>>);

impl Receipts {
    fn register(&self, path_key: PublicKey) -> oneshot::Receiver<()> {
        let (arrival, arrived) = oneshot::channel();
        let mut awaited = self.0.lock();
        awaited.retain(|_, other| !other.is_closed());
        awaited.insert(path_key, arrival);
        arrived
    }

    /// Returns whether the message is a receipt.
    pub(super) fn accept(&self, message: &OnionMessage) -> bool {
        let Some(arrival) = self.0.lock().remove(&message.path_key) else { return false };
        let _ = arrival.send(());
        true
    }
}

struct Sender {
    key: SecretKey,
    peer: Option<Peer>,
    /// Whether the receipt for the last message is missing.
    is_blocked: bool,
}

pub(super) struct Senders {
    node_id: PublicKey,
    address: String,
    transport_id: PublicKey,
    receipts: Arc<Receipts>,
    senders: Vec<Mutex<Sender>>,
    /// One permit for each idle sender.
    idle: Semaphore,
    turns: AtomicUsize,
}

impl Senders {
    /// Creates senders that connect at their first use. The peer `transport_id` must pass its messages to `receipts`.
    pub(super) fn new(
        node_id: PublicKey,
        address: String,
        keys: &[SecretKey; SENDERS_MAX],
        transport_id: PublicKey,
        receipts: Arc<Receipts>,
    ) -> Self {
        let sender = |key: &SecretKey| Mutex::new(Sender { key: *key, peer: None, is_blocked: false });
        let senders = keys.iter().map(sender).collect();
        let (idle, turns) = (Semaphore::new(SENDERS_MAX), AtomicUsize::new(0));
        Self { node_id, address, transport_id, receipts, senders, idle, turns }
    }

    /// Returns once LND has finished with the message. If no sender can connect, `transport` sends it, but the call
    /// fails, because LND returns no receipt to the peer that sent it.
    pub(super) async fn send(&self, message: &OnionMessage, transport: &Peer) -> Result<(), NodeProblem> {
        let problem = |error: PeerError| explain(&error, &self.address);
        let Ok(taken) = timeout(SENDER_TIMEOUT, Box::pin(self.take())).await else {
            return Err(NodeProblem(NOT_FORWARDED.to_owned()));
        };
        if taken.is_err() {
            drop(transport.send(self.node_id, message));
        }
        let (_permit, mut sender) = taken.map_err(problem)?;
        let (receipt, path_key) = probe(&self.node_id, &self.transport_id, &mut rand::rng());
        let mut arrived = self.receipts.register(path_key);
        let peer = sender.peer.as_ref().ok_or(PeerError::NotConnected).map_err(problem)?;
        peer.send(self.node_id, message).and_then(|()| peer.send(self.node_id, &receipt)).map_err(problem)?;
        sender.is_blocked = true;
        for _ in 0..RECEIPT_PERIODS {
            if timeout(RECEIPT_PERIOD, &mut arrived).await.is_ok() {
                sender.is_blocked = false;
                return Ok(());
            }
            if self.idle.available_permits() == 0 {
                break;
            }
        }
        Err(NodeProblem(NOT_FORWARDED.to_owned()))
    }

    /// Disconnects the idle senders other than the regular ones.
    pub(super) fn shrink(&self) {
        for mut sender in self.senders[REGULAR_SENDERS..].iter().filter_map(|sender| sender.try_lock().ok()) {
            sender.peer = None;
        }
    }

    /// Returns a connected sender. If LND refuses a new connection, it waits for a regular sender.
    async fn take(&self) -> Result<(SemaphorePermit<'_>, MutexGuard<'_, Sender>), PeerError> {
        let permit = self.idle.acquire().await.map_err(|_| PeerError::NotConnected)?;
        let turn = self.turns.fetch_add(1, Ordering::Relaxed) % REGULAR_SENDERS;
        let regular = [turn, (turn + 1) % REGULAR_SENDERS];
        let mut failure = PeerError::NotConnected;
        for at in regular.into_iter().chain(REGULAR_SENDERS..SENDERS_MAX) {
            let Ok(mut sender) = self.senders[at].try_lock() else { continue };
            if self.prepare(&mut sender).await.is_ok() {
                return Ok((permit, sender));
            }
            break;
        }
        for at in regular {
            let mut sender = self.senders[at].lock().await;
            match self.prepare(&mut sender).await {
                Ok(()) => return Ok((permit, sender)),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Connects a sender, unless it has a connection that is not blocked.
    async fn prepare(&self, sender: &mut Sender) -> Result<(), PeerError> {
        if !sender.is_blocked && sender.peer.as_ref().is_some_and(|peer| peer.takes_messages(self.node_id)) {
            return Ok(());
        }
        (sender.peer, sender.is_blocked) = (None, false);
        // LND ignores the messages of a peer that does not advertise them.
        let peer = Peer::new(sender.key, |_, _| ());
        peer.connect(self.node_id, &self.address).await?;
        sender.peer = Some(peer);
        Ok(())
    }
}
