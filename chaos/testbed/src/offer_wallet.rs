//! A regtest wallet for BOLT 12 offers, which is a peer of one LND.
//!
//! It uses the cluster's own encoders, so only the tests on real nodes show compatibility with other wallets.

use crate::cluster::{Cluster, Lnd};
use crate::ledger::unix_ms;
use crate::lndsim::{node_secret, payee::ForeignInvoice};
use crate::payer::PaymentPlan;
use anyhow::{Context as _, Result};
use mux_raft::machine::applications::offers::OfferPayment;
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::blinding::blind;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use muxd_messenger::peer::{Peer, PeerError};
use muxd_offers::fetch::{Fetch, FetchedInvoice};
use muxd_offers::message::{FirstNode, MessagePath, OnionMessage, open, seal};
use muxd_offers::offer::{self, OfferSpec};
use muxd_offers::request::Request;
use muxd_offers::transport::{request_path, transport_key};
use secp256k1::{PublicKey, SECP256K1, SecretKey};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::{sync::mpsc, time::timeout};

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Further messages are dropped while this many are unread.
const INBOX_MAX: usize = 64;

/// An invoice request that is ready to be sent, any number of times.
pub struct PreparedRequest {
    fetch: Fetch,
    destination: MessagePath,
    message: OnionMessage,
    reply_path_key: PublicKey,
}

/// A connected wallet; see the [module](self).
pub struct OfferWallet {
    /// The keys of the wallet's own offers.
    keys: Box<ClusterKeys>,
    peer_key: SecretKey,
    node: PublicKey,
    peer: Peer,
    inbox: mpsc::Receiver<OnionMessage>,
}

impl OfferWallet {
    /// Connects a new wallet to a simulated LND.
    pub async fn connect(lnd: &Lnd) -> Result<Self> {
        Self::connect_to(PublicKey::from_slice(&lnd.node.0)?, lnd.peer_address).await
    }

    /// Connects a new wallet to any node.
    pub async fn connect_to(node: PublicKey, address: SocketAddr) -> Result<Self> {
        let keys = Box::new(ClusterKeys::derive(&ClusterSeed::generate(&mut rand::rng())));
        let (peer_key, (arrivals, inbox)) = (transport_key(&keys, &node), mpsc::channel(INBOX_MAX));
        let peer = Peer::new(peer_key, move |_, message| drop(arrivals.try_send(message)));
        peer.connect(node, &address.to_string()).await?;
        Ok(Self { keys, peer_key, node, peer, inbox })
    }

    /// Returns the key by which the node knows this wallet.
    #[must_use]
    pub fn node_id(&self) -> PublicKey {
        self.peer_key.public_key(SECP256K1)
    }

    /// Builds a request for an offer with an amount. Its reply path starts at the wallet, so the cluster needs a route.
    pub fn prepare(&self, text: &str, quantity: u64, note: &str) -> Result<PreparedRequest> {
        let rng = &mut rand::rng();
        let fetch =
            Fetch::new(&offer::parse(text)?, Network::Regtest, None, Some(quantity), note, unix_ms(), rng)?;
        let destination =
            fetch.destinations().into_iter().find(|path| path.first_node == FirstNode::Key(self.node));
        let destination = destination.context("no path of the offer starts at the wallet's node")?;
        let own = self.node_id();
        let back = blind(&SecretKey::from_slice(&rand::random::<[u8; 32]>())?, &[(own, Vec::new())]);
        let back = MessagePath { first_node: FirstNode::Key(own), path_key: back.path_key, hops: back.hops };
        let message = seal(&[self.node], &destination, &fetch.contents(), Some(&back), rng)?;
        Ok(PreparedRequest { fetch, destination, message, reply_path_key: back.path_key })
    }

    /// Builds a request that passes the node and its proxy, but that no replica can decrypt.
    pub fn prepare_undecryptable(&self, text: &str) -> Result<PreparedRequest> {
        let mut request = self.prepare(text, 1, "")?;
        request.destination.hops.last_mut().context("the path has no hop")?.node_id = self.node;
        request.message =
            seal(&[self.node], &request.destination, &request.fetch.contents(), None, &mut rand::rng())?;
        Ok(request)
    }

    /// Sends a request once.
    pub fn send(&self, request: &PreparedRequest) -> Result<(), PeerError> {
        self.peer.send(self.node, &request.message)
    }

    /// Waits for the reply to a request, and verifies it. Discards all other messages.
    pub async fn reply_to(&mut self, request: &PreparedRequest) -> Result<FetchedInvoice> {
        let reply = self.receive(request.reply_path_key).await?;
        Ok(request.fetch.verify(&request.destination, &open(&self.peer_key, &reply)?.contents, unix_ms())?)
    }

    /// Sends one request, and returns its invoice.
    pub async fn fetch(&mut self, text: &str, quantity: u64, note: &str) -> Result<FetchedInvoice> {
        let request = self.prepare(text, quantity, note)?;
        self.send(&request)?;
        self.reply_to(&request).await
    }

    /// Returns an offer of this wallet, whose path starts at its node.
    pub fn offer(&self, amount_msat: Msat, quantity_max: u64) -> Result<String> {
        let spec = OfferSpec {
            nonce: [0; 12],
            owner: None,
            amount_msat,
            description: "simulated receiver".to_owned(),
            expires_at_ms: None,
            quantity_max: Some(quantity_max),
            front_nodes: vec![NodePubkey(self.node.serialize())],
        };
        Ok(offer::text(&offer::create(&self.keys, Network::Regtest, &spec)?.encoded))
    }

    /// Answers the next request for the wallet's offer, with an invoice that every simulated LND can pay.
    pub async fn answer(&mut self) -> Result<(OfferPayment, ForeignInvoice)> {
        let (_, path_key) = request_path(&self.keys, &self.node);
        let message = self.receive(path_key).await?;
        let received = open(self.keys.node_secret(), &message)?;
        let request = Request::parse(received.contents.bytes(), Network::Regtest, unix_ms())?;
        let invoice = ForeignInvoice::fresh(request.amount_msat().0);
        let reply = request.respond(&self.keys, &invoice.blinded(*self.keys.node_public()))?;
        let back = received.reply_path.context("the request has no reply path")?;
        self.peer.send(self.node, &seal(&[self.node], &back, &reply, None, &mut rand::rng())?)?;
        Ok((request.payment(), invoice))
    }

    async fn receive(&mut self, path_key: PublicKey) -> Result<OnionMessage> {
        loop {
            let message = timeout(MESSAGE_TIMEOUT, self.inbox.recv()).await.ok().flatten();
            let message = message.context("the wallet received no onion message in time")?;
            if message.path_key == path_key {
                return Ok(message);
            }
        }
    }
}

/// Returns the plan with which the [simulated payer](crate::payer) pays an invoice of this cluster.
#[must_use]
pub fn payment_plan(cluster: &Cluster, invoice: &FetchedInvoice, parts: usize) -> PaymentPlan {
    let keys: Vec<_> =
        cluster.lnds.iter().map(|lnd| node_secret(&lnd.alias, cluster.options().seed)).collect();
    PaymentPlan::blinded("offer", invoice.to_blinded(|_| None), &keys, parts)
}
