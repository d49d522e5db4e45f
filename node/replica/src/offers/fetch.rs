//! Requests an invoice over each of an offer's paths and through each front node, until a valid one arrives.

use super::{MessagingError, OfferMessenger};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mux_proto::mux::proxy::v1::{self as proto, FindMessageRouteRequest, SendMessageRequest};
use mux_raft::types::NodePubkey;
use muxd_lightning::blinding::BlindedInvoice;
use muxd_offers::fetch::{Fetch, FetchedInvoice};
use muxd_offers::message::{Contents, FirstNode, MessagePath, OnionMessage, open, seal};
use muxd_offers::transport::reply_path;
use parking_lot::Mutex;
use secp256k1::PublicKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// The time that an attempt gets before the next one starts.
const STAGGER: Duration = Duration::from_secs(1);

/// The pause before all attempts are repeated.
const ROUND_PAUSE: Duration = Duration::from_secs(3);

/// The pause after an invalid reply, which bounds the work that a payee can cause.
const INVALID_PAUSE: Duration = Duration::from_millis(100);

/// How long a fetch waits while no front node carries messages. A proxy restarts within this time.
const OUTAGE_MAX: Duration = Duration::from_secs(3);

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const REPLIES_QUEUED_MAX: usize = 8;

/// A reply, with the path to which its request went.
type Reply = (OnionMessage, Arc<MessagePath>);

/// A request that was sent.
pub(super) struct AwaitedReply {
    destination: Arc<MessagePath>,
    fetch: mpsc::Sender<Reply>,
}

/// The reason why there is no invoice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchFailure {
    /// No message path works.
    #[error("no front node carries onion messages, so the payee cannot be asked for an invoice{0}")]
    NoFrontNode(String),
    /// No request was sent.
    #[error("the request could not be sent to the payee: {0}")]
    Unreachable(String),
    /// A request was sent, but no reply arrived.
    #[error("the payee did not reply in time, and may be offline: try again later")]
    Silent,
    /// The payee refused the request, or sent only invalid replies.
    #[error("{0}")]
    Refused(String),
    /// This replica is shutting down.
    #[error("this replica is shutting down: try another one")]
    Stopped,
}

/// One fetch in progress.
struct Fetching {
    messenger: Arc<OfferMessenger>,
    fetch: Fetch,
    replies_to: mpsc::Sender<Reply>,
    /// The result if the time runs out now. `None` before the first attempt.
    failure: Mutex<Option<FetchFailure>>,
}

impl OfferMessenger {
    /// Returns the verified invoice, and those of its payment paths whose first node is known.
    ///
    /// # Errors
    /// See [`FetchFailure`].
    pub async fn fetch(
        self: &Arc<Self>,
        fetch: Fetch,
        deadline: Instant,
    ) -> Result<(FetchedInvoice, BlindedInvoice), FetchFailure> {
        self.attach(self.front_nodes().iter());
        let (replies_to, replies) = mpsc::channel(REPLIES_QUEUED_MAX);
        let fetching =
            Arc::new(Fetching { messenger: Arc::clone(self), fetch, replies_to, failure: Mutex::default() });
        let received = tokio::select! {
            biased;
            received = Box::pin(fetching.receive(replies)) => received,
            () = self.setup.stop.cancelled() => Some(Err(FetchFailure::Stopped)),
            () = sleep_until(deadline) => None,
            () = Box::pin(fetching.keep_requesting()) => None,
        };
        let failure = fetching.failure.lock().take();
        let invoice = received.ok_or_else(|| failure.unwrap_or_else(|| self.no_front_node()))??;
        let ends = self.channel_ends(invoice.first_nodes()).await;
        let blinded = invoice.to_blinded(|first| match first {
            FirstNode::Key(key) => Some(*key),
            FirstNode::Channel { scid, is_second } => Some(ends.get(scid)?[usize::from(*is_second)]),
        });
        Ok((*invoice, blinded))
    }

    pub(super) fn deliver_reply(&self, reply: proto::OnionMessage) {
        let Ok(reply) = OnionMessage::try_from(reply) else { return };
        if let Some(AwaitedReply { destination, fetch }) = self.awaited_replies.lock().get(&reply.path_key) {
            // The fetch may have ended, or have enough replies to read.
            let _ = fetch.try_send((reply, Arc::clone(destination)));
        }
    }

    fn await_reply(&self, path_key: PublicKey, reply: AwaitedReply) {
        let mut awaited = self.awaited_replies.lock();
        awaited.retain(|_, other| !other.fetch.is_closed());
        awaited.insert(path_key, reply);
    }

    /// Looks the channels up at all front nodes, because their graphs differ.
    pub(super) async fn channel_ends(&self, first_nodes: Vec<FirstNode>) -> BTreeMap<u64, [PublicKey; 2]> {
        let (mut ends, deadline) = (BTreeMap::new(), Instant::now() + LOOKUP_TIMEOUT);
        for first in first_nodes {
            let FirstNode::Channel { scid, .. } = first else { continue };
            let mut lookups = FuturesUnordered::new();
            for node in self.front_nodes() {
                lookups.push(self.setup.proxies.channel_ends(node, scid));
            }
            while !ends.contains_key(&scid) {
                let Ok(Some(found)) = timeout_at(deadline, lookups.next()).await else { break };
                ends.extend(found.map(|keys| (scid, keys)));
            }
        }
        ends
    }

