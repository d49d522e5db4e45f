//! What the transport needs from a front node.

use async_trait::async_trait;
use muxd_offers::message::OnionMessage;
use secp256k1::{PublicKey, SecretKey};
use tokio::sync::mpsc;

/// Why a front node does not relay onion messages, and what the operator can do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NodeProblem(pub String);

/// A front node that relays onion messages.
#[async_trait]
pub trait MessageNode: Send + Sync {
    /// Starts receiving the messages that the node forwards to `transport_key`. They are dropped while `inbox` is full.
    async fn connect(
        &self,
        transport_key: SecretKey,
        inbox: mpsc::Sender<OnionMessage>,
    ) -> Result<Box<dyn MessageConnection>, NodeProblem>;
}

/// A connection to a front node. Dropping it disconnects. Every future may be dropped before it completes.
#[async_trait]
pub trait MessageConnection: Send + Sync {
    /// Returns the front node's public key.
    fn node_id(&self) -> PublicKey;

    /// Gives the node a message whose first hop is that node, and waits until the node has passed it on. A next node that
    /// does not read its connection must not delay other messages.
    async fn send(&self, message: OnionMessage) -> Result<(), NodeProblem>;

    /// Returns the key of the proxy's peer that gets the replies to probe requests, and passes them to the inbox. Fails
    /// if the proxy cannot be a peer of the node.
    async fn probe_peer(&self) -> Result<PublicKey, NodeProblem>;

    /// Gives the node a probe request as a peer's message. Call [`Self::probe_peer`] first.
    async fn send_as_peer(&self, message: OnionMessage) -> Result<(), NodeProblem>;

    /// Gives the node an empty probe for the transport key, as a payer without a channel would.
    async fn send_as_stranger(&self, message: OnionMessage) -> Result<(), NodeProblem>;

    /// Returns whether that probe arrives in the inbox. If not, only the result of [`Self::send_as_stranger`] counts.
    fn returns_probe(&self) -> bool {
        true
    }

    /// Returns the likely cause and the remedy if a stranger's probe did not arrive.
    fn silence_advice(&self) -> String;

    /// Returns the rate at which the node accepts messages from [`Self::send`], in bursts of three seconds.
    fn bytes_per_second(&self) -> u32;

    /// Waits until the connection is lost.
    async fn closed(&self) -> NodeProblem;
}
