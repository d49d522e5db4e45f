//! The calls `Exchange` and `SendMessage`, for callers that are already authenticated.

#[cfg(test)]
mod tests;

use crate::node::MessageNode;
use crate::queue::ExchangeId;
use crate::transport::{Transport, TransportKeys, not_connected};
use crate::upkeep::{Upkeep, Warnings};
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use mux_proto::mux::proxy::v1::{
    ExchangeRequest, ExchangeResponse, MessageTransportStatus, SendMessageRequest, exchange_request,
    exchange_response,
};
use muxd_common::task;
use muxd_offers::message::{MessagePath, OnionMessage};
use parking_lot::Mutex;
use secp256k1::{PublicKey, SecretKey};
use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::timeout;
use tokio_stream::wrappers::{ReceiverStream, WatchStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// The timeout for the first message of an `Exchange` call.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// The responses of an `Exchange` call. Dropping the stream detaches the replica.
pub type ExchangeStream = BoxStream<'static, Result<ExchangeResponse, Status>>;

/// Carries onion messages between one node and the replicas. It has no task or connection until a replica attaches.
pub struct Messenger {
    node: Arc<dyn MessageNode>,
    warnings: Warnings,
    stop: CancellationToken,
    transport: Mutex<Weak<Transport>>,
}

impl Messenger {
    /// Creates a messenger that serves until `stop` is cancelled. It regularly reports the result of `warnings`.
    pub fn new<F>(
        node: Arc<dyn MessageNode>,
        warnings: impl Fn() -> F + Send + Sync + 'static,
        stop: &CancellationToken,
    ) -> Self
    where
        F: Future<Output = Vec<String>> + Send + 'static,
    {
        let warnings: Warnings = Arc::new(move || Box::pin(warnings()));
        Self { node, warnings, stop: stop.child_token(), transport: Mutex::default() }
    }

    /// Disconnects permanently. Otherwise, this process and its successor would displace each other's connections.
    pub fn resign(&self) {
        self.stop.cancel();
    }

    /// Serves `Exchange`. It returns after the replica's first message.
    pub async fn exchange(
        &self,
        requests: impl Stream<Item = Result<ExchangeRequest, Status>> + Send + 'static,
    ) -> Result<ExchangeStream, Status> {
        let mut requests = requests.boxed();
        let first = timeout(ATTACH_TIMEOUT, requests.next()).await.ok().flatten().transpose()?;
        let (keys, request_path) = read_attach(first)?;
        let transport = self.transport_for(keys)?;
        // The id is random, so that one from an earlier process names no other replica's call.
        let id = ExchangeId(rand::random_range(1..=u64::MAX));
        let messages = ReceiverStream::new(transport.attach(id, request_path)?);
        let statuses = WatchStream::new(transport.status.subscribe()).filter_map(ready).map(move |status| {
            exchange_response::Kind::Status(MessageTransportStatus { exchange_id: id.0, ..status })
        });
        let reader = AbortOnDropHandle::new(task::spawn(Attachment { transport, id }.read(requests)));
        let responses =
            stream::select(statuses, messages).map(|kind| Ok(ExchangeResponse { kind: Some(kind) }));
        Ok(responses.take_until(reader).chain(stream::iter([Err(ended())])).boxed())
    }

    /// Serves `SendMessage`.
    pub async fn send(&self, request: SendMessageRequest) -> Result<(), Status> {
        let message = request.message.and_then(|message| OnionMessage::try_from(message).ok());
        let message = message.ok_or_else(|| Status::invalid_argument("message is missing or malformed"))?;
        let reply = match request.reply_path_key.is_empty() {
            true => None,
            false => Some((
                public_key("reply_path_key", &request.reply_path_key)?,
                ExchangeId(request.exchange_id),
            )),
        };
        let transport = self.transport.lock().upgrade().ok_or_else(not_connected)?;
        transport.send(message, reply).await
    }

    /// Returns the running transport, or starts one.
    fn transport_for(&self, keys: TransportKeys) -> Result<Arc<Transport>, Status> {
        if self.stop.is_cancelled() {
            return Err(ended());
        }
        let mut current = self.transport.lock();
        if let Some(transport) = current.upgrade().filter(|transport| !transport.stop.is_cancelled()) {
            if transport.keys == keys {
                return Ok(transport);
            }
            if transport.has_replicas() {
                return Err(Status::failed_precondition(
                    "this proxy carries the onion messages of a cluster with another seed: remove the front node from one cluster",
                ));
            }
            transport.stop.cancel();
        }
        let transport = Arc::new(Transport::new(keys, self.stop.child_token()));
        *current = Arc::downgrade(&transport);
        let (node, warnings) = (Arc::clone(&self.node), Arc::clone(&self.warnings));
        task::spawn(Upkeep { transport: Arc::clone(&transport), node, warnings }.run());
        Ok(transport)
    }
}

/// An attached replica, which is detached when this is dropped.
struct Attachment {
    transport: Arc<Transport>,
    id: ExchangeId,
}

impl Attachment {
    async fn read(self, mut requests: BoxStream<'static, Result<ExchangeRequest, Status>>) {
        while let Some(Some(Ok(request))) = self.transport.stop.run_until_cancelled(requests.next()).await {
            self.transport.update(|queue, now| match request.kind {
                Some(exchange_request::Kind::TakesRequests(takes)) => {
                    queue.set_takes_requests(self.id, takes)
                }
                Some(exchange_request::Kind::Done(id)) => queue.confirm(self.id, id, now),
                // A message type from a newer version has no kind.
                Some(exchange_request::Kind::Attach(_)) | None => {}
            });
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.transport.detach(self.id);
    }
}

fn read_attach(first: Option<ExchangeRequest>) -> Result<(TransportKeys, Option<MessagePath>), Status> {
    let Some(exchange_request::Kind::Attach(given)) = first.and_then(|request| request.kind) else {
        return Err(Status::invalid_argument("the first message of Exchange must be attach"));
    };
    let transport = SecretKey::from_slice(&given.transport_key)
        .map_err(|_| Status::invalid_argument("transport_key is not a private key"))?;
    let request_path = public_key("request_path_key", &given.request_path_key)?;
    Ok((TransportKeys { transport, request_path }, MessagePath::decode(&given.request_path)))
}

fn public_key(field: &str, bytes: &[u8]) -> Result<PublicKey, Status> {
    PublicKey::from_slice(bytes).map_err(|_| Status::invalid_argument(format!("{field} is not a public key")))
}

fn ended() -> Status {
    Status::unavailable("the proxy has ended the exchange of onion messages: connect again")
}
