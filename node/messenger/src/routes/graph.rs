//! What the route finder needs from a front node.

use async_trait::async_trait;
use mux_machine::types::NodePubkey;
use std::collections::BTreeMap;
use tonic::Status;

/// The feature bits of `option_onion_messages`.
pub const ONION_MESSAGE_BITS: [u32; 2] = [38, 39];

/// The connected peers, and whether each relays onion messages.
pub type Peers = BTreeMap<NodePubkey, bool>;

/// The peers of the front node's channels, by every scid and alias.
pub type ChannelPeers = BTreeMap<u64, NodePubkey>;

/// A node's announcement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnnouncedNode {
    /// Whether the node relays onion messages.
    pub relays: bool,
    /// All its addresses, as `host:port`. The node chooses them freely.
    pub addresses: Vec<String>,
}

/// A front node's view of the network. Every future may be dropped before it completes.
#[async_trait]
pub trait Graph: Send + Sync {
    /// Returns the front node's public key.
    async fn node_id(&self) -> Result<NodePubkey, Status>;

    /// Lists the connected peers.
    async fn peers(&self) -> Result<Peers, Status>;

    /// Lists the front node's channels, including private ones.
    async fn channel_peers(&self) -> Result<ChannelPeers, Status>;

    /// Returns the ends of an announced channel, in any order.
    async fn channel_ends(&self, scid: u64) -> Result<Option<[NodePubkey; 2]>, Status>;

    /// Returns a node's announcement, which is empty for an unknown node.
    async fn node(&self, node: NodePubkey) -> Result<AnnouncedNode, Status>;

    /// Returns the other end and the capacity in satoshis of each enabled channel towards a node.
    async fn neighbors(&self, node: NodePubkey) -> Result<Vec<(NodePubkey, u64)>, Status>;

    /// Connects once. The front node may also try the node's other announced addresses.
    async fn connect(&self, node: NodePubkey, address: &str) -> Result<(), Status>;

    /// Disconnects a peer, unless it has a channel. It is no error if the peer has one, or has already left.
    async fn release(&self, node: NodePubkey) -> Result<(), Status>;

    /// Returns the settings that keep some payers from reaching the node or getting a reply, with remedies.
    async fn warnings(&self) -> Result<Vec<String>, Status>;
}