    /// Returns the working nodes as soon as there is one, or none after all have failed for [`OUTAGE_MAX`].
    async fn wait_for_nodes(&self) -> Vec<NodePubkey> {
        let mut changes = self.paths.subscribe();
        loop {
            let _ =
                timeout(OUTAGE_MAX, changes.wait_for(|paths| paths.values().any(|path| path.relays))).await;
            let nodes = self.working_nodes();
            if !nodes.is_empty() || self.paths.borrow().values().all(|path| path.is_checked) {
                return nodes;
            }
        }
    }

    fn no_front_node(&self) -> FetchFailure {
        let paths = self.paths.borrow().clone();
        let causes: Vec<_> =
            paths.iter().map(|(node, path)| format!("; {}: {}", self.alias(node), path.problem)).collect();
        FetchFailure::NoFrontNode(causes.concat())
    }
}

impl Fetching {
    /// Waits for a valid invoice or the payee's refusal. Only the payee knows the reply paths.
    async fn receive(
        self: &Arc<Self>,
        mut replies: mpsc::Receiver<Reply>,
    ) -> Option<Result<Box<FetchedInvoice>, FetchFailure>> {
        loop {
            let (this, (reply, destination)) = (Arc::clone(self), replies.recv().await?);
            let checking = self.messenger.compute(move |setup| {
                let contents = open(setup.keys.node_secret(), &reply).ok()?.contents;
                let verified = this.fetch.verify(&destination, &contents, setup.wiring.clock.wall_ms());
                let result = verified.map(Box::new).map_err(|error| FetchFailure::Refused(error.to_string()));
                Some((result, matches!(contents, Contents::InvoiceError(_))))
            });
            match checking.await.ok().flatten() {
                Some((Err(invalid), false)) => *self.failure.lock() = Some(invalid),
                Some((result, _)) => return Some(result),
                None => {}
            }
            sleep(INVALID_PAUSE).await;
        }
    }

    /// Starts one attempt after another. Returns only if no front node works from the start.
    async fn keep_requesting(self: &Arc<Self>) {
        let paths: Vec<_> = self.fetch.destinations().into_iter().map(Arc::new).collect();
        let mut attempts = JoinSet::new();
        for round in 0..u32::MAX {
            let nodes = self.messenger.wait_for_nodes().await;
            if nodes.is_empty() && round == 0 {
                return;
            }
            self.failure
                .lock()
                .get_or_insert_with(|| FetchFailure::Unreachable("no route was found in time".into()));
            for (path, node) in pairs(paths.len(), nodes.len()) {
                attempts.spawn(Arc::clone(self).attempt(nodes[node], Arc::clone(&paths[path]), round));
                let next = Instant::now() + STAGGER;
                if !matches!(timeout_at(next, attempts.join_next()).await, Ok(Some(Ok(false)))) {
                    sleep_until(next).await;
                }
            }
            let is_sent = !matches!(*self.failure.lock(), Some(FetchFailure::Unreachable(_)));
            if is_sent || round > 0 {
                sleep(ROUND_PAUSE).await;
            }
        }
    }

    /// Returns whether the request was sent.
    async fn attempt(self: Arc<Self>, node: NodePubkey, path: Arc<MessagePath>, round: u32) -> bool {
        let (sent, alias) = (self.send(node, path, round).await, self.messenger.alias(&node));
        if let Some(failure @ FetchFailure::Unreachable(_)) = &mut *self.failure.lock() {
            *failure = match &sent {
                Ok(()) => FetchFailure::Silent,
                Err(why) => FetchFailure::Unreachable(format!("{alias}: {why}")),
            };
        }
        sent.is_ok()
    }

    /// The reply retraces the request's route, so the payee need not find the front node.
    async fn send(&self, node: NodePubkey, path: Arc<MessagePath>, round: u32) -> Result<(), MessagingError> {
        let (messenger, request) = (&self.messenger, self.fetch.contents());
        let query = FindMessageRouteRequest {
            first_node: path.first_node.encode().into(),
            may_connect: round > 0,
            is_for_client: true,
            is_recipient: path.hops.len() == 1,
        };
        let route = messenger.setup.proxies.route(node, query).await?;
        let awaited = AwaitedReply { destination: Arc::clone(&path), fetch: self.replies_to.clone() };
        let starts_at_front = messenger.replies_start_at(&node, round);
        let sealing = messenger.compute(move |setup| -> Result<_, MessagingError> {
            let (front, relays) = route.split_first().ok_or(MessagingError::EmptyRoute)?;
            let via: Vec<_> =
                if starts_at_front { Vec::new() } else { relays.iter().rev().copied().collect() };
            let (back, path_key) = reply_path(&setup.keys, front, &via, &mut rand::rng());
            let sealed = seal(&route, &path, &request, Some(&back), &mut rand::rng());
            Ok((sealed?, path_key))
        });
        let (message, path_key) = sealing.await??;
        messenger.await_reply(path_key, awaited);
        let request = SendMessageRequest {
            message: Some(message.into()),
            reply_path_key: path_key.serialize().to_vec().into(),
            exchange_id: messenger.path(&node).map_or(0, |status| status.exchange_id),
        };
        messenger.setup.proxies.send(node, request).await
    }
}

/// Returns every pair of a path and a node, in an order that changes both as early as possible.
fn pairs(paths: usize, nodes: usize) -> Vec<(usize, usize)> {
    (0..nodes).flat_map(|shift| (0..paths).map(move |path| (path, (path + shift) % nodes))).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_path_is_tried_before_one_is_repeated() {
        assert_eq!(super::pairs(3, 2), [(0, 0), (1, 1), (2, 0), (0, 1), (1, 0), (2, 1)]);
    }
}
