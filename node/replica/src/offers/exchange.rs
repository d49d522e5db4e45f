//! The `Exchange` stream to one proxy.

use super::answer::Outcome;
use super::{MessagingError, OfferMessenger};
use futures::StreamExt as _;
use mux_proto::mux::proxy::v1::exchange_request::Kind as ToProxy;
use mux_proto::mux::proxy::v1::exchange_response::Kind as FromProxy;
use mux_proto::mux::proxy::v1::{ExchangeRequest, MessageTransport, MessageTransportStatus};
use mux_raft::types::NodePubkey;
use muxd_offers::transport::{request_path, transport_key};
use secp256k1::PublicKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The most unfinished requests from one proxy.
const REQUESTS_MAX: usize = 64;

const RETRY: Duration = Duration::from_millis(500);

/// The Raft status is polled, because it changes with every log entry.
const QUORUM_INTERVAL: Duration = Duration::from_millis(200);

impl OfferMessenger {
    /// Keeps a stream open to a node's proxy. Never returns.
    pub(super) async fn stay_attached(self: Arc<Self>, node: NodePubkey) {
        loop {
            let Err(problem) = self.exchange(node).await.map_err(|error| error.to_string());
            self.record_status(node, MessageTransportStatus { problem, ..Default::default() });
            sleep(RETRY).await;
        }
    }

    /// Serves one stream until it fails. The proxy then gives the unfinished requests to other replicas.
    async fn exchange(self: &Arc<Self>, node: NodePubkey) -> Result<!, MessagingError> {
        let (outbox, requests) = mpsc::channel(REQUESTS_MAX);
        tell(&outbox, ToProxy::Attach(self.transport(node)?)).await;
        let mut responses = self.setup.proxies.exchange(node, requests).await?;
        let (raft, mut polls) = (self.setup.consensus.status(), interval(QUORUM_INTERVAL));
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut answers, mut takes_requests) = (JoinSet::<()>::new(), false);
        loop {
            let is_able = raft.borrow().quorum && !self.draining.is_cancelled();
            if is_able != takes_requests {
                takes_requests = is_able;
                tell(&outbox, ToProxy::TakesRequests(is_able)).await;
            }
            let response = tokio::select! {
                biased;
                () = self.draining.cancelled(), if takes_requests => continue,
                Some(_) = answers.join_next() => continue,
                response = responses.next() => response.ok_or(MessagingError::Closed)??,
                _ = polls.tick() => continue,
            };
            match response.kind {
                Some(FromProxy::Status(status)) => self.record_status(node, status),
                Some(FromProxy::Reply(reply)) => self.deliver_reply(reply),
                Some(FromProxy::Request(request)) if answers.len() < REQUESTS_MAX => {
                    let (outbox, id) = (outbox.clone(), request.id);
                    let confirm = async move { tell(&outbox, ToProxy::Done(id)).await };
                    answers.spawn(Arc::clone(self).answer(node, request, confirm));
                }
                Some(FromProxy::Request(request)) => {
                    Outcome::Limited.count();
                    tell(&outbox, ToProxy::Done(request.id)).await;
                }
                None => {}
            }
        }
    }

    fn transport(&self, node: NodePubkey) -> Result<MessageTransport, MessagingError> {
        let front = PublicKey::from_slice(&node.0).map_err(MessagingError::InvalidNode)?;
        let (path, path_key) = request_path(&self.setup.keys, &front);
        Ok(MessageTransport {
            transport_key: transport_key(&self.setup.keys, &front).secret_bytes().to_vec().into(),
            request_path_key: path_key.serialize().to_vec().into(),
            request_path: path.encode().into(),
        })
    }

    fn record_status(&self, node: NodePubkey, status: MessageTransportStatus) {
        let front_node = self.alias(&node);
        self.paths.send_modify(|paths| {
            let Some(path) = paths.get_mut(&node) else { return };
            match (path.relays, status.problem.as_str()) {
                (false, "") => tracing::info!(front_node, "the front node carries onion messages"),
                (true, "") | (false, _) => {}
                (true, problem) => {
                    tracing::warn!(front_node, "the front node no longer carries onion messages: {problem}")
                }
            }
            path.update(status);
        });
    }
}

async fn tell(outbox: &mpsc::Sender<ExchangeRequest>, kind: ToProxy) {
    // If the call has ended, its responses state the reason.
    let _ = outbox.send(ExchangeRequest { kind: Some(kind) }).await;
}
