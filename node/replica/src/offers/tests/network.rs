//! Front nodes with proxies that relay real onion messages in memory. Node `n` has the private key `[n; 32]`.

use crate::link::Visibility;
use crate::offers::{MessageProxies, MessagingError};
use futures::StreamExt as _;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::stream::BoxStream;
use mux_proto::mux::proxy::v1::exchange_request::Kind as ToProxy;
use mux_proto::mux::proxy::v1::exchange_response::Kind as FromProxy;
use mux_proto::mux::proxy::v1::*;
use mux_raft::types::NodePubkey;
use muxd_offers::message::{self, relay};
use parking_lot::Mutex;
use secp256k1::{PublicKey, SECP256K1, SecretKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;

fn secret(number: u8) -> SecretKey {
    SecretKey::from_slice(&[number; 32]).unwrap()
}

pub(super) fn node(number: u8) -> NodePubkey {
    NodePubkey(secret(number).public_key(SECP256K1).serialize())
}

fn number_of(key: NodePubkey) -> Option<u8> {
    (1..=2).find(|number| node(*number) == key)
}

#[derive(Default)]
pub(super) struct Proxy {
    pub(super) is_stopped: bool,
    pub(super) loses_requests: bool,
    pub(super) visibility: Visibility,
    /// Whether the graph shows no enabled channel to the node.
    pub(super) has_left_graph: bool,
    /// Whether replies have a route to a relay only with `may_connect`.
    pub(super) must_connect: bool,
    pub(super) fails_to_send: bool,
    pub(super) takes_requests: bool,
    pub(super) confirmed: usize,
    /// The `may_connect` of each route that was found for a reply.
    pub(super) reply_routes: Vec<bool>,
    pub(super) stream: Option<UnboundedSender<Result<ExchangeResponse, MessagingError>>>,
    request_path_key: Vec<u8>,
}

impl Proxy {
    pub(super) fn is_attached(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| !stream.is_closed())
    }

    pub(super) fn emit(&self, kind: FromProxy) {
        self.stream.as_ref().unwrap().unbounded_send(Ok(ExchangeResponse { kind: Some(kind) })).unwrap();
    }

    fn receive(&self, message: OnionMessage) {
        if message.path_key != self.request_path_key {
            // Every reply follows an invalid one.
            self.emit(FromProxy::Reply(OnionMessage { packet: vec![0; 1_366].into(), ..message.clone() }));
            self.emit(FromProxy::Reply(message));
        } else if !self.loses_requests {
            self.emit(FromProxy::Request(QueuedMessage { id: 1, message: Some(message) }));
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Proxies(Arc<Mutex<BTreeMap<u8, Proxy>>>);

impl Proxies {
    pub(super) fn at<T>(&self, number: u8, access: impl FnOnce(&mut Proxy) -> T) -> T {
        access(self.0.lock().entry(number).or_default())
    }
}

#[async_trait::async_trait]
impl MessageProxies for Proxies {
    async fn exchange(
        &self,
        node: NodePubkey,
        mut requests: mpsc::Receiver<ExchangeRequest>,
    ) -> Result<BoxStream<'static, Result<ExchangeResponse, MessagingError>>, MessagingError> {
        let (this, number, (stream, responses)) = (self.clone(), number_of(node).unwrap(), unbounded());
        if self.at(number, |proxy| proxy.is_stopped) {
            return Err(MessagingError::NotConnected);
        }
        self.at(number, |proxy| proxy.stream = Some(stream));
        tokio::spawn(async move {
            while let Some(request) = requests.recv().await {
                this.at(number, |proxy| match request.kind.unwrap() {
                    ToProxy::Attach(transport) => {
                        proxy.request_path_key = transport.request_path_key.to_vec();
                        proxy.emit(FromProxy::Status(MessageTransportStatus::default()));
                    }
                    ToProxy::TakesRequests(takes) => proxy.takes_requests = takes,
                    ToProxy::Done(_) => proxy.confirmed += 1,
                });
            }
        });
        Ok(responses.boxed())
    }

    async fn route(
        &self,
        node: NodePubkey,
        request: FindMessageRouteRequest,
    ) -> Result<Vec<PublicKey>, MessagingError> {
        let number = number_of(node).unwrap();
        if !request.is_for_client {
            if !request.may_connect && !request.is_recipient && self.at(number, |proxy| proxy.must_connect) {
                return Err(MessagingError::EmptyRoute);
            }
            self.at(number, |proxy| proxy.reply_routes.push(request.may_connect));
        }
        let mut route =
            [&node.0[..], &request.first_node[..]].map(|key| PublicKey::from_slice(key).unwrap()).to_vec();
        route.dedup();
        Ok(route)
    }

    async fn send(&self, node: NodePubkey, request: SendMessageRequest) -> Result<(), MessagingError> {
        let mut message = message::OnionMessage::try_from(request.message.unwrap()).unwrap();
        let mut number = number_of(node).unwrap();
        if self.at(number, |proxy| proxy.fails_to_send) {
            return Err(MessagingError::Closed);
        }
        loop {
            let (peer, relayed) = relay(&secret(number), &message).unwrap();
            let Some(next) = number_of(NodePubkey(peer.serialize())) else {
                self.at(number, |proxy| proxy.receive(relayed.into()));
                return Ok(());
            };
            (number, message) = (next, relayed);
        }
    }

    async fn channel_ends(&self, node: NodePubkey, _: u64) -> Option<[PublicKey; 2]> {
        (number_of(node) == Some(2)).then(|| [1, 2].map(|number| secret(number).public_key(SECP256K1)))
    }

    fn visibility(&self, node: NodePubkey) -> Visibility {
        self.at(number_of(node).unwrap(), |proxy| proxy.visibility)
    }

    async fn is_routable(&self, node: NodePubkey) -> Option<bool> {
        Some(!self.at(number_of(node).unwrap(), |proxy| proxy.has_left_graph))
    }
}
